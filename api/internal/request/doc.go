// Package request contains the request handling that all services share: limits, validation of
// names and lifetimes, pagination, and the subjects that the gate authorizes.
package request
