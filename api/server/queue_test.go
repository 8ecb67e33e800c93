package server

import (
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hizo/hizo/transport/limit"
)

// A connection must not block the handshake queue with calls that never finish, such as calls to an
// unknown method.
func TestCallsCannotHoldATurn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		queue, who := limit.NewQueue(1), limit.Network(netip.MustParseAddr("192.0.2.1"))
		first, next := queue.Join(who), queue.Join(who)
		held := &turn{leave: first.Leave, timer: time.AfterFunc(turnHandshake, first.Leave)}
		for range 2 {
			held.beginCall()
			select {
			case <-next.Admitted():
				return
			case <-time.After(turnCall * 9 / 10):
			}
		}
		t.Error("the second call has extended the turn")
	})
}
