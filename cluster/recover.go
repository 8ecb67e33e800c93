package cluster

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hizo/hizo/crypto/aad"
	"github.com/hizo/hizo/crypto/identity"
	"github.com/hizo/hizo/crypto/seal"
	"github.com/hizo/hizo/fsm"
)

// Recovery from a lost quorum. If most voters are lost for good, the cluster can commit no records, so it cannot remove them
// either. Then hizod recover makes one of the remaining nodes, the survivors, the only voter. These are the steps:
//
//  1. Report: on each survivor, the command prints how far the log of that node goes. The node's identity key signs this report.
//  2. Plan: on the survivor with the newest log, the command gets the reports of all other survivors and the names of the lost
//     nodes. The newest log has the highest last term, and then the highest last index. By Raft's rules (sections 5.4.1 and 5.4.3
//     of its paper) it contains all committed entries that any survivor has.
//  3. Rewrite: raft.RecoverCluster applies the whole log, writes a snapshot in which this node is the only voter, and deletes the
//     log.
//  4. Record: the node is started. Its first record says who recovered the cluster, when and why, and names the lost nodes
//     (recordRecovery). The next records remove these nodes. Then operators unseal the node, the other survivors become voters
//     again, and the root key is renewed, as after each removal.
//
// The file "recovery" says how far the recovery is. After a crash during the rewrite it says "begun": the node does not start,
// and the command finishes the rewrite when the operator confirms it again. After the rewrite it says "done", until the first
// record is committed.

// Errors of a recovery.
var (
	// ErrRecoveryBegun says that a recovery of this node did not finish.
	ErrRecoveryBegun = errors.New("a recovery of this node was begun and not finished: run hizod recover --config FILE, which says how to finish it")
	// ErrQuorumThere refuses a recovery, because the quorum is not lost.
	ErrQuorumThere = errors.New("the remaining nodes are a majority: start them, and remove the lost ones with hizo cluster remove")
	// ErrNotNewest says that the recovery has to be done on another survivor.
	ErrNotNewest = errors.New("another remaining node has a newer log than this node: recover there")
	// ErrRecoveredHere says that a recovery has made this node the only voter, and the node has not run since.
	ErrRecoveredHere = errors.New("a recovery has made this node the only voter: start it. Do not recover on another node as well, or there are two clusters. " +
		"If another node is to go on instead, delete the data of this node, and give it up there")
	// ErrReport says that a text is not the report of another member.
	ErrReport = errors.New("not a report of hizod recover on another member of this cluster")
	// ErrRecoveryPlan refuses a recovery, because the operator's request is incomplete or wrong.
	ErrRecoveryPlan = errors.New("recovery refused, nothing was changed")
)

// reportAge is how old the report of another survivor may be, by this node's clock. If that node has run since its report, its
// log may be longer than the report says.
const reportAge = time.Hour

const (
	recoveryName  = "recovery"
	recoveryBegun = "begun"
	recoveryDone  = "done"
)

// recoveryFile is the content of the file "recovery". Stage is recoveryBegun or recoveryDone.
type recoveryFile struct {
	Stage  string
	Record fsm.Recovered
}

// Offline is the data of a node that does not run, opened by hizod recover.
type Offline struct {
	n    *Node
	undo []func()

	// Found is what OpenOffline found on the disk.
	Found Finding
}

// Finding describes the log and the members of a node.
type Finding struct {
	Node, ClusterName   string
	Cluster             [16]byte
	LastIndex, LastTerm uint64 // of the last entry of the log
	Voters, NonVoters   []string
	Members             []fsm.Member
	Begun               *fsm.Recovered // a recovery that did not finish; nil: there is none
	Done                bool           // a recovery finished, and is not in the log yet
}

// OpenOffline opens the data directory of a node. No process may use it.
func OpenOffline(ctx context.Context, id, dataDir string, s seal.Seal, log *slog.Logger) (_ *Offline, err error) {
	cfg := Config{ID: id, DataDir: dataDir, Seal: s, Logger: log}
	cfg.fill()
	o := &Offline{n: &Node{common: &common{cfg: cfg, log: cfg.Logger}}}
	o.n.recovery = newSealFile[recoveryFile](o.n.common, recoveryName, recoveryName)
	defer func() {
		if err != nil {
			_ = o.Close()
		}
	}()
	if _, err := os.Stat(filepath.Join(dataDir, "raft.db")); err != nil {
		return nil, fmt.Errorf("%s contains no data of a node: %w", dataDir, err)
	}
	if err := CheckFormat(dataDir); err != nil {
		return nil, err
	}
	var rc raft.Config
	if err := o.n.openStorage(&rc, &o.undo); err != nil {
		return nil, fmt.Errorf("%w (is hizod still running here? stop it first)", err)
	}
	if err := o.n.checkSeal(ctx); err != nil {
		return nil, err
	}
	return o, o.look(ctx)
}

// Close closes the files.
func (o *Offline) Close() error {
	for i := len(o.undo) - 1; i >= 0; i-- {
		o.undo[i]()
	}
	o.undo = nil
	return nil
}

func (o *Offline) look(ctx context.Context) error {
	n := o.n
	cl, ok := n.store.Cluster()
	if !ok {
		return ErrNotInitialised
	}
	if _, ok := n.store.Member(n.cfg.ID); !ok {
		return fmt.Errorf("by its own state, %s is not a member of the cluster: %w", n.cfg.ID, ErrRecoveryPlan)
	}
	f := Finding{
		Node: n.cfg.ID, Cluster: cl.ID, ClusterName: cl.Name, Members: n.store.Members(),
	}
	configuration, err := o.lastEntry(&f)
	if err != nil {
		return err
	}
	for _, s := range configuration.Servers {
		if s.Suffrage == raft.Voter {
			f.Voters = append(f.Voters, string(s.ID))
		} else {
			f.NonVoters = append(f.NonVoters, string(s.ID))
		}
	}
	pending, exists, err := n.recovery.load(ctx)
	if err != nil {
		return err
	}
	if exists && pending.Stage == recoveryBegun {
		f.Begun = &pending.Record
	}
	f.Done = exists && pending.Stage == recoveryDone
	o.Found = f
	return nil
}

// lastEntry finds the last entry of the log, and returns the newest configuration in it. Raft uses that one even if it is not
// committed.
func (o *Offline) lastEntry(f *Finding) (configuration raft.Configuration, err error) {
	from := uint64(1)
	list, err := o.n.snaps.List()
	if err != nil {
		return configuration, err
	}
	if len(list) > 0 {
		f.LastIndex, f.LastTerm, configuration = list[0].Index, list[0].Term, list[0].Configuration
		from = list[0].Index + 1
	}
	last, err := o.n.logs.LastIndex()
	if err != nil {
		return configuration, fmt.Errorf("read the log: %w", err)
	}
	for i := from; i <= last; i++ {
		var entry raft.Log
		if err := o.n.logs.GetLog(i, &entry); err != nil {
			return configuration, fmt.Errorf("read log entry %d: %w", i, err)
		}
		if entry.Type == raft.LogConfiguration {
			configuration = raft.DecodeConfiguration(entry.Data)
		}
		f.LastIndex, f.LastTerm = entry.Index, entry.Term
	}
	return configuration, nil
}

// report says how far the log of a survivor goes. Operators copy its text to the node on which they recover.
type report struct {
	Node                string
	Cluster             []byte
	LastIndex, LastTerm uint64
	At                  int64
	Signature           []byte // by the node's identity key
}

const reportPrefix = "hizorecover1_"

func (r report) message() []byte {
	return aad.Tuple("hizo/recover/report/v1", r.Cluster, []byte(r.Node),
		binary.BigEndian.AppendUint64(nil, r.LastIndex), binary.BigEndian.AppendUint64(nil, r.LastTerm),
		binary.BigEndian.AppendUint64(nil, uint64(r.At)))
}

// Report returns the report of this node as text.
func (o *Offline) Report(now time.Time) (string, error) {
	if o.Found.Done {
		return "", ErrRecoveredHere
	}
	r := report{Node: o.Found.Node, Cluster: o.Found.Cluster[:], LastIndex: o.Found.LastIndex, LastTerm: o.Found.LastTerm, At: now.UnixMilli()}
	var err error
	if r.Signature, err = identity.Sign(o.n.cfg.Seal.Identity(), r.message()); err != nil {
		return "", fmt.Errorf("sign the report: %w", err)
	}
	b, err := json.Marshal(r)
	return reportPrefix + base64.RawURLEncoding.EncodeToString(b), err
}

func parseReport(text string) (r report, err error) {
	encoded, ok := strings.CutPrefix(strings.TrimSpace(text), reportPrefix)
	if !ok || len(encoded) > 4096 {
		return r, ErrReport
	}
	b, err := base64.RawURLEncoding.Strict().DecodeString(encoded)
	if err != nil {
		return r, ErrReport
	}
	if err := json.Unmarshal(b, &r); err != nil {
		return r, ErrReport
	}
	return r, nil
}

// RecoverRequest is an operator's request for a recovery.
type RecoverRequest struct {
	Reports []string // the reports of all other survivors
	GiveUp  []string // the ids of all other members, which are lost for good
	By      string   // who recovers
	Reason  string
	Now     time.Time
}

// Plan is a request that was checked.
type Plan struct {
	record fsm.Recovered
	// Code confirms the plan. It depends on this node, the end of its log, and the nodes that are given up.
	Code      string
	Survivors []Survivor
	Lost      []fsm.Member // the nodes that are given up
}

// Survivor is another remaining node.
type Survivor struct {
	ID                  string
	LastIndex, LastTerm uint64
	At                  time.Time // time of its report
}

// Plan checks a request. It changes nothing.
func (o *Offline) Plan(req RecoverRequest) (*Plan, error) {
	f := o.Found
	if f.Done {
		return nil, ErrRecoveredHere
	}
	no := func(format string, args ...any) (*Plan, error) {
		return nil, fmt.Errorf("%w: %s", ErrRecoveryPlan, fmt.Sprintf(format, args...))
	}
	members := make(map[string]fsm.Member)
	for _, m := range f.Members {
		members[m.ID] = m
	}
	if me := members[f.Node]; !trusted(me) {
		return no("%s is not approved or is quarantined", f.Node)
	}
	p := &Plan{record: fsm.Recovered{
		Node: f.Node, By: req.By, Reason: req.Reason, LastIndex: f.LastIndex, LastTerm: f.LastTerm,
	}}
	settled := map[string]bool{f.Node: true}
	for _, text := range req.Reports {
		r, err := parseReport(text)
		if err != nil {
			return nil, err
		}
		m, known := members[r.Node]
		switch {
		case !known || !bytes.Equal(r.Cluster, f.Cluster[:]) || r.Node == f.Node || verifySignature(m, r.message(), r.Signature) != nil:
			return nil, fmt.Errorf("report of %q: %w", r.Node, ErrReport)
		case settled[r.Node]:
			return no("there are two reports of %s", r.Node)
		case req.Now.Sub(time.UnixMilli(r.At)).Abs() > reportAge:
			return no("the report of %s was made at %s, and this node's clock says %s: the log of that node may have grown since. Run hizod recover "+
				"--config FILE there again", r.Node, time.UnixMilli(r.At).UTC().Format(time.RFC3339), req.Now.UTC().Format(time.RFC3339))
		case r.LastTerm > f.LastTerm || r.LastTerm == f.LastTerm && r.LastIndex > f.LastIndex:
			return nil, fmt.Errorf("%w (%s: entry %d of term %d; here: entry %d of term %d)", ErrNotNewest, r.Node,
				r.LastIndex, r.LastTerm, f.LastIndex, f.LastTerm)
		}
		settled[r.Node] = true
		p.Survivors = append(p.Survivors, Survivor{r.Node, r.LastIndex, r.LastTerm, time.UnixMilli(r.At)})
		p.record.Survivors = append(p.record.Survivors, r.Node)
	}
	for _, id := range req.GiveUp {
		m, known := members[id]
		switch {
		case !known:
			return no("%q is not a member", id)
		case settled[id]:
			return no("%s is named twice, or there is a report of it", id)
		}
		settled[id] = true
		p.Lost = append(p.Lost, m)
		p.record.GivenUp = append(p.record.GivenUp, id)
	}
	left := 0
	for _, id := range f.Voters {
		if settled[id] && !slices.Contains(req.GiveUp, id) {
			left++
		}
	}
	var open []string
	for _, m := range f.Members {
		if !settled[m.ID] {
			open = append(open, m.ID)
		}
	}
	for _, id := range append(slices.Clone(f.Voters), f.NonVoters...) {
		if _, known := members[id]; !known {
			return no("%s is in Raft's configuration, but not in the state yet: start this node, wait until it has applied its log, and stop it", id)
		}
	}
	switch {
	case len(open) > 0:
		return no("the request does not name %s: give each of them up, or pass its report (run hizod recover --config FILE there)", strings.Join(open, ", "))
	case left > len(f.Voters)/2: // also checked on a node without a vote, because the voters could go on without it
		return nil, ErrQuorumThere
	case len(p.Lost) == 0:
		return no("the request gives no node up")
	case req.By == "" || req.Reason == "":
		return no("your name and the reason are missing, which go into the audit log")
	case len(req.By) > 200 || len(req.Reason) > 200:
		return no("your name and the reason may have at most 200 bytes each")
	}
	slices.Sort(p.record.Survivors)
	slices.Sort(p.record.GivenUp)
	p.Code = planCode(f.Cluster, p.record)
	return p, nil
}

func planCode(cluster [16]byte, r fsm.Recovered) string {
	sum := sha256.Sum256(aad.Tuple("hizo/recover/plan/v1", cluster[:], []byte(r.Node), []byte(strings.Join(r.GivenUp, ",")),
		binary.BigEndian.AppendUint64(nil, r.LastIndex), binary.BigEndian.AppendUint64(nil, r.LastTerm)))
	return hex.EncodeToString(sum[:4])
}

// Unfinished returns the plan of a recovery that did not finish, or nil if there is none.
func (o *Offline) Unfinished() *Plan {
	if o.Found.Begun == nil {
		return nil
	}
	p := &Plan{record: *o.Found.Begun, Code: planCode(o.Found.Cluster, *o.Found.Begun)}
	for _, id := range p.record.GivenUp {
		lost := fsm.Member{ID: id}
		for _, m := range o.Found.Members {
			if m.ID == id {
				lost = m
			}
		}
		p.Lost = append(p.Lost, lost)
	}
	return p
}

// Carry makes this node the only voter, as the plan says.
func (o *Offline) Carry(ctx context.Context, p *Plan, now time.Time) error {
	if err := o.begin(ctx, p, now); err != nil {
		return err
	}
	return o.Finish(ctx, p.Code)
}

// begin records that the recovery has begun. From then on it cannot be undone.
func (o *Offline) begin(ctx context.Context, p *Plan, now time.Time) error {
	record := p.record
	rand.Read(record.ID[:])
	record.At = now.UnixMilli()
	if err := o.n.recovery.store(ctx, recoveryFile{Stage: recoveryBegun, Record: record}); err != nil {
		return err
	}
	o.Found.Begun = &record
	return nil
}

// Finish finishes a recovery that was begun. It needs the code again, because a node that was given up may be back meanwhile.
func (o *Offline) Finish(ctx context.Context, code string) error {
	p := o.Unfinished()
	if p == nil {
		return fmt.Errorf("%w: no recovery was begun", ErrRecoveryPlan)
	}
	if code != p.Code {
		return fmt.Errorf("%w: the code belongs to another plan than the one that was begun", ErrRecoveryPlan)
	}
	return o.rewrite(ctx, recoveryFile{Stage: recoveryBegun, Record: *o.Found.Begun})
}

func (o *Offline) rewrite(ctx context.Context, rec recoveryFile) error {
	n := o.n
	rc, err := raftConfig(n.cfg, make(chan bool, 1))
	if err != nil {
		return err
	}
	id := raft.ServerID(n.cfg.ID)
	err = raft.RecoverCluster(rc, n.store, n.logs, n.logs, n.snaps, nil, raft.Configuration{Servers: []raft.Server{
		{Suffrage: raft.Voter, ID: id, Address: raft.ServerAddress(id)},
	}})
	if err != nil {
		return fmt.Errorf("rewrite raft's configuration: %w (run hizod recover --config FILE again to go on)", err)
	}
	rec.Stage = recoveryDone
	return n.recovery.store(ctx, rec)
}

// checkRecovery returns an error if a recovery was begun and not finished.
func (n *Node) checkRecovery() error {
	rec, exists, err := n.recovery.load(n.ctx)
	if err != nil {
		return fmt.Errorf("read the file of a recovery: %w", err)
	}
	if exists && rec.Stage != recoveryDone {
		return ErrRecoveryBegun
	}
	return nil
}

// recordRecovery commits the record of a recovery, and removes the members that were given up. These are the first records of
// the term. Each step can be repeated: Apply recognises the recovery by its id, and does not remove a member twice.
func (n *Node) recordRecovery(ctx context.Context, t *Term) {
	rec, exists, err := n.recovery.load(ctx)
	if err != nil || !exists {
		return
	}
	record := rec.Record
	step := func(body fsm.Body, settled fsm.Code, audit fsm.Audit) error {
		cmd := nodeCommand(n.cfg.ID, body, audit)
		cmd.Term = t.number
		encoded, err := encodeRecord(cmd)
		if err != nil {
			return err
		}
		// Propose refuses records on a sealed node, and this node is still sealed. The record has the last cluster time,
		// because only the voters may let the time jump, and this record decides who they are.
		result, err := n.proposer.direct(ctx, encoded, n.store.Time())
		if err == nil && result.Code != settled {
			err = codeError(result)
		}
		return err
	}
	const first, slowest = 200 * time.Millisecond, 30 * time.Second
	for wait := first; ; wait = min(2*wait, slowest) { // wait longer each time, because each refusal adds an audit record
		err := step(&record, fsm.CodeExists, fsm.Audit{Action: fsm.ActionRecover, Resource: "cluster", Decision: fsm.Allowed})
		for _, id := range record.GivenUp {
			if err == nil {
				err = step(&fsm.MemberRemove{ID: id}, fsm.CodeNotFound,
					fsm.Audit{Action: fsm.ActionRemove, Resource: "node/" + id, Decision: fsm.Allowed})
			}
		}
		if err == nil {
			err = n.recovery.remove()
		}
		if err == nil {
			n.log.Warn("the recovery from a lost quorum is in the audit log; operators have to unseal the cluster",
				"last_index", record.LastIndex, "last_term", record.LastTerm, "gave_up", record.GivenUp, "survivors", record.Survivors, "by", record.By)
			return
		}
		n.log.Error("the recovery is not in the audit log yet", "error", err)
		if !Pause(ctx, wait) {
			return
		}
	}
}
