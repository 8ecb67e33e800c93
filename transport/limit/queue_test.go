package limit

import (
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"
)

func isAdmitted(t *Ticket) bool {
	select {
	case <-t.Admitted():
		return true
	default:
		return false
	}
}

func TestQueueGivesASlotToTheNetworkWithTheFewest(t *testing.T) {
	q := NewQueue(4)
	var flood []*Ticket
	for i := range 100 { // all of these addresses are in one /48
		flood = append(flood, q.Join(Network(netip.AddrFrom16([16]byte{0x20, 1, 0xd, 0xb8, 7: byte(i)}))))
	}
	other := Network(netip.MustParseAddr("192.0.2.1"))
	late := []*Ticket{q.Join(other), q.Join(other), q.Join(other)}
	flood[0].Leave()
	flood[1].Leave()
	if !isAdmitted(late[0]) || !isAdmitted(late[1]) || isAdmitted(flood[4]) {
		t.Fatal("the second network did not get half of the slots before the first one got more")
	}
	flood[2].Leave()
	if !isAdmitted(flood[4]) || isAdmitted(flood[5]) || isAdmitted(late[2]) {
		t.Fatal("the first network did not keep half of the slots, in order of arrival")
	}
}

func TestQueueAdmitsNetworksInTurn(t *testing.T) {
	q := NewQueue(1)
	var tickets []*Ticket
	for _, last := range []byte{1, 1, 1, 2, 2, 3} {
		tickets = append(tickets, q.Join(Network(netip.AddrFrom4([4]byte{192, 0, 2, last}))))
	}
	for _, next := range []int{0, 1, 3, 5, 2, 4} {
		if !isAdmitted(tickets[next]) {
			t.Fatalf("ticket %d was not the next one", next)
		}
		tickets[next].Leave()
	}
}

func TestQueueNeverLosesOrExceedsItsSlots(t *testing.T) {
	const slots = 5
	q, random := NewQueue(slots), rand.New(rand.NewPCG(1, 2))
	var tickets []*Ticket
	for step := 0; step < 5000 || len(tickets) > 0; step++ {
		if step < 5000 && (len(tickets) == 0 || random.IntN(2) == 0) {
			tickets = append(tickets, q.Join(Network(netip.AddrFrom4([4]byte{192, 0, 2, byte(random.IntN(7))}))))
		} else {
			i := random.IntN(len(tickets))
			tickets[i].Leave()
			tickets[i].Leave()
			tickets = slices.Delete(tickets, i, i+1)
		}
		waiting := len(slices.DeleteFunc(slices.Clone(tickets), isAdmitted))
		if want := max(0, len(tickets)-slots); waiting != want || q.Waiting() != want {
			t.Fatalf("step %d: %d of %d wait, and the queue counts %d", step, waiting, len(tickets), q.Waiting())
		}
	}
	if len(q.networks) != 0 {
		t.Errorf("an empty queue remembers %d networks", len(q.networks))
	}
}
