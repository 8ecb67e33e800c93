// Package recovery implements disaster recovery on the data directory of a stopped node: recovery
// from a lost quorum (Offline), and restore from a backup (Restore).
package recovery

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

	"github.com/hizo/hizo/cluster/internal/replica"
	"github.com/hizo/hizo/crypto/aad"
	"github.com/hizo/hizo/crypto/identity"
	"github.com/hizo/hizo/crypto/seal"
	"github.com/hizo/hizo/fsm"
)

// Recovery from a lost quorum. If a majority of the voters is permanently lost, the cluster cannot
// commit anything, including their removal. hizod recover then makes one of the surviving nodes the
// only voter, in four steps:
//
//  1. Report: on each survivor, the command prints the last index and term of the log, signed with
//     the node's identity key.
//  2. Plan: on the survivor with the newest log, the command gets the reports of all other
//     survivors and the names of the lost nodes. The newest log has the highest last term, and then
//     the highest last index. By Raft's rules (sections 5.4.1 and 5.4.3 of its paper) it contains
//     all committed entries that any survivor has.
//  3. Rewrite: raft.RecoverCluster applies the whole log, writes a snapshot in which this node is
//     the only voter, and deletes the log.
//  4. Record: when the node starts, its first record states who recovered the cluster, when and
//     why, and names the lost nodes (Pending.Commit). The next records remove those nodes.
//     Key holders then unseal the node, the other survivors become voters again, and the root key
//     is rotated, as after any removal.
//
// The file "recovery" tracks progress. Its stage is "begun" during step 3, and then "done" until
// the first record of step 4 is committed. After a crash in the "begun" stage, the node does not
// start until the operator runs and confirms the command again.

// Errors of a recovery.
var (
	// ErrUnfinished means that a recovery of this node was interrupted.
	ErrUnfinished = errors.New("a recovery of this node was begun and not finished: run hizod recover --config FILE, which says how to finish it")
	// ErrQuorumIntact means that a recovery was rejected because the cluster still has a quorum.
	ErrQuorumIntact = errors.New(
		"the remaining nodes are a majority: start them, and remove the lost ones with hizo cluster remove")
	// ErrNotNewest means that the recovery has to be done on another survivor.
	ErrNotNewest = errors.New("another remaining node has a newer log than this node: recover there")
	// ErrRecoveredHere means that a recovery has made this node the only voter, and the node has
	// not run since.
	ErrRecoveredHere = errors.New("a recovery has made this node the only voter: start it. Do not recover on another node as well, or there are two clusters. " +
		"If another node is to go on instead, delete the data of this node, and give it up there")
	// ErrReport means that the input is not a valid recovery report from another member.
	ErrReport = errors.New("not a report of hizod recover on another member of this cluster")
	// ErrPlan means that a recovery request is incomplete or invalid.
	ErrPlan = errors.New("recovery rejected, nothing was changed")
)

// maxReportAge is the maximum age of another survivor's report, by this node's clock. An older
// report may be out of date, because that node may have run again and extended its log.
const maxReportAge = time.Hour

const (
	stageBegun = "begun"
	stageDone  = "done"
)

// progress is the content of the file "recovery". Stage is stageBegun or stageDone.
type progress struct {
	Stage  string
	Record fsm.Recovered
}

func progressFile(r *replica.Replica) replica.SealedFile[progress] {
	return replica.NewSealedFile[progress](r, replica.RecoveryFile, replica.RecoveryFile)
}

// Offline is the data directory of a stopped node, opened by hizod recover.
type Offline struct {
	replica *replica.Replica // the node's open storage; nil after Close
	file    replica.SealedFile[progress]

	// State is what OpenOffline found on the disk.
	State NodeState
}

// NodeState describes the log and the members of a node.
type NodeState struct {
	Node, ClusterName   string
	Cluster             [16]byte
	LastIndex, LastTerm uint64 // index and term of the last log entry
	Voters, NonVoters   []string
	Members             []fsm.Member
	Begun               *fsm.Recovered // an unfinished recovery, or nil
	Done                bool           // whether a recovery has finished but its record is not committed yet
}

// OpenOffline opens the data directory of a node. It fails if another process is using it.
func OpenOffline(ctx context.Context, id, dataDir string, s seal.Seal, log *slog.Logger) (_ *Offline, err error) {
	cfg := replica.Config{ID: id, DataDir: dataDir, Seal: s, Logger: log}
	cfg.SetDefaults()
	if _, err := os.Stat(filepath.Join(dataDir, "raft.db")); err != nil {
		return nil, fmt.Errorf("%s contains no data of a node: %w", dataDir, err)
	}
	if err := replica.CheckFormat(dataDir); err != nil {
		return nil, err
	}
	r, err := replica.OpenOffline(cfg)
	if err != nil {
		return nil, fmt.Errorf("%w (is hizod still running here? stop it first)", err)
	}
	o := &Offline{replica: r, file: progressFile(r)}
	defer func() {
		if err != nil {
			_ = o.Close()
		}
	}()
	if err := r.CheckSeal(ctx); err != nil {
		return nil, err
	}
	return o, o.readState(ctx)
}

// Close closes the data directory. Further calls do nothing.
func (o *Offline) Close() error {
	if o.replica != nil {
		_ = o.replica.Close()
		o.replica = nil
	}
	return nil
}

func (o *Offline) readState(ctx context.Context) error {
	r := o.replica
	cl, ok := r.Store.Cluster()
	if !ok {
		return replica.ErrNotInitialized
	}
	if _, ok := r.Store.Member(r.Config.ID); !ok {
		return fmt.Errorf("by its own state, %s is not a member of the cluster: %w", r.Config.ID, ErrPlan)
	}
	f := NodeState{
		Node: r.Config.ID, Cluster: cl.ID, ClusterName: cl.Name, Members: r.Store.Members(),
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
	pending, exists, err := o.file.Load(ctx)
	if err != nil {
		return err
	}
	if exists && pending.Stage == stageBegun {
		f.Begun = &pending.Record
	}
	f.Done = exists && pending.Stage == stageDone
	o.State = f
	return nil
}

// lastEntry stores the index and term of the last log entry in f. It returns the newest Raft
// configuration in the log, whether or not that configuration is committed.
func (o *Offline) lastEntry(f *NodeState) (configuration raft.Configuration, err error) {
	from := uint64(1)
	list, err := o.replica.Snapshots.List()
	if err != nil {
		return configuration, err
	}
	if len(list) > 0 {
		f.LastIndex, f.LastTerm, configuration = list[0].Index, list[0].Term, list[0].Configuration
		from = list[0].Index + 1
	}
	last, err := o.replica.Logs.LastIndex()
	if err != nil {
		return configuration, fmt.Errorf("read the log: %w", err)
	}
	for i := from; i <= last; i++ {
		var entry raft.Log
		if err := o.replica.Logs.GetLog(i, &entry); err != nil {
			return configuration, fmt.Errorf("read log entry %d: %w", i, err)
		}
		if entry.Type == raft.LogConfiguration {
			configuration = raft.DecodeConfiguration(entry.Data)
		}
		f.LastIndex, f.LastTerm = entry.Index, entry.Term
	}
	return configuration, nil
}

// report describes the last entry of a surviving node's log. Operators copy its text form to the
// node on which they run the recovery.
type report struct {
	Node                string
	Cluster             []byte
	LastIndex, LastTerm uint64
	At                  int64
	Signature           []byte // signature by the node's identity key
}

const reportPrefix = "hizorecover1_"

func (r report) message() []byte {
	return aad.Tuple("hizo/recover/report/v1", r.Cluster, []byte(r.Node),
		binary.BigEndian.AppendUint64(nil, r.LastIndex), binary.BigEndian.AppendUint64(nil, r.LastTerm),
		binary.BigEndian.AppendUint64(nil, uint64(r.At)))
}

// Report returns the report of this node as text.
func (o *Offline) Report(now time.Time) (string, error) {
	if o.State.Done {
		return "", ErrRecoveredHere
	}
	r := report{
		Node: o.State.Node, Cluster: o.State.Cluster[:], LastIndex: o.State.LastIndex, LastTerm: o.State.LastTerm,
		At: now.UnixMilli(),
	}
	var err error
	if r.Signature, err = identity.Sign(o.replica.Config.Seal.Identity(), r.message()); err != nil {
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

// Request is an operator's request for a recovery.
type Request struct {
	Reports []string // the reports of all other survivors
	// IDs of the members that are permanently lost; must list every member that did not survive
	Abandon []string
	By      string // the operator's name
	Reason  string
	Now     time.Time
}

// Plan is a validated Request.
type Plan struct {
	record fsm.Recovered
	// Code is the confirmation code that the operator must enter. It is derived from this node's
	// ID, the position of its last log entry, and the lost nodes.
	Code      string
	Survivors []Survivor
	Lost      []fsm.Member // the nodes to be removed
}

// Survivor describes a member, other than this node, that was not lost.
type Survivor struct {
	ID                  string
	LastIndex, LastTerm uint64
	At                  time.Time // time at which the survivor's report was created
}

// Plan validates a recovery request and returns the resulting plan. It changes nothing.
func (o *Offline) Plan(req Request) (*Plan, error) {
	f := o.State
	if f.Done {
		return nil, ErrRecoveredHere
	}
	no := func(format string, args ...any) (*Plan, error) {
		return nil, fmt.Errorf("%w: %s", ErrPlan, fmt.Sprintf(format, args...))
	}
	members := make(map[string]fsm.Member)
	for _, m := range f.Members {
		members[m.ID] = m
	}
	if me := members[f.Node]; !replica.IsTrusted(me) {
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
		case !known || !bytes.Equal(r.Cluster, f.Cluster[:]) || r.Node == f.Node ||
			replica.VerifySignature(m, r.message(), r.Signature) != nil:
			return nil, fmt.Errorf("report of %q: %w", r.Node, ErrReport)
		case settled[r.Node]:
			return no("there are two reports of %s", r.Node)
		case req.Now.Sub(time.UnixMilli(r.At)).Abs() > maxReportAge:
			return no("the report of %s was made at %s, and this node's clock says %s: the log of that node may have grown since. Run hizod recover "+
				"--config FILE there again", r.Node, time.UnixMilli(r.At).UTC().Format(time.RFC3339),
				req.Now.UTC().Format(time.RFC3339))
		case r.LastTerm > f.LastTerm || r.LastTerm == f.LastTerm && r.LastIndex > f.LastIndex:
			return nil, fmt.Errorf("%w (%s: entry %d of term %d; here: entry %d of term %d)", ErrNotNewest, r.Node,
				r.LastIndex, r.LastTerm, f.LastIndex, f.LastTerm)
		}
		settled[r.Node] = true
		p.Survivors = append(p.Survivors, Survivor{r.Node, r.LastIndex, r.LastTerm, time.UnixMilli(r.At)})
		p.record.Survivors = append(p.record.Survivors, r.Node)
	}
	for _, id := range req.Abandon {
		m, known := members[id]
		switch {
		case !known:
			return no("%q is not a member", id)
		case settled[id]:
			return no("%s is named twice, or there is a report of it", id)
		}
		settled[id] = true
		p.Lost = append(p.Lost, m)
		p.record.Abandoned = append(p.record.Abandoned, id)
	}
	left := 0
	for _, id := range f.Voters {
		if settled[id] && !slices.Contains(req.Abandon, id) {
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
	case left > len(f.Voters)/2: // a majority of the voters survives, so the cluster needs no recovery
		return nil, ErrQuorumIntact
	case len(p.Lost) == 0:
		return no("the request gives no node up")
	case req.By == "" || req.Reason == "":
		return no("your name and the reason are missing, which go into the audit log")
	case len(req.By) > 200 || len(req.Reason) > 200:
		return no("your name and the reason may have at most 200 bytes each")
	}
	slices.Sort(p.record.Survivors)
	slices.Sort(p.record.Abandoned)
	p.Code = planCode(f.Cluster, p.record)
	return p, nil
}

func planCode(cluster [16]byte, r fsm.Recovered) string {
	sum := sha256.Sum256(aad.Tuple("hizo/recover/plan/v1", cluster[:], []byte(r.Node),
		[]byte(strings.Join(r.Abandoned, ",")),
		binary.BigEndian.AppendUint64(nil, r.LastIndex), binary.BigEndian.AppendUint64(nil, r.LastTerm)))
	return hex.EncodeToString(sum[:4])
}

// Unfinished returns the plan of a recovery that did not finish, or nil if there is none.
func (o *Offline) Unfinished() *Plan {
	if o.State.Begun == nil {
		return nil
	}
	p := &Plan{record: *o.State.Begun, Code: planCode(o.State.Cluster, *o.State.Begun)}
	for _, id := range p.record.Abandoned {
		lost := fsm.Member{ID: id}
		for _, m := range o.State.Members {
			if m.ID == id {
				lost = m
			}
		}
		p.Lost = append(p.Lost, lost)
	}
	return p
}

// Apply carries out the plan, which makes this node the only voter.
func (o *Offline) Apply(ctx context.Context, p *Plan, now time.Time) error {
	if err := o.Begin(ctx, p, now); err != nil {
		return err
	}
	return o.Finish(ctx, p.Code)
}

// Begin records on disk that the recovery has begun. From then on the recovery cannot be undone.
func (o *Offline) Begin(ctx context.Context, p *Plan, now time.Time) error {
	record := p.record
	rand.Read(record.ID[:])
	record.At = now.UnixMilli()
	if err := o.file.Store(ctx, progress{Stage: stageBegun, Record: record}); err != nil {
		return err
	}
	o.State.Begun = &record
	return nil
}

// Finish completes a recovery that Begin started. The operator must enter the confirmation code
// again, because a node that was declared lost may have come back since Begin.
func (o *Offline) Finish(ctx context.Context, code string) error {
	p := o.Unfinished()
	if p == nil {
		return fmt.Errorf("%w: no recovery was begun", ErrPlan)
	}
	if code != p.Code {
		return fmt.Errorf("%w: the code belongs to another plan than the one that was begun", ErrPlan)
	}
	return o.rewrite(ctx, progress{Stage: stageBegun, Record: *o.State.Begun})
}

func (o *Offline) rewrite(ctx context.Context, rec progress) error {
	r := o.replica
	rc, err := replica.RaftConfig(r.Config, make(chan bool, 1))
	if err != nil {
		return err
	}
	id := raft.ServerID(r.Config.ID)
	err = raft.RecoverCluster(rc, r.Store, r.Logs, r.Logs, r.Snapshots, nil, raft.Configuration{Servers: []raft.Server{
		{Suffrage: raft.Voter, ID: id, Address: raft.ServerAddress(id)},
	}})
	if err != nil {
		return fmt.Errorf("rewrite raft's configuration: %w (run hizod recover --config FILE again to go on)", err)
	}
	rec.Stage = stageDone
	return o.file.Store(ctx, rec)
}
