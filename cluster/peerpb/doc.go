// Package peerpb holds the messages and services of the calls between nodes. `make generate` makes
// it from peer.proto.
package peerpb
