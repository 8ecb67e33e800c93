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
// A call succeeds as long as a majority of the nodes is running and the deadline allows. This holds
// even if the leader crashes, hangs, loses its connection or shuts down:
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
//     one of them is the leader, and if so continues there. Otherwise it keeps waiting, as long as
//     the node responds to pings. A node that is silent for 15 seconds counts as down.
//   - If a node responds that it is overloaded, the client sends fewer calls at once.
//   - While there is no leader, nodes hold calls for up to a second, so that a call gets its
//     response right after an election.
//
// A call ends at the deadline of its context, or as Config.Timeout says if it has none. When
// the context is canceled, the call ends immediately.
//
// # Lists
//
// List requests have a pagination field, After. If that field is a pointer and is nil, the call
// returns the whole list. The client fetches the list page by page, and Config.Timeout applies to
// each page separately. Set After to get a single page.
//
// Lists of secrets, pipelines, leases, consumers and audit records always come as single pages.
// Their responses say whether there is more.
//
// # Errors
//
// An *Error means that the call has changed nothing. Its Reason is ReasonUnreachable,
// ReasonTimeout, or one of the Reason constants in package hizov1.
//
// An *UnknownOutcomeError means that a change may have been applied. It wraps the last attempt's
// error, so check for *UnknownOutcomeError first. For 24 hours, the call can safely be repeated
// with the error's request ID (see WithRequestID). The cluster then applies the change at most
// once.
//
// # Addresses
//
// An address may be a DNS name, and the client uses all nodes that it resolves to. So one name for
// the whole cluster is enough. The client resolves names again every 30 seconds, and
// immediately if no node responds. It also learns the addresses of leaders from responses. A node
// that has failed is tried last for the next 0.25 to 10 seconds.
//
// The client also works if it can reach only one address. The address must belong to a load
// balancer, or to a node that proxies connections to the leader (the clients.splice setting).
//
// Most calls go to the leader, but watches are spread evenly over all nodes. If a node fails, its
// watches move to other nodes and return when it has recovered (see Config.ReturnEvery). A watch
// misses no events when it moves.
//
// # Security
//
// Connections use TLS 1.3. The server must present a certificate for hizov1.ServerName that the
// cluster's CA has issued. Before the cluster has a CA, the server's key must match
// Config.PinnedKey instead. The client does not rely on addresses or DNS for security.
//
// # Resources
//
// A Client is safe for concurrent use. It keeps one connection to each node that it has used, and
// more if many watches are open. A client that lives longer than a second also keeps spare
// connections to up to four other nodes, so that it needs no new TLS handshake when the leader
// changes.
package client
