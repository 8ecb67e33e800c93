package hizov1

import "time"

// A busy node queues new connections before their TLS handshake. A waiting client can ask for
// periodic notices (QueueNotice), which let it distinguish a busy node from a hung node.
const (
	// JobProtocol is an extra ALPN name (RFC 7301) that the node never selects. A client offers it
	// to signal that it is starting a job and accepts QueueNotice. Jobs wait in a separate queue,
	// so that a burst of jobs does not delay other clients.
	JobProtocol = "hizo-job"

	// QueueNotice tells a client that its connection is still queued. The notice is an
	// unauthenticated TLS change_cipher_spec record that precedes the ServerHello (RFC 8446,
	// section 5). The client must strip it from the stream, because TLS libraries reject it.
	QueueNotice = "\x14\x03\x03\x00\x01\x01"
)

// QueueNoticeTime is how much longer a client should wait for each QueueNotice that it receives. A
// node may send several notices at once, and their times add up. If the accumulated time plus one
// extra QueueNoticeTime passes without a new notice, the client should try other nodes.
const QueueNoticeTime = 500 * time.Millisecond

// MaxQueueNoticeTime caps the waiting time that a client can accumulate from queue notices.
const MaxQueueNoticeTime = 10 * time.Second
