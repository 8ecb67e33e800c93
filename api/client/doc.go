// Package client connects programs to a Hizo cluster.
//
// A Client needs the addresses of one or more nodes. It finds the leader by itself. A Client is a
// grpc.ClientConnInterface, so programs use the generated stubs:
//
//	c, err := client.New(client.Config{Addrs: addrs, CA: pem, Token: client.TokenFile(path)})
//	put, err := c.Secrets().Put(ctx, &hizov1.PutRequest{…})
//
// # Retries
//
// A call succeeds as long as a majority of the nodes is running and the deadline allows, even if
// the leader crashes, hangs, loses its connection or shuts down:
//
//   - If a node responds that it can't serve the call (it is not the leader, or it is sealed), the
//     client tries the leader that the response names, or the next address. After each round over
//     all addresses, it backs off exponentially with full jitter (Config.BackoffBase, BackoffMax).
//   - If the outcome of an attempt is unknown (the connection broke, or the server says
//     UNKNOWN_OUTCOME), the client retries. All attempts of a call have the same request ID, so the
//     cluster applies a change only once.
//   - If an address does not accept a connection within 200 ms, the client tries the next one at
//     the same time, and uses the connection that is ready first (RFC 8305, section 5). A
//     powered-off machine drops connection attempts silently, and a distant node is slow too. If
//     the slow node is the leader, the call returns to it.
//   - If an attempt takes longer than Config.SuspectAfter, the client asks the other nodes whether
//     one of them is the leader, and if so continues there. Config.AttemptTimeout ends an attempt
//     in any case.
//   - While there is no leader, nodes hold calls for up to a second, so that a call gets its
//     response right after an election.
//
// A call ends at the deadline of its context, or after Config.Timeout if the context has none. When
// the context is canceled, the call ends immediately.
//
// # Lists
//
// If the field After of a request is a pointer and nil, the call returns the whole list. The client
// gets it page by page, and Config.Timeout holds for each page. Set After to get a single page.
//
// Lists of secrets, pipelines, leases, consumers and audit records always come as single pages.
// Their responses say whether there is more.
//
// # Errors
//
// An *Error means that the call has changed nothing. Its Reason is one of the reasons of hizov1,
// ReasonUnreachable or ReasonTimeout.
//
// An *UnknownOutcomeError means that a change may have been applied. It wraps the error of the last
// attempt, so check for it before *Error. It names the request ID. Within 24 hours, the same call
// under WithRequestID is safe: it returns the result of the first call, or makes the change if that
// was not done.
//
// # Addresses
//
// An address may be a DNS name, and the client uses all nodes that it resolves to. So one name for
// the whole cluster is enough. The client resolves names again every Config.ResolveEvery, and
// immediately if no node responds. It also learns the addresses of leaders from responses. It asks
// nodes that failed recently (0.25 to 10 s ago) last.
//
// One address is also enough if the client can reach no other: that of a load balancer, or of a
// node that forwards connections to the leader (clients.splice in the node's configuration).
//
// Most calls go to the leader. Watches go to any node and spread evenly over all nodes. If a watch
// had to leave its node, it goes back when that node is ready again (Config.ReturnEvery), and
// misses no change.
//
// # Security
//
// Connections use TLS 1.3. The server must have a certificate of the cluster's CA for
// hizov1.ServerName. Before the cluster has a CA, the server must have one pinned key. The client
// does not rely on addresses or DNS for security.
//
// # Resources
//
// A Client is safe for concurrent use. It keeps one connection to each node that it has used, and
// more if many watches are open. After the first second, it also keeps connections to up to four
// other nodes, so that a change of the leader costs no handshake.
package client
