package testbed

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

// Delay adds latency to the link between a node and the bridge. It detaches the node's veth device
// from the bridge, and relays the frames in user space after a delay (see packet(7)). Existing
// connections stay open.
//
//	eth0 ─ vethN ─ Delay ─ wN ─ xN ─ br0
type Delay struct {
	node   int
	fds    [2]int
	stop   chan struct{}
	wg     sync.WaitGroup
	frames atomic.Int64
}

// NewDelay delays each frame that a node sends or receives by a random duration in the given range.
// Frames are not reordered.
func NewDelay(node int, least, most time.Duration) (*Delay, error) {
	return newDelay(node, func([]byte) span { return span{least, most} })
}

// NewLatency delays each IPv4 packet that a node sends or receives, with 10% jitter. The oneWay
// function returns the delay for a source and a destination. A packet between two nodes is delayed
// at both nodes.
func NewLatency(node int, oneWay func(from, to netip.Addr) time.Duration) (*Delay, error) {
	const ip = 10 + 14 // offset of the IP header, after the virtio and Ethernet headers
	return newDelay(node, func(data []byte) span {
		if len(data) < ip+20 || binary.BigEndian.Uint16(data[ip-2:]) != unix.ETH_P_IP {
			return span{}
		}
		d := oneWay(netip.AddrFrom4([4]byte(data[ip+12:])), netip.AddrFrom4([4]byte(data[ip+16:])))
		return span{d - d/10, d + d/10}
	})
}

// span is the range from which a frame's delay is chosen. Frames that have the same span stay in
// order.
type span struct{ least, most time.Duration }

func newDelay(node int, spanOf func(frame []byte) span) (_ *Delay, err error) {
	veth, wire, end := fmt.Sprintf("veth%d", node), fmt.Sprintf("w%d", node), fmt.Sprintf("x%d", node)
	d := &Delay{node: node, fds: [2]int{-1, -1}, stop: make(chan struct{})}
	defer func() {
		if err != nil {
			err = errors.Join(err, d.Close())
		}
	}()
	for _, args := range [][]string{
		{"link", "add", wire, "type", "veth", "peer", "name", end},
		{"link", "set", wire, "arp", "off", "up"},
		{"link", "set", end, "master", "br0", "up"},
		// Turn ARP off. Otherwise the veth device would reply to ARP requests for the bridge's
		// address, and the node's frames to clients would bypass the delay.
		{"link", "set", veth, "arp", "off", "nomaster"},
	} {
		if err := run("ip", args...); err != nil {
			return d, err
		}
	}
	for i, link := range []string{veth, wire} {
		if d.fds[i], err = openPacketSocket(link); err != nil {
			return d, err
		}
	}
	for i := range d.fds {
		d.wg.Go(func() { d.relay(d.fds[i], d.fds[1-i], spanOf) })
	}
	return d, nil
}

// frame is a delayed frame. data begins with the virtio header, which carries the checksum and
// segmentation offload information.
type frame struct {
	due  time.Time
	data []byte
}

// openPacketSocket opens a socket that receives the frames arriving at a link.
func openPacketSocket(name string) (int, error) {
	link, err := net.InterfaceByName(name)
	if err != nil {
		return -1, err
	}
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, int(htons(unix.ETH_P_ALL)))
	if err != nil {
		return -1, fmt.Errorf("delay: %w", err)
	}
	_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, 16<<20)
	err = errors.Join(
		unix.SetsockoptInt(fd, unix.SOL_PACKET, unix.PACKET_VNET_HDR, 1),
		unix.SetsockoptInt(fd, unix.SOL_PACKET, unix.PACKET_IGNORE_OUTGOING, 1),
		unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &unix.Timeval{Usec: 100_000}),
		unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: htons(unix.ETH_P_ALL), Ifindex: link.Index}),
	)
	if err != nil {
		unix.Close(fd)
		return -1, fmt.Errorf("delay: %w", err)
	}
	return fd, nil
}

func (d *Delay) relay(from, to int, spanOf func([]byte) span) {
	queues := map[span]chan frame{}
	defer func() {
		for _, queue := range queues {
			close(queue)
		}
	}()
	buf := make([]byte, 1<<17)
	for {
		select {
		case <-d.stop:
			return
		default:
		}
		n, _, err := unix.Recvfrom(from, buf, 0)
		switch {
		case errors.Is(err, unix.EAGAIN), errors.Is(err, unix.EINTR), errors.Is(err, unix.ENETDOWN):
			continue
		case err != nil:
			return
		}
		s := spanOf(buf[:n])
		queue := queues[s]
		if queue == nil {
			queue = make(chan frame, 1<<14)
			queues[s] = queue
			d.wg.Go(func() { d.write(to, queue) })
		}
		f := frame{time.Now().Add(s.least + rand.N(s.most-s.least+1)), append([]byte(nil), buf[:n]...)}
		select {
		case queue <- f:
		default: // the queue is full, so the frame is lost
		}
	}
}

func (d *Delay) write(fd int, queue <-chan frame) {
	for f := range queue {
		select {
		case <-d.stop: // frames still in the queue are dropped
			continue
		case <-time.After(time.Until(f.due)):
		}
		if _, err := unix.Write(fd, f.data); err == nil {
			d.frames.Add(1)
		}
	}
}

// Frames returns how many frames were delayed so far.
func (d *Delay) Frames() int { return int(d.frames.Load()) }

// Close connects the node directly to the bridge again.
func (d *Delay) Close() error {
	close(d.stop)
	d.wg.Wait()
	for _, fd := range d.fds {
		if fd >= 0 {
			unix.Close(fd)
		}
	}
	return errors.Join(
		run("ip", "link", "set", fmt.Sprintf("veth%d", d.node), "master", "br0", "up"),
		run("ip", "link", "del", fmt.Sprintf("w%d", d.node)),
	)
}
