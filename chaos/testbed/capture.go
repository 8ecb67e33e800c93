package testbed

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// Capture writes every Ethernet frame that crosses the testbed's network bridge to a file,
// including the headers. A chaos run searches the file for leaked secrets.
type Capture struct {
	fd   int
	out  *os.File
	done chan error
	stop chan struct{}
}

// NewCapture starts to capture on all links of this network namespace (packet(7)).
func NewCapture(path string) (*Capture, error) {
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, int(htons(unix.ETH_P_ALL)))
	if err != nil {
		return nil, fmt.Errorf("capture: %w", err)
	}
	// The socket listens on all links, because a frame between two bridge ports is visible only at
	// those ports.
	//
	// Request a large receive buffer to avoid losing frames. Without root, the system may grant a
	// smaller one. Capture.Close reports an error if too many frames were lost.
	_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUF, 64<<20)
	_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, 64<<20)
	if err := errors.Join(
		unix.SetsockoptInt(fd, unix.SOL_PACKET, unix.PACKET_IGNORE_OUTGOING, 1), // otherwise each frame would be captured twice
		unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &unix.Timeval{Usec: 200_000}),
	); err != nil {
		unix.Close(fd)
		return nil, err
	}
	out, err := os.OpenFile(path, os.O_CREATE|os.O_TRUNC|os.O_WRONLY, 0o600)
	if err != nil {
		unix.Close(fd)
		return nil, err
	}
	c := &Capture{fd: fd, out: out, done: make(chan error, 1), stop: make(chan struct{})}
	go func() { c.done <- c.read() }()
	return c, nil
}

func htons(v uint16) uint16 { return v<<8 | v>>8 }

// isRedisFrame reports whether a frame belongs to a connection with Redis.
func isRedisFrame(frame []byte) bool {
	const ethernet, tcp = 14, 6
	if len(frame) < ethernet+20 || frame[12] != 8 || frame[13] != 0 || frame[ethernet+9] != tcp {
		return false
	}
	ports := frame[ethernet+int(frame[ethernet]&15)*4:]
	return len(ports) >= 4 &&
		(binary.BigEndian.Uint16(ports) == redisPort || binary.BigEndian.Uint16(ports[2:]) == redisPort)
}

// maxCapture is the maximum size of the capture file in bytes. It is enough for a run of ten
// minutes.
const maxCapture = 2 << 30

func (c *Capture) read() error {
	w := bufio.NewWriterSize(c.out, 1<<20)
	buf := make([]byte, 1<<17)
	var written int64
	for {
		select {
		case <-c.stop:
			return w.Flush()
		default:
		}
		n, from, err := unix.Recvfrom(c.fd, buf, 0)
		switch {
		case errors.Is(err, unix.EAGAIN), errors.Is(err, unix.EINTR), errors.Is(err, unix.ENETDOWN):
			continue
		case err != nil:
			return fmt.Errorf("capture: %w", err)
		}
		// Skip loopback and Redis traffic. The test Redis does not use TLS, so its traffic contains
		// passwords in plain text.
		if ll, ok := from.(*unix.SockaddrLinklayer); ok && ll.Hatype == unix.ARPHRD_LOOPBACK || isRedisFrame(buf[:n]) {
			continue
		}
		if written += int64(n); written > maxCapture {
			return fmt.Errorf("capture: more than %d bytes", int64(maxCapture))
		}
		if _, err := w.Write(buf[:n]); err != nil {
			return err
		}
	}
}

// Close stops the capture and returns the size of the file. It returns an error if more than 1% of
// the frames were lost.
func (c *Capture) Close() (int64, error) {
	close(c.stop)
	var err error
	select {
	case err = <-c.done:
	case <-time.After(5 * time.Second):
		err = errors.New("the capture does not end")
	}
	if s, serr := unix.GetsockoptTpacketStats(c.fd, unix.SOL_PACKET, unix.PACKET_STATISTICS); serr != nil {
		err = errors.Join(err, serr)
	} else if s.Drops > s.Packets/100 {
		err = errors.Join(err, fmt.Errorf("capture: %d of %d frames were lost", s.Drops, s.Packets))
	}
	unix.Close(c.fd)
	st, serr := c.out.Stat()
	if serr != nil {
		return 0, errors.Join(err, serr)
	}
	return st.Size(), errors.Join(err, c.out.Close())
}
