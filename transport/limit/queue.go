package limit

import (
	"container/heap"
	"container/list"
	"sync"
)

// Queue admits a fixed number of clients at a time, and makes the others wait. A free slot goes to
// the waiting network that holds the fewest slots. Ties go to the network that has waited longest.
// Within a network, clients are admitted in order of arrival. An IPv6 /48 is treated as one
// network.
//
// A Queue does not limit the number of waiting clients. It is safe for concurrent use.
type Queue struct {
	mu       sync.Mutex
	free     int
	networks map[Key]*queuedNetwork // networks that hold a slot or wait for one
	order    queueOrder             // networks that wait
	// turns is a sequence counter that orders networks by waiting time. It breaks ties between
	// networks that hold the same number of slots.
	turns   uint64
	waiting int
}

type queuedNetwork struct {
	key     Key
	held    int
	waiting list.List // list of *Ticket, oldest first
	turn    uint64
	index   int // position in Queue.order; valid while the network has waiting clients
}

// Ticket represents one client in a Queue. It holds the client's position while the client waits,
// and the client's slot once it is admitted.
type Ticket struct {
	queue    *Queue
	network  *queuedNetwork // nil after Leave
	element  *list.Element  // nil once admitted
	admitted chan struct{}
}

// NewQueue returns a Queue with the given number of slots.
func NewQueue(slots int) *Queue {
	return &Queue{free: slots, networks: make(map[Key]*queuedNetwork)}
}

// Join adds a client to the queue. If a slot is free, the ticket is already admitted when Join
// returns. The caller must call Leave on the ticket.
func (q *Queue) Join(who Client) *Ticket {
	q.mu.Lock()
	defer q.mu.Unlock()
	n := q.networks[who[0]]
	if n == nil {
		n = &queuedNetwork{key: who[0]}
		q.networks[n.key] = n
	}
	if n.waiting.Len() == 0 {
		q.turns++
		n.turn = q.turns
		heap.Push(&q.order, n)
	}
	t := &Ticket{queue: q, network: n, admitted: make(chan struct{})}
	t.element = n.waiting.PushBack(t)
	q.waiting++
	q.admit()
	return t
}

// Waiting returns the number of clients that wait for a slot.
func (q *Queue) Waiting() int {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.waiting
}

// Admitted returns a channel that is closed when the client gets its slot.
func (t *Ticket) Admitted() <-chan struct{} { return t.admitted }

// Leave frees the ticket's slot if the client was admitted. Otherwise it removes the client from
// the queue. It may be called more than once.
func (t *Ticket) Leave() {
	q := t.queue
	q.mu.Lock()
	defer q.mu.Unlock()
	n := t.network
	if n == nil {
		return
	}
	t.network = nil
	if t.element != nil {
		q.dequeue(n, t)
	} else {
		n.held--
		q.free++
	}
	if n.waiting.Len() > 0 {
		heap.Fix(&q.order, n.index)
	} else if n.held == 0 {
		delete(q.networks, n.key)
	}
	q.admit()
}

// admit gives the free slots to waiting clients.
func (q *Queue) admit() {
	for q.free > 0 && len(q.order) > 0 {
		n := q.order[0]
		t := n.waiting.Front().Value.(*Ticket)
		q.dequeue(n, t)
		q.free--
		q.turns++
		n.held, n.turn = n.held+1, q.turns
		if n.waiting.Len() > 0 {
			heap.Fix(&q.order, n.index)
		}
		close(t.admitted)
	}
}

func (q *Queue) dequeue(n *queuedNetwork, t *Ticket) {
	n.waiting.Remove(t.element)
	t.element = nil
	q.waiting--
	if n.waiting.Len() == 0 {
		heap.Remove(&q.order, n.index)
	}
}

// queueOrder is a heap of the waiting networks. The network at the top gets the next free slot.
type queueOrder []*queuedNetwork

func (o queueOrder) Len() int { return len(o) }

func (o queueOrder) Less(i, j int) bool {
	if o[i].held != o[j].held {
		return o[i].held < o[j].held
	}
	return o[i].turn < o[j].turn
}

func (o queueOrder) Swap(i, j int) {
	o[i], o[j] = o[j], o[i]
	o[i].index, o[j].index = i, j
}

func (o *queueOrder) Push(x any) {
	n := x.(*queuedNetwork)
	n.index = len(*o)
	*o = append(*o, n)
}

func (o *queueOrder) Pop() any {
	last := len(*o) - 1
	n := (*o)[last]
	(*o)[last] = nil
	*o = (*o)[:last]
	return n
}
