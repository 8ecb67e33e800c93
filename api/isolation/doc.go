// Package isolation has only tests. They show that the vault is the boundary between teams:
//
//   - table_test.go declares the scope of every RPC and HTTP route, with a valid request.
//   - scope_test.go sends each request with another team's names, and checks that every method,
//     action and stored kind has a scope.
//   - routes_test.go does the same for the other listeners: monitoring and the credential proxy.
//   - slow_test.go checks that a team's slow server holds nothing that other teams need.
//   - interference_test.go checks that one team's random calls change nothing that another team sees.
//   - paths_test.go tries known ways to escalate privileges.
//
// The clusters run in simulated time, so sleeping takes no real time. `make e2e SUITE=isolation`
// removes each rule of the boundary in turn, and checks that a test fails.
package isolation
