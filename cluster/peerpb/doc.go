// Package peerpb holds the messages and services of the RPCs between nodes. `make generate`
// generates it from peer.proto.
package peerpb
