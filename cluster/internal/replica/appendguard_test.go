package replica

import (
	"io"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// applied is a state machine that remembers the commands that it has applied.
type applied struct {
	mu       sync.Mutex
	commands []string
	more     chan struct{} // receives one value per applied command
}

func (a *applied) Apply(l *raft.Log) any {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.commands = append(a.commands, string(l.Data))
	a.more <- struct{}{}
	return nil
}
func (a *applied) Snapshot() (raft.FSMSnapshot, error) { return nil, raft.ErrNothingNewToSnapshot }
func (a *applied) Restore(io.ReadCloser) error         { return nil }

func (a *applied) list() string {
	a.mu.Lock()
	defer a.mu.Unlock()
	return strings.Join(a.commands, " ")
}

// A follower's log ends with an uncommitted entry from a deposed leader. The new leader sends an
// AppendEntries request with no entries and a higher commit index. The follower must not apply the
// old entry. It must apply the new leader's entry when that arrives.
func TestUncommittedTailIsNotApplied(t *testing.T) {
	const deposed, leads = 1, 2 // Raft terms of the old and the new leader
	log := raft.NewInmemStore()
	config := raft.DefaultConfig()
	config.LocalID = "follower"
	config.Logger = hclog.NewNullLogger()
	config.HeartbeatTimeout, config.ElectionTimeout, config.LeaderLeaseTimeout = time.Hour, time.Hour, time.Hour
	snaps := raft.NewInmemSnapshotStore()
	address, trans := raft.NewInmemTransport("follower")
	servers := []raft.Server{
		{ID: "follower", Address: address}, {ID: "leader", Address: "leader"}, {ID: "other", Address: "other"},
	}
	if err := raft.BootstrapCluster(config, log, log, snaps, trans, raft.Configuration{Servers: servers}); err != nil {
		t.Fatal(err)
	}
	for i, command := range []string{"committed", "stale"} {
		if err := log.StoreLog(&raft.Log{
			Index: uint64(i + 2), Term: deposed, Type: raft.LogCommand, Data: []byte(command),
		}); err != nil {
			t.Fatal(err)
		}
	}
	state := &applied{more: make(chan struct{}, 9)}
	follower, err := raft.NewRaft(config, state, log, log, snaps, NewAppendGuard(trans, noSnapshot))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := follower.Shutdown().Error(); err != nil {
			t.Error(err)
		}
	})
	_, leader := raft.NewInmemTransportWithTimeout("leader", time.Minute) // the leader's transport has no AppendGuard
	leader.Connect(address, trans)
	send := func(entries ...*raft.Log) {
		t.Helper()
		req := &raft.AppendEntriesRequest{
			RPCHeader: raft.RPCHeader{
				ProtocolVersion: raft.ProtocolVersionMax, ID: []byte("leader"), Addr: []byte("leader"),
			},
			Term: leads, PrevLogEntry: 2, PrevLogTerm: deposed, Entries: entries, LeaderCommitIndex: 3,
		}
		var resp raft.AppendEntriesResponse
		if err := leader.AppendEntries("follower", address, req, &resp); err != nil || !resp.Success {
			t.Fatalf("append: %v, %+v", err, resp)
		}
	}

	send()
	send(&raft.Log{Index: 3, Term: leads, Type: raft.LogCommand, Data: []byte("new")})
	for range 2 {
		select {
		case <-state.more:
		case <-time.After(10 * time.Second):
			t.Fatalf("only %q was applied", state.list())
		}
	}
	if got := state.list(); got != "committed new" {
		t.Errorf("applied %q, want the committed entry and the new leader's", got)
	}
}

// A leader never sends a commit index beyond the last entry that its request covers. It does not
// rely on the follower to enforce that limit.
func TestCommitIndexSent(t *testing.T) {
	_, trans := raft.NewInmemTransportWithTimeout("leader", time.Minute)
	to, follower := raft.NewInmemTransport("follower")
	trans.Connect(to, follower)
	guard := NewAppendGuard(trans, noSnapshot)
	defer guard.Close()
	var got []uint64
	responded := make(chan struct{})
	go func() {
		defer close(responded)
		for range 3 {
			rpc := <-follower.Consumer()
			got = append(got, rpc.Command.(*raft.AppendEntriesRequest).LeaderCommitIndex)
			rpc.Respond(&raft.AppendEntriesResponse{Success: true}, nil)
		}
	}()
	two := []*raft.Log{{Index: 8}, {Index: 9}}
	for _, req := range []raft.AppendEntriesRequest{
		{PrevLogEntry: 7, LeaderCommitIndex: 12},
		{PrevLogEntry: 7, Entries: two, LeaderCommitIndex: 12},
		{PrevLogEntry: 7, Entries: two, LeaderCommitIndex: 8},
	} {
		before := req.LeaderCommitIndex
		if err := guard.AppendEntries("follower", to, &req, &raft.AppendEntriesResponse{}); err != nil {
			t.Fatal(err)
		}
		if req.LeaderCommitIndex != before {
			t.Error("the caller's request was changed")
		}
	}
	<-responded
	if want := []uint64{7, 9, 8}; !slices.Equal(got, want) {
		t.Errorf("commit indexes sent: %v, want %v", got, want)
	}
}

// sizes is a transport that records how many bytes of entries each AppendEntries request carried.
type sizes struct {
	RaftTransport
	mu    sync.Mutex
	bytes []int
}

func (s *sizes) AppendEntries(
	id raft.ServerID, to raft.ServerAddress, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse,
) error {
	size := 0
	for _, e := range args.Entries {
		size += len(e.Data)
	}
	s.mu.Lock()
	s.bytes = append(s.bytes, size)
	s.mu.Unlock()
	return s.RaftTransport.AppendEntries(id, to, args, resp)
}

// A node that has missed large entries gets each of them once and in order, in appends that are
// small enough for a slow link.
func TestAppendsAreBoundedByBytes(t *testing.T) {
	const large = 100 << 10
	start := func(id string) (*raft.Raft, *applied, raft.LoopbackTransport, *sizes) {
		config := raft.DefaultConfig()
		config.LocalID, config.Logger, config.MaxAppendEntries = raft.ServerID(id), hclog.NewNullLogger(),
			maxAppendEntries
		config.HeartbeatTimeout, config.ElectionTimeout, config.LeaderLeaseTimeout = 50*time.Millisecond,
			50*time.Millisecond, 50*time.Millisecond
		address, trans := raft.NewInmemTransportWithTimeout(raft.ServerAddress(id), 10*time.Second)
		log, snaps := raft.NewInmemStore(), raft.NewInmemSnapshotStore()
		if id == "leader" {
			alone := raft.Configuration{Servers: []raft.Server{{ID: "leader", Address: address}}}
			if err := raft.BootstrapCluster(config, log, log, snaps, trans, alone); err != nil {
				t.Fatal(err)
			}
		}
		state, measured := &applied{more: make(chan struct{}, 99)}, &sizes{RaftTransport: trans}
		r, err := raft.NewRaft(config, state, log, log, snaps, NewAppendGuard(measured, noSnapshot))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() {
			if err := r.Shutdown().Error(); err != nil {
				t.Error(err)
			}
		})
		return r, state, trans, measured
	}
	leader, _, from, sent := start("leader")
	<-leader.LeaderCh()
	var want []string
	for i := range 30 {
		data := make([]byte, 10)
		if i%3 > 0 {
			data = make([]byte, large)
		}
		data[0] = byte('a' + i)
		want = append(want, string(data))
		if err := leader.Apply(data, 0).Error(); err != nil {
			t.Fatal(err)
		}
	}
	_, state, to, _ := start("follower")
	from.Connect("follower", to)
	to.Connect("leader", from)
	if err := leader.AddNonvoter("follower", "follower", 0, 0).Error(); err != nil {
		t.Fatal(err)
	}
	for range want {
		select {
		case <-state.more:
		case <-time.After(20 * time.Second):
			t.Fatal("the follower did not catch up")
		}
	}
	if state.list() != strings.Join(want, " ") {
		t.Error("the follower applied other entries than the leader")
	}
	sent.mu.Lock()
	defer sent.mu.Unlock()
	if most := slices.Max(sent.bytes); most > maxAppendBytes || most < 2*large {
		t.Errorf("the largest append has %d bytes, want several entries and at most %d bytes", most, maxAppendBytes)
	}
}

// An entry that exceeds the size limit of AppendEntries is sent in a request of its own.
func TestLargeEntryGoesAlone(t *testing.T) {
	large := &raft.Log{Data: make([]byte, 2*maxAppendBytes)}
	if got := limitEntries([]*raft.Log{large, {}}); len(got) != 1 {
		t.Errorf("%d entries", len(got))
	}
	if got := limitEntries([]*raft.Log{{}, large}); len(got) != 1 {
		t.Errorf("%d entries before a large one", len(got))
	}
}

func noSnapshot() (index, term uint64) { return 0, 0 }

// A follower has a snapshot at index 10 and no log, while the leader believes that the follower is
// at index 5.
func TestFollowerWithANewerSnapshot(t *testing.T) {
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	config := raft.DefaultConfig()
	config.LocalID, config.Logger = "follower", hclog.NewNullLogger()
	config.HeartbeatTimeout, config.ElectionTimeout = time.Hour, time.Hour
	address, trans := raft.NewInmemTransport("follower")
	members := raft.Configuration{
		Servers: []raft.Server{{ID: "follower", Address: address}, {ID: "leader", Address: "leader"}},
	}
	log, snaps := raft.NewInmemStore(), raft.NewInmemSnapshotStore()
	_, err := snaps.Create(1, 10, 1, members, 1, trans)
	check(err)
	state := &applied{more: make(chan struct{}, 9)}
	follower, err := raft.NewRaft(config, state, log, log, snaps, NewAppendGuard(trans, func() (uint64, uint64) {
		return 10, 1
	}))
	check(err)
	t.Cleanup(func() { check(follower.Shutdown().Error()) })
	_, leader := raft.NewInmemTransportWithTimeout("leader", time.Minute)
	leader.Connect(address, trans)
	header := raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte("leader"), Addr: []byte("leader")}
	for _, last := range []uint64{7, 10, 11} {
		for _, term := range []uint64{2, 1} { // terms of the current leader and of a deposed leader
			var installed raft.InstallSnapshotResponse
			check(leader.InstallSnapshot("follower", address, &raft.InstallSnapshotRequest{
				RPCHeader: header, SnapshotVersion: 1, Term: term, LastLogIndex: 5, LastLogTerm: 1,
				Configuration: raft.EncodeConfiguration(members),
			}, &installed, strings.NewReader("")))
			if installed.Success != (term == 2) || follower.AppliedIndex() < 10 {
				t.Fatalf("an older snapshot in term %d: %+v, and the follower is at %d", term, installed,
					follower.AppliedIndex())
			}
			req := &raft.AppendEntriesRequest{
				RPCHeader: header, Term: term, PrevLogEntry: 5, PrevLogTerm: 1, LeaderCommitIndex: 11,
			}
			for i := uint64(6); i <= last; i++ {
				req.Entries = append(req.Entries, &raft.Log{
					Index: i, Term: 1, Data: []byte(strings.Repeat("x", int(i))),
				})
			}
			var appended raft.AppendEntriesResponse
			if check(leader.AppendEntries("follower", address, req, &appended)); appended.Success != (term == 2) {
				t.Fatalf("entries 6 to %d in term %d: %+v", last, term, appended)
			}
		}
	}
	<-state.more
	if got := state.list(); len(got) != 11 {
		t.Errorf("applied %q, want entry 11 alone", got)
	}
}
