// Package watch implements WatchService, which streams changes of secrets to clients. It also
// registers consumers, which record the version of a secret that each process uses (consumer.go).
// Followers serve watches too.
package watch

import (
	"context"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/grant"
	"github.com/hizo/hizo/api/internal/request"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/transport/limit"
)

// Node is the part of *cluster.Node that the service uses.
type Node interface {
	Leader() (cluster.LeaderInfo, bool)
	LeaderPosition(ctx context.Context) (uint64, error)
	Stalled() error
	Status() cluster.Status
	Store() *fsm.Store
}

// Config holds the dependencies of a Service.
type Config struct {
	Gate    *gate.Gate
	Limits  *request.Limits
	Logger  *slog.Logger
	Context context.Context // canceled when the server shuts down
	Node    Node
}

// Service implements hizov1.WatchServiceServer.
type Service struct {
	hizov1.UnimplementedWatchServiceServer
	gate       *gate.Gate
	node       Node
	limits     *request.Limits
	log        *slog.Logger
	ctx        context.Context // canceled when the server shuts down
	streams    request.Slots   // number of open watches
	memory     request.Slots   // estimated memory of open watches, in bytes
	hub        *hub
	heartbeats heartbeats
	notes      notes
	led        atomic.Pointer[time.Time] // last time at which this node knew of a leader; nil if it never has
	lagging    atomic.Bool               // see measureLag
}

// New returns the service. The caller must also call Run.
func New(c Config) *Service {
	return &Service{
		gate:    c.Gate,
		limits:  c.Limits,
		log:     c.Logger,
		ctx:     c.Context,
		node:    c.Node,
		streams: request.NewSlots(c.Limits.Watchers, c.Limits.WatchersEach, tooManyWatches),
		memory:  newMemorySlots(),
		hub:     newHub(c.Node.Store()),
		notes:   notes{of: map[fsm.ConsumerName][]note{}},
	}
}

// Run reads events for all watches, commits consumer heartbeats and reviews the access of
// consumers, until ctx is done.
func (s *Service) Run(ctx context.Context) {
	var wg sync.WaitGroup
	wg.Go(func() { s.hub.follow(ctx) })
	wg.Go(func() { s.checkPeriodically(ctx) })
	wg.Go(func() { s.measureLag(ctx) })
	wg.Go(func() { s.closeWhileBehind(ctx) })
	wg.Go(func() { s.recordHeartbeats(ctx) })
	wg.Go(func() { s.reviewContinuously(ctx) })
	wg.Wait()
}

const (
	watchCheckInterval = time.Second // how often to check for expired tokens, loss of the leader, and sealing

	// An idle stream sends its cursor to the client as a heartbeat, so that the client has a recent
	// position to resume from after a reconnect. A heartbeat is due once watchBeat has elapsed and
	// the stream has skipped watchBeatEvents non-matching events.
	watchBeat       = 10 * time.Second
	watchBeatEvents = hubRing / 2
)

// checkPeriodically checks the conditions that can close a watch without any change to the store,
// such as token expiry or loss of the leader. One loop serves all watches. It runs until ctx is
// done.
func (s *Service) checkPeriodically(ctx context.Context) {
	everyCheck(ctx, func() {
		if s.isLeaderless() || !s.gate.Unsealed() {
			s.hub.wakeAll()
		} else {
			s.hub.wakeDue(time.Now(), s.gate.ClusterTime())
		}
	})
}

// isLeaderless reports whether this node has been without a leader for longer than
// Limits.LeaderlessWatch. That grace period keeps watches open during a normal election.
func (s *Service) isLeaderless() bool {
	if _, known := s.node.Leader(); known {
		s.led.Store(new(time.Now()))
		return false
	}
	led := s.led.Load()
	return led == nil || time.Since(*led) > s.limits.LeaderlessWatch
}

// watchFilter selects the events of one stream.
type watchFilter struct {
	exact      map[string]bool // watched secrets, as VAULT/PATH
	prefixes   []watchedPrefix
	pipeline   bool // whether to watch the caller's pipeline
	injectable bool // whether to watch all secrets that the caller may inject
	subjects   []gate.Subject
}

type watchedPrefix struct{ vault, path string }

// topics returns the topics that the watch subscribes to, and the sorted names of their vaults.
func (k *watch) topics() (topics []topic, vaults []string) {
	for secret := range k.exact {
		vault, path, _ := strings.Cut(secret, "/")
		topics = append(topics, topic{topicPath, vault, path})
	}
	for _, p := range k.prefixes {
		topics = append(topics, topic{topicPrefix, p.vault, p.path})
	}
	if k.pipeline {
		topics = append(topics, topic{kind: topicPipelines, vault: k.job.Home()})
	}
	if k.injectable {
		topics = append(topics, topic{kind: topicPrefix, vault: k.job.Home()})
		for _, share := range k.sent.shares {
			topics = append(topics, topic{kind: topicPrefix, vault: share.Vault})
		}
		topics = slices.Compact(topics)
	}
	for _, t := range topics {
		vaults = append(vaults, t.vault)
	}
	slices.Sort(vaults)
	return topics, slices.Compact(vaults)
}

// watchSecret returns the permission to check for watching one secret.
func watchSecret(vault, path string) gate.Subject {
	return gate.Subject{
		Action: policy.Watch, Resource: policy.Secret(vault, path), Name: vault + "/" + path, Fallback: policy.Inject,
	}
}

// parseFilters validates the filters of a watch request.
func (s *Service) parseFilters(req *hizov1.WatchRequest) (*watchFilter, error) {
	w := &watchFilter{exact: make(map[string]bool), pipeline: req.GetPipeline(), injectable: req.GetInjectable()}
	if w.injectable && (w.pipeline || len(req.GetFilters()) > 0) {
		return nil, apierror.Invalid("injectable", "watch the injectable secrets on a stream of their own")
	}
	if len(req.GetFilters()) > s.limits.Refs {
		return nil, apierror.Invalid("filters", "a watch has at most %d filters: use a prefix", s.limits.Refs)
	}
	for _, f := range req.GetFilters() {
		if _, err := name.Vault(f.GetVault()); err != nil {
			return nil, err
		}
		if !f.GetPrefix() {
			if _, err := name.Path(f.GetPath()); err != nil {
				return nil, err
			}
			t := watchSecret(f.GetVault(), f.GetPath())
			if !w.exact[t.Name] {
				w.exact[t.Name] = true
				w.subjects = append(w.subjects, t)
			}
			continue
		}
		if len(f.GetPath()) > name.MaxPath {
			return nil, apierror.Invalid("filters", "a prefix has at most %d bytes", name.MaxPath)
		}
		t := gate.Subject{Action: policy.Watch, Resource: policy.Vault(f.GetVault()), Name: f.GetVault()}
		w.prefixes = append(w.prefixes, watchedPrefix{vault: f.GetVault(), path: f.GetPath()})
		w.subjects = append(w.subjects, t)
	}
	if len(w.subjects) == 0 && !w.pipeline && !w.injectable {
		return nil, apierror.Invalid("filters", "say what to watch: secrets, vaults, or the caller's pipeline")
	}
	return w, nil
}

// watch is one open stream.
type watch struct {
	*watchFilter
	s       *Service
	call    *gate.Call // the call that opened the stream
	result  *gate.Result
	at      fsm.Cursor
	stream  grpc.ServerStreamingServer[hizov1.WatchResponse]
	alarm   alarm
	readSet []fsm.Read // store objects that the last permission check depended on
	wokenAt time.Time  // when a change to an object in readSet last woke the stream

	// The following fields are used only by a watch of the pipeline or of the injectable secrets.
	job     *grant.Injectable // updated by each permission check
	checked access            // as of the last permission check
	sent    access            // as of the last call to sendPosition
	own     string            // the caller's pipeline (VAULT/NAME), as far as the stream has reported
	// policiesAt is used by a pipeline watch. It is the Raft log index up to which policy changes
	// have been reported to the client.
	policiesAt uint64
}

// access is a snapshot of the state that determines which values a job receives. When the snapshot
// changes, the client must resync. It does not track modifications of other vaults, so unrelated
// changes there cause no resync.
type access struct {
	reads    []fsm.Read      // for injectable secrets: the caller's token, pipeline and policies
	shares   []fsm.ShareName // for injectable secrets: see grant.Injectable.Shares
	unshared []string        // for the pipeline: see grant.Injectable.Unshared
	// periods holds grant.Injectable.Period for this node's clock, and for the time of the last log
	// entry. The first changes promptly. But if this node's clock is ahead, the leader may still
	// allow the client's next fetch, so the client must resync again when the second changes.
	periods [2]string
}

func (a *access) equal(b *access) bool {
	return slices.Equal(a.reads, b.reads) && slices.Equal(a.shares, b.shares) &&
		slices.Equal(a.unshared, b.unshared) && a.periods == b.periods
}

// Watch streams events until the caller loses the permission to see them.
//
// Watch reads events from this node's state first, and checks permissions afterwards. The check
// therefore sees every change that preceded those events, including a revocation.
func (s *Service) Watch(req *hizov1.WatchRequest, stream grpc.ServerStreamingServer[hizov1.WatchResponse]) error {
	w, err := s.parseFilters(req)
	if err != nil {
		return err
	}
	if s.isBehind() {
		return apierror.New(hizov1.ReasonBehind)
	}
	ctx := stream.Context()
	open := &gate.Call{AllowFollower: true, Prepare: func(a *gate.Attempt) error { return a.SetSubjects(w.subjects) }}
	var memory, slot *limit.Slot
	defer func() { memory.Release(); slot.Release() }()
	// Body runs after authorization, so only authorized streams are charged to the limits.
	open.Body = func(a *gate.Attempt) (_ fsm.Body, err error) {
		if slot != nil {
			return nil, nil // an earlier attempt has counted it
		}
		memory.Release()
		if memory, err = s.memory.Acquire(ctx, a.Account(), watchSize(req)); err == nil {
			slot, err = s.streams.Acquire(ctx, a.Account(), 1)
		}
		return nil, err
	}
	var own string
	job := new(grant.Injectable)
	if w.pipeline {
		if len(w.subjects) > 0 {
			return apierror.Invalid("pipeline", "watch the pipeline on a stream of its own, without filters")
		}
		open.Self, open.Detail = policy.Watch, "pipeline"
		open.Prepare = func(a *gate.Attempt) error {
			// A user may open this watch only if they may run the pipeline. A workload may always
			// open it.
			err := job.Prepare(a)
			own = a.PipelineName()
			return err
		}
	}
	if w.injectable {
		open.Self, open.Detail, open.Prepare = policy.Watch, "injectable secrets", job.Prepare
	}
	res, err := s.gate.Do(ctx, open)
	if err != nil {
		return err
	}
	k := &watch{watchFilter: w, s: s, stream: stream, call: open, result: res, job: job, own: own}
	// Schedule a first heartbeat, which confirms the client's cursor even if no events occur.
	k.alarm.beatTime = time.Now().Add(watchBeat)
	if err := k.begin(ctx, req.GetCursor()); err != nil {
		return err
	}
	request.NotifyWatchStarted(ctx)
	return k.run(ctx)
}

// begin finds the cursor that the stream starts from.
func (k *watch) begin(ctx context.Context, cursor string) error {
	// A watch of all injectable secrets never resumes from a cursor, because the set of secrets
	// that the caller may inject can have changed in the meantime.
	if cursor == "" || k.injectable {
		k.at, k.policiesAt = k.result.Store.EventsEnd(), k.result.Store.Index(fsm.ObjPolicies)
		return k.sendPosition(ctx, cursor != "")
	}
	at, err := parseCursor(k.result.Cluster.ID, cursor)
	if err != nil {
		return err
	}
	k.at, k.policiesAt = at, at.Index
	if at.History != k.result.Store.EventsEnd().History {
		return nil // the event history was replaced (as by a restore), so run will resync the client
	}
	wait, cancel := context.WithTimeout(ctx, watchCheckInterval)
	defer cancel()
	if k.result.Store.WaitApplied(wait, at.Index) != nil {
		return apierror.New(hizov1.ReasonBehind)
	}
	return nil
}

// run sends events until the stream fails or is closed.
func (k *watch) run(ctx context.Context) error {
	for {
		if err := k.follow(ctx); err != nil {
			return err
		}
	}
}

// follow sends events until the stream fails or is closed. It returns nil if the stream's topics may
// have changed.
func (k *watch) follow(ctx context.Context) error {
	topics, vaults := k.topics()
	sub := k.s.hub.subscribe(topics)
	defer k.s.hub.unsubscribe(sub)
	for {
		count := k.s.hub.count.Load()
		events, next, ok := k.s.hub.readVaults(k.at, vaults)
		if !ok {
			k.at = next
			return k.sendPosition(ctx, true)
		}
		matched, err := k.filterEvents(ctx, events)
		if err != nil {
			return err
		}
		k.at = next
		if k.injectable && !k.checked.equal(&k.sent) {
			return k.sendPosition(ctx, true)
		}
		if len(matched) > 0 || k.alarm.beatDue(time.Now(), count) {
			if err := k.send(&hizov1.WatchResponse{Events: matched}); err != nil {
				return err
			}
		}
		// Policies, vault shares and the time also determine which values the pipeline's runs
		// receive, so tell the client to resync when they change.
		changed := k.result.Store.Index(fsm.ObjPolicies)
		if k.pipeline && (changed > k.policiesAt || !k.checked.equal(&k.sent)) {
			k.policiesAt = max(k.policiesAt, changed)
			if err := k.sendPosition(ctx, true); err != nil {
				return err
			}
		}
		if len(events) > 0 {
			continue
		}
		if err := k.sleep(ctx, sub, count); err != nil {
			return err
		}
	}
}

// sleep waits until there is something to send, or permissions must be rechecked. The `count`
// argument is the value that hub.count had before the watch last read events.
func (k *watch) sleep(ctx context.Context, sub *subscriber, count uint64) error {
	var outdated <-chan struct{}
	if time.Since(k.wokenAt) < watchCheckInterval {
		// The watch was woken recently, so defer the permission check until the next periodic tick.
		// This way, a burst of policy changes does not wake the watch for every change.
		k.alarm.recheck = 0
	} else {
		var stop func()
		outdated, stop = k.result.Store.Outdated(k.readSet...)
		defer stop()
	}
	k.s.hub.sleep(sub, k.at, count, k.alarm)
	select {
	case <-sub.woken:
	case <-outdated:
		k.wokenAt = time.Now()
	case <-ctx.Done():
		return ctx.Err()
	case <-k.s.ctx.Done():
		return apierror.New(hizov1.ReasonShutdown)
	}
	if k.s.isBehind() { // check this before reading the store, which may block on a stalled node
		return apierror.New(hizov1.ReasonBehind)
	}
	k.at = k.s.hub.resume(sub)
	return nil
}

// send blocks until gRPC has accepted the message. It fails if that takes longer than
// Limits.SlowWatch, which means that the client is not reading.
func (k *watch) send(m *hizov1.WatchResponse) error {
	m.Cursor = EncodeCursor(k.result.Cluster.ID, k.at)
	k.alarm.beatTime, k.alarm.beatCount = time.Now().Add(watchBeat), k.s.hub.count.Load()+watchBeatEvents
	sent := make(chan error, 1)
	go func() { sent <- k.stream.Send(m) }() // Send blocks while the client is not reading
	select {
	case err := <-sent:
		return err
	case <-time.After(k.s.limits.SlowWatch):
		return apierror.Newf(hizov1.ReasonOverloaded,
			"the watch was read too slowly and is closed: go on from the last cursor")
	case <-k.stream.Context().Done():
		return k.stream.Context().Err()
	}
}

// sendPosition sends the current versions of the watched secrets. The stream's cursor is set before
// sendPosition reads these versions, so any concurrent change is still sent later as an event.
func (k *watch) sendPosition(ctx context.Context, resync bool) error {
	p := &hizov1.WatchResponse_Position{Resync: resync}
	for _, t := range k.subjects {
		vault, path, _ := strings.Cut(t.Name, "/")
		if k.exact[t.Name] {
			head, _ := k.result.Store.Secret(vault, path)
			p.Secrets = append(p.Secrets, &hizov1.WatchResponse_Position_Secret{
				Vault: vault, Path: path, Version: head.Current,
			})
		}
	}
	// Check permissions only after reading the versions, so that the check sees any revocation that
	// preceded them.
	if _, err := k.filterEvents(ctx, nil); err != nil {
		return err
	}
	k.sent = k.checked
	return k.send(&hizov1.WatchResponse{Position: p})
}

// filterEvents returns the events that match the stream and that its caller may see. It returns an
// error if the caller is no longer allowed to watch.
func (k *watch) filterEvents(ctx context.Context, events []fsm.Event) ([]*hizov1.WatchResponse_Event, error) {
	if k.s.isBehind() || k.s.isLeaderless() {
		return nil, apierror.New(hizov1.ReasonBehind)
	}
	a, err := k.s.gate.Recheck(ctx, k.result, k.call)
	if err != nil {
		return nil, err
	}
	// A watch may begin before its vault exists. It is then audited without the vault's name.
	res, err := k.s.gate.AuditCreated(ctx, k.result, k.call)
	if err != nil {
		return nil, err
	}
	k.result = res
	if err := k.trackAccess(a); err != nil {
		return nil, err
	}
	var matched []*hizov1.WatchResponse_Event
	for i := range events {
		e := &events[i]
		ok, err := k.matchesEvent(a, e)
		if err != nil {
			return nil, err
		}
		if ok {
			matched = append(matched, &hizov1.WatchResponse_Event{
				Kind: eventText[e.Kind], Vault: e.Vault, Path: e.Path, Version: e.Version, TimeUnixMs: e.Time,
			})
		}
	}
	return matched, nil
}

// trackAccess records the result of a permission check, and when the check must be repeated.
func (k *watch) trackAccess(a *gate.Attempt) error {
	switch {
	case k.pipeline:
		k.checked.unshared = k.job.Unshared(a)
	case k.injectable:
		k.checked.reads, _ = a.Validity()
		k.checked.shares = k.job.Shares(a)
	}
	k.readSet, k.alarm.recheck = a.Validity()
	if !k.pipeline && !k.injectable {
		return nil
	}
	for i, at := range []int64{a.Now, a.Store.Time()} {
		period, next, err := k.job.Period(a, at)
		if err != nil {
			return err
		}
		k.checked.periods[i], k.alarm.recheck = period, min(k.alarm.recheck, next)
	}
	return nil
}

// matchesEvent reports whether an event belongs to the stream.
func (k *watch) matchesEvent(a *gate.Attempt, e *fsm.Event) (bool, error) {
	if k.pipeline {
		if e.Kind != fsm.EventPipelineChanged {
			return false, nil
		}
		// Also match events for the caller's previous pipeline, so that the caller learns that it
		// was removed from that pipeline.
		if changed := e.Vault + "/" + e.Path; changed != k.own && changed != a.PipelineName() {
			return false, nil
		}
		k.own = a.PipelineName()
		return true, nil
	}
	secret := e.Kind != fsm.EventPipelineChanged && e.Kind != fsm.EventLeaseRevoked
	if secret && k.injectable {
		return grant.MayInject(a, e.Vault, e.Path)
	}
	if secret && len(k.exact) > 0 && k.exact[e.Vault+"/"+e.Path] {
		return true, nil // filterEvents has already rechecked the permission for exact paths
	}
	for _, p := range k.prefixes {
		if p.vault != e.Vault || !strings.HasPrefix(e.Path, p.path) {
			continue
		}
		if !secret { // the share of a whole vault covers its lease roles, but not its pipelines
			home := a.Caller.Principal.Vault()
			return e.Kind == fsm.EventLeaseRevoked || home == "" || home == e.Vault, nil
		}
		// Check the permission per secret. A caller who may watch a vault can still be denied
		// individual secrets by a policy.
		return a.Allows(watchSecret(e.Vault, e.Path))
	}
	return false, nil
}

var eventText = map[fsm.EventKind]string{
	fsm.EventPut: "put", fsm.EventPromoted: "promoted", fsm.EventRetired: "retired", fsm.EventDeleted: "deleted",
	fsm.EventUndeleted: "undeleted", fsm.EventDestroyed: "destroyed", fsm.EventRotation: "rotation",
	fsm.EventLeaseRevoked: "lease-revoked", fsm.EventPipelineChanged: "pipeline-changed",
}

const tooManyWatches = "too many watches are open on this node"

// maxWatchBytes limits the memory of all watches on a node. A single principal may use at most a
// quarter of it.
const maxWatchBytes = 192 << 20

func newMemorySlots() request.Slots {
	return request.NewSlots(maxWatchBytes, maxWatchBytes/4, tooManyWatches)
}

// watchSize estimates the memory of a watch: its stream, and several copies of each path.
func watchSize(req *hizov1.WatchRequest) int {
	size := 32 << 10
	for _, f := range req.GetFilters() {
		size += 512 + 5*(len(f.GetVault())+len(f.GetPath()))
	}
	return size
}

// OpenWatchesOf returns the number of open watches of one principal on this node.
func (s *Service) OpenWatchesOf(principal string) int {
	return s.streams.UsedBy(limit.Principal(principal))
}
