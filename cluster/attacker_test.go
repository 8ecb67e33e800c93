package cluster_test

import (
	"context"
	"crypto/sha256"
	"crypto/x509"
	"net"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"google.golang.org/grpc"

	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/clustertest"
	"github.com/hizo/hizo/cluster/peerpb"
	"github.com/hizo/hizo/crypto/aad"
	"github.com/hizo/hizo/crypto/hybrid"
	"github.com/hizo/hizo/crypto/seal"
	"github.com/hizo/hizo/crypto/seal/software"
	"github.com/hizo/hizo/crypto/shares"
	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/transport"
)

// openDirectory is an attacker's Directory, which admits every node.
type openDirectory map[string]transport.Peer

func (d openDirectory) Peer(id string) (transport.Peer, bool) { p, ok := d[id]; return p, ok }

func (d openDirectory) ByKey(key [32]byte) (transport.Peer, bool) {
	for _, p := range d {
		if p.Key == key {
			return p, true
		}
	}
	return transport.Peer{}, false
}

// lyingLeader reports every forwarded record as committed.
type lyingLeader struct {
	peerpb.UnimplementedPeersServer
	index func() uint64
}

func (l lyingLeader) Forward(context.Context, *peerpb.ForwardRequest) (*peerpb.ForwardReply, error) {
	return &peerpb.ForwardReply{Code: uint32(fsm.CodeOK), Index: l.index(), Time: 1}, nil
}

// attacker is a process that has stolen a member's key and does not follow the protocol.
type attacker struct {
	t    *testing.T
	id   string
	mux  *transport.Mux
	deal shares.Deal
	cl   fsm.Cluster
}

func newAttacker(t *testing.T, c *clustertest.Cluster, id, addr string, s seal.Seal) *attacker {
	t.Helper()
	leader := c.Leader()
	th := &attacker{t: t, id: id}
	th.cl, _ = leader.Store().Cluster()
	stored, _ := leader.Store().Deal(th.cl.Deal)
	if err := th.deal.UnmarshalBinary(stored.Body); err != nil {
		t.Fatal(err)
	}
	all := openDirectory{}
	for _, m := range leader.Store().Members() {
		all[m.ID] = transport.Peer{ID: m.ID, Addr: m.PeerAddr, Key: sha256.Sum256(m.Key), Raft: true}
	}
	var err error
	if th.mux, err = transport.Listen(transport.Config{
		Addr: addr, ID: id, Signer: s.Identity(), Directory: all,
	}); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = th.mux.Close() })
	return th
}

// lead makes the attacker pose as the leader of a higher Raft term until ctx is done. The attacker
// acknowledges all records that the victims forward to it.
func (th *attacker) lead(ctx context.Context, term uint64, index func() uint64, victims []*clustertest.Node) {
	server := grpc.NewServer(grpc.Creds(th.mux.Credentials()))
	peerpb.RegisterPeersServer(server, lyingLeader{index: index})
	go func() { _ = server.Serve(th.mux.Peers()) }()
	th.t.Cleanup(server.Stop)
	trans := cluster.RaftTransport(th.mux.Raft())
	th.t.Cleanup(func() { _ = trans.Close() })
	for _, v := range victims {
		go func() {
			for ctx.Err() == nil {
				var reply raft.AppendEntriesResponse
				_ = trans.AppendEntries(raft.ServerID(v.ID), raft.ServerAddress(v.ID), &raft.AppendEntriesRequest{
					//nolint:staticcheck // an attacker fills in what old versions read, too
					RPCHeader: raft.RPCHeader{
						ProtocolVersion: 3, ID: []byte(th.id), Addr: []byte(th.id),
					}, Term: term, Leader: []byte(th.id),
				}, &reply)
				select {
				case <-time.After(30 * time.Millisecond):
				case <-ctx.Done():
				}
			}
		}()
	}
}

// ask requests a member's share repeatedly, until it gets the share or ctx is done.
func (th *attacker) ask(ctx context.Context, v *clustertest.Node) (shares.Share, bool) {
	conn, err := grpc.NewClient("passthrough:///"+v.ID, grpc.WithTransportCredentials(th.mux.Credentials()),
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) {
			return th.mux.DialPeer(ctx, v.ID)
		}))
	if err != nil {
		th.t.Error(err)
		return shares.Share{}, false
	}
	defer conn.Close()
	for ; ctx.Err() == nil; time.Sleep(400 * time.Millisecond) {
		key, err := hybrid.NewKey()
		if err != nil {
			th.t.Error(err)
			break
		}
		call, stop := context.WithTimeout(ctx, 3*time.Second)
		reply, err := peerpb.NewPeersClient(conn).Share(call,
			&peerpb.ShareRequest{Deal: th.cl.Deal, PublicKey: key.Public()})
		stop()
		if err != nil {
			continue
		}
		info := aad.AppendString(nil, "hizo/share/release/v1")
		info = aad.AppendBytes(info, th.cl.ID[:])
		info = aad.AppendUint64(info, th.cl.Deal)
		info = aad.AppendString(aad.AppendString(info, v.ID), th.id)
		plain, err := key.Open(reply.Sealed, info)
		var share shares.Share
		if err != nil || share.UnmarshalBinary(plain.Reveal()) != nil {
			th.t.Errorf("%s answered what is no share: %v", v.ID, err)
			break
		}
		return share, true
	}
	return shares.Share{}, false
}

// steal requests shares from all victims concurrently until ctx is done. It returns how many
// released their share.
func (th *attacker) steal(ctx context.Context, victims []*clustertest.Node) int {
	var wg sync.WaitGroup
	var mu sync.Mutex
	got := 0
	for _, v := range victims {
		wg.Go(func() {
			if _, ok := th.ask(ctx, v); ok {
				mu.Lock()
				got++
				mu.Unlock()
			}
		})
	}
	wg.Wait()
	return got
}

// stealAs lets an attacker impersonate the leader and request key shares from the victims. The
// attacker uses the key of x, a member that is not allowed to hold shares.
func stealAs(t *testing.T, c *clustertest.Cluster, x *clustertest.Node, victims []*clustertest.Node) {
	t.Helper()
	leader := c.Leader()
	term := leader.Status().Term
	c.Kill(x)
	s, err := software.Open(filepath.Join(x.Dir, "seal"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = s.Close() })
	th := newAttacker(t, c, x.ID, x.Addr(), s)
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
	defer cancel()
	th.lead(ctx, term+100, leader.Store().AuditSize, victims)
	if got := th.steal(ctx, victims); got != 0 {
		t.Errorf("%s got %d shares", x.ID, got)
	}
	if now := c.Leader().Status().Term; now >= term+100 {
		t.Errorf("%s moved the term from %d to %d", x.ID, term, now)
	}
}

// An unapproved member gets no certificate, no share and no vote, whatever it claims.
func TestUnapprovedMemberGetsNothing_Slow(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, clustertest.Options{})
	x := c.Add()
	c.Join(x)
	// Join a second member and wait for its certificate. By then, the task that issues certificates
	// must also have seen the unapproved member.
	y := c.Add()
	c.Join(y)
	c.Approve(y.ID)
	c.Await("a later member has a certificate", func() bool {
		m, _ := c.Leader().Store().Member(y.ID)
		return len(m.ClientCert) > 0
	})
	if m, _ := c.Leader().Store().Member(x.ID); len(m.ClientCert) > 0 {
		t.Error("an unapproved member has a certificate of the cluster's CA")
	}
	stealAs(t, c, x, c.Nodes[:3])
}

func TestQuarantinedMemberGetsNothing_Slow(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, clustertest.Options{})
	x := c.Nodes[2]
	if x.IsLeader() {
		c.Transfer(x, c.Nodes[0])
	}
	quarantine(t, c, x.ID, true)
	if m, _ := c.Leader().Store().Member(x.ID); len(m.ClientCert) > 0 {
		t.Error("a quarantined member kept its certificate of the cluster's CA")
	}
	for _, n := range c.Nodes[:2] {
		c.Await("the quarantine to apply", func() bool { m, _ := n.Store().Member(x.ID); return m.Quarantined })
	}
	stealAs(t, c, x, c.Nodes[:2])
}

// An approved member that pretends to be the leader gets no key share. A node sends its share to a
// peer only after the audit record of that transfer appears in the node's own log.
func TestNoShareOnALeadersWord_Slow(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, clustertest.Options{})
	x, victims := c.Nodes[2], c.Nodes[:2]
	if x.IsLeader() {
		c.Transfer(x, c.Nodes[0])
	}
	term := c.Leader().Status().Term
	leader := c.Leader()
	c.Kill(x)
	s, err := software.Open(filepath.Join(x.Dir, "seal"))
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	th := newAttacker(t, c, x.ID, x.Addr(), s)
	before := leader.Store().AuditSize()
	ctx, cancel := context.WithTimeout(t.Context(), 8*time.Second)
	defer cancel()
	// Claim that the audit record is at the next log index. The victims will reach that index
	// anyway, because they keep committing periodic ticks and checkpoints whenever the attacker
	// pauses.
	th.lead(ctx, term+100, func() uint64 { return leader.Store().Position().Index + 1 }, victims)
	got := th.steal(ctx, victims)
	for _, v := range victims { // either victim may be the leader by now, with records that the other has not applied yet
		size := v.Store().AuditSize()
		c.Await("the records of "+v.ID, func() bool { return leader.Store().AuditSize() >= size })
	}
	released := 0
	for r, err := range leader.Store().AuditRecords(before, leader.Store().AuditSize()) {
		if err == nil && r.Action == "share.release" && r.Outcome == fsm.CodeOK {
			released++
		}
	}
	if got > released {
		t.Errorf("%d shares left for %d records", got, released)
	}
}

// While the cluster is stopped, an attacker appends an entry to the Raft log on one disk. The entry
// adds the attacker's key as an approved member, but has no valid MAC. Sealed nodes cannot verify
// MACs, so they send their key shares only to members that they verified earlier.
func TestEditedLogGivesNoShare_Slow(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, clustertest.Options{})
	n1, n2 := c.Nodes[0], c.Nodes[1]
	s, err := software.Open(filepath.Join(t.TempDir(), "x"))
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	th := newAttacker(t, c, "x", "127.0.0.1:0", s)
	public, err := x509.MarshalPKIXPublicKey(s.Identity().Public())
	if err != nil {
		t.Fatal(err)
	}
	fingerprint := sha256.Sum256(public)
	now := c.Leader().Store().Time()
	hash := make([]byte, 32)
	hash[0] = 9
	forged := func(action string, body fsm.Body) fsm.Command {
		return fsm.Command{Principal: "user/forged", Body: body,
			Audits: []fsm.Audit{{Action: action, Resource: "node/x", Decision: fsm.Allowed}}}
	}
	killAndAppend(t, c, n1,
		forged("member.token", &fsm.JoinTokenPut{
			JoinToken: fsm.JoinToken{Hash: hash, Node: "x", Fingerprint: fingerprint[:], Expires: now + 1e7},
		}),
		forged("join", &fsm.MemberJoin{Token: hash, Member: fsm.Member{
			ID: "x", PeerAddr: th.mux.Addr().String(), Key: public, SealKind: "pkcs11", Level: fsm.HighestLevel,
		}}),
		forged("approve", &fsm.MemberApprove{ID: "x", Key: public, MAC: []byte("junk")}),
	)

	// Delete one node's share. The two nodes then have too few shares, and stay sealed throughout
	// the attack.
	if err := os.RemoveAll(filepath.Join(n1.Dir, "data", "shares")); err != nil {
		t.Fatal(err)
	}
	c.Restart(n1)
	c.Restart(n2)
	c.Leader()
	c.Await("the forged entry to apply", func() bool {
		m, _ := n2.Store().Member("x")
		return m.Approved
	})
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
	defer cancel()
	if got := th.steal(ctx, []*clustertest.Node{n2}); got != 0 {
		t.Error("the attacker got a share")
	}
	if !n1.Status().Sealed || !n2.Status().Sealed {
		t.Error("the nodes unsealed: this test proves nothing")
	}
	// The legitimate members still unseal each other.
	c.Restart(c.Nodes[2])
	c.Await("the nodes to unseal", func() bool {
		return !n1.Status().Sealed && !n2.Status().Sealed && !c.Nodes[2].Status().Sealed
	})
}

// A quarantined leader loses its leadership, and follows the new leader.
func TestQuarantinedLeaderIsDeposed(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, clustertest.Options{})
	x := c.Leader()
	quarantine(t, c, x.ID, true)
	c.Await("another leader", func() bool { return !x.IsLeader() && c.Leader() != x })
	index := c.Must(record("list")).Index
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	if err := x.Store().WaitApplied(ctx, index); err != nil {
		t.Errorf("a quarantined member does not follow: %v", err)
	}
	if c.Leader() == x {
		t.Error("a quarantined member leads")
	}
	quarantine(t, c, x.ID, false)
	c.AwaitReady()
}
