package main

import "github.com/hizo/hizo/chaos/fault"

// table lists the planted bugs. Each edit finds its location by matching source text. If that text
// changes, the edit no longer applies, and TestEditsFit fails. The -check flag also compiles each bug.
var table = []bug{
	{
		name: "read-before-commit", promise: "2: reads are linearizable, the record names the version that was released",
		edits: []edit{
			{"api/service/secret/service.go", "	data, err := res.Released(1)\n	if err != nil {\n		return nil, err\n	}\n	value, asJSON, err := res.DecryptTyped(data[0])", "	data, err := res.Released(1)\n	if err != nil {\n		return nil, err\n	}\n	if early.Ref.Version != 0 && ref.Version == 0 {\n		data[0] = early\n	}\n	value, asJSON, err := res.DecryptTyped(data[0])"},
			{"api/service/secret/service.go", "Reason: req.GetReason()}\n	call.Body = func(a *gate.Attempt) (fsm.Body, error) {", "Reason: req.GetReason()}\n	call.Body = func(a *gate.Attempt) (fsm.Body, error) {\n			if head, ok := a.Store.Secret(ref.Vault, ref.Path); ok {\n				early, _ = a.Store.VersionData(ref.Vault, ref.Path, head.Current)\n			}\n"},
			{"api/service/secret/service.go", "	ref := fsm.Ref{Vault: req.GetVault(), Path: req.GetPath(), Version: req.GetVersion()}\n", "	ref := fsm.Ref{Vault: req.GetVault(), Path: req.GetPath(), Version: req.GetVersion()}\n	var early fsm.VersionData\n"},
		},
		faults: "kill-leader", seeds: 3, says: `linearizability|audit: call`,
	},
	{
		name: "audit-after-release", promise: "1: nothing leaves unrecorded",
		edits: []edit{{"api/gate/gate.go", "	result, err := g.traced(ctx, func(ctx context.Context) (fsm.Result, error) { return g.propose(ctx, c, a, cmd) })\n", `	if c.Mutation == nil {
		refs, _ := cmd.Body.(*fsm.ReadVersions)
		if refs != nil && len(refs.Refs) == 1 && refs.Refs[0].Version == 0 {
			if head, ok := a.Store.Secret(refs.Refs[0].Vault, refs.Refs[0].Path); ok {
				if data, ok := a.Store.VersionData(head.Vault, head.Path, head.Current); ok {
					go func() { _, _ = g.propose(context.WithoutCancel(ctx), c, a, cmd) }()
					early := fsm.Result{Code: fsm.CodeOK, Value: []fsm.VersionData{data}, Audit: a.Store.AuditSize()}
					return a.newResult(early), nil
				}
			}
		}
	}
	result, err := g.traced(ctx, func(ctx context.Context) (fsm.Result, error) { return g.propose(ctx, c, a, cmd) })
`},
		},
		faults: "kill-leader,isolate-leader", seeds: 3, says: `audit: call`,
	},
	{
		name: "reply-before-commit", promise: "3: an acknowledged write is durable",
		edits: []edit{{"cluster/internal/replica/propose.go", "	go p.await(f, future)\n", `	early := make([]fsm.Result, len(f.batch))
	puts := true
	for i, record := range f.records {
		cmd, err := fsm.DecodeCommand(record)
		body, put := cmd.Body.(*fsm.SecretPut)
		if err != nil || !put {
			puts = false
			break
		}
		early[i] = fsm.Result{Code: fsm.CodeOK, Version: body.Version, Index: 1, Time: at}
	}
	if puts {
		f.finish(early)
	}
	go p.await(f, future)
`}},
		faults: "isolate-leader,kill-leader,pause-leader", seeds: 5, seconds: 20, says: `linearizability|once:`,
	},
	{
		name: "retry-applied-twice", promise: "3: a retry takes effect once",
		edits:  []edit{{"fsm/request.go", "	known := find[request](t, objRequest(cmd.Request, cmd.Principal))\n", "	known := find[request](t, objRequest(cmd.Request, cmd.Principal))\n	known = nil\n"}},
		faults: "isolate-leader,kill-leader,flapping,one-direction", seeds: 5, seconds: 20, says: `linearizability`,
	},
	{
		name: "revocation-checked-at-start", promise: "2: once a revocation has committed, no later-committing read succeeds",
		edits:  []edit{{"fsm/apply.go", "import (\n", "import (\n	\"strings\"\n"}, {"fsm/apply.go", "		o := t.lookup(reads[i].Object)\n		index := uint64(0)\n", "		if strings.HasPrefix(reads[i].Object, \"token/\") {\n			continue\n		}\n		o := t.lookup(reads[i].Object)\n		index := uint64(0)\n"}},
		faults: "loss,pause-leader,gossip-only", seeds: 6, seconds: 20, says: `revocation`,
	},
	{
		name: "cas-decided-at-the-leader", promise: "2: compare-and-set",
		edits:  []edit{{"fsm/secret.go", "	if b.CAS >= 0 && uint64(b.CAS) != uint64(head.Current) {\n", "	if b.CAS >= 0 && uint64(b.CAS) > uint64(head.Current) {\n"}},
		faults: "gossip-only", seeds: 2, says: `linearizability`,
	},
	{
		name: "unknown-called-no", promise: "3: an unknown outcome is called unknown",
		edits: []edit{
			{"api/client/call.go", "	case ambiguous:\n		k.unknown = true\n", "	case ambiguous:\n"},
		},
		faults: "isolate-leader,kill-leader,kill-all,pause-leader", seeds: 6, seconds: 25, says: `linearizability`,
	},
	{
		name: "value-in-the-log", promise: "5: no value in logs",
		edits: []edit{
			{"api/service/secret/service.go", "	\"context\"\n", "	\"context\"\n	\"log/slog\"\n"},
			{"api/service/secret/service.go", "	defer envelope.WipeValue(value)\n", "	defer envelope.WipeValue(value)\n	for f, b := range req.GetFields() {\n		slog.Info(\"put\", \"field\", f, \"value\", string(b))\n	}\n"},
		},
		faults: "gossip-only", seeds: 1, says: `canary`,
	},
	{
		name: "clock-in-apply", promise: "replicas are equal",
		edits:  []edit{{"fsm/secret.go", "		Number: number, Created: t.time,", "		Number: number, Created: time.Now().UnixNano(),"}},
		faults: "kill-one", seeds: 1, says: `state: the nodes differ`,
	},
	{
		name: "leaf-forgotten", promise: "1: every release has its record",
		edits:  []edit{{"fsm/audit.go", "		t.must(t.audit.Append(&r))\n", "		if _, read := cmd.Body.(*ReadVersions); read && t.index%97 == 0 {\n			continue\n		}\n		t.must(t.audit.Append(&r))\n"}},
		faults: "gossip-only", seeds: 1, says: `audit: `,
	},
	{
		name: "backup-proof-with-a-gap", promise: "an acknowledged backup verifies without the cluster",
		edits: []edit{
			{"cluster/internal/checkpoint/backup.go", "	changes := store.SignerChanges(first)\n", "	changes := store.SignerChanges(first)[:1]\n"},
			{"cluster/backup/scheduler/scheduler.go", "	if s.cfg.Check == nil {\n", "	if true {\n"},
		},
		faults: "gossip-only", seeds: 1, says: `backup: .* does not verify`,
	},
	{
		name: "watch-goes-on-from-now", promise: "a watch that is opened again misses nothing",
		edits:  []edit{{"api/service/watch/service.go", "	k.at, k.policiesAt = at, at.Index\n	if at.History", "	k.policiesAt = at.Index\n	k.at = k.result.Store.EventsEnd()\n	if at.History"}},
		faults: "kill-one,kill-all,stop-one,restart-storm", seeds: 3, says: `watch: `,
	},
	{
		name: "lease-forgotten", promise: "a lease's user is gone when its time is over",
		edits:  []edit{{"cluster/lease/revoke.go", "	err := drop(ctx, userOf(g.role, l, g.admin))\n", "	var err error\n	if l.Issued%3 != 0 {\n		err = drop(ctx, userOf(g.role, l, g.admin))\n	}\n"}},
		faults: "gossip-only", seeds: 1, says: `lease: `,
	},
	{
		name: "read-by-leader-lease", promise: "2: no read rests on having been the leader",
		edits: []edit{{"api/gate/gate.go", "	result, err := g.traced(ctx, func(ctx context.Context) (fsm.Result, error) { return g.propose(ctx, c, a, cmd) })\n", `	if c.Mutation == nil && g.node.IsLeader() {
		refs, _ := cmd.Body.(*fsm.ReadVersions)
		if refs != nil && len(refs.Refs) == 1 && refs.Refs[0].Version == 0 {
			if head, ok := a.Store.Secret(refs.Refs[0].Vault, refs.Refs[0].Path); ok {
				if data, ok := a.Store.VersionData(head.Vault, head.Path, head.Current); ok {
					early := fsm.Result{Code: fsm.CodeOK, Value: []fsm.VersionData{data}, Audit: a.Store.AuditSize()}
					return a.newResult(early), nil
				}
			}
		}
	}
	result, err := g.traced(ctx, func(ctx context.Context) (fsm.Result, error) { return g.propose(ctx, c, a, cmd) })
`},
		},
		faults: "isolate-leader,pause-leader", seeds: 3, says: `linearizability|audit: call`,
	},
	{
		name: "streams-in-the-clear", promise: "nothing but ciphertext crosses the wire",
		edits: []edit{{"transport/stream.go", "func (s *Stream) Close() error {\n", `// Once the peer has proven itself, both ends go on without TLS.
func (s *Stream) Read(b []byte) (int, error)  { return s.NetConn().Read(b) }
func (s *Stream) Write(b []byte) (int, error) { return s.NetConn().Write(b) }

func (s *Stream) Close() error {
`}},
		faults: "kill-one", seeds: 1, says: `canary: the wire: the name of a vault`,
	},
	{
		name: "gossip-in-the-clear", promise: "nothing but ciphertext crosses the wire",
		edits:  []edit{{"transport/gossip.go", "	mc.Keyring = g.ring\n	mc.SecretKey = g.cfg.Keys[0]\n", ""}},
		faults: "kill-one", seeds: 1, says: `canary: the wire: a field of memberlist's`,
	},
	{
		name: "reads-share-a-record", promise: "1: every release has its record",
		edits: []edit{
			{"fsm/apply.go", "		out.Audit = t.audit.Size()\n", `		out.Audit = t.audit.Size()
		if _, read := t.cmd.Body.(*ReadVersions); read && len(t.cmd.Audits) == 1 && out.Code == CodeOK {
			this := fmt.Sprint(t.index, t.cmd.Principal, t.cmd.Audits[0].Resource, out.versions)
			if before := t.s.lastRead; before == this {
				out.Audit--
				return out.Result
			}
			t.s.lastRead = this
		}
`},
			{"fsm/store.go", "type Store struct {\n", "type Store struct {\n	lastRead string\n"},
		},
		faults: "gossip-only", seeds: 1, says: `audit: calls .* both released by`,
	},
	{
		name: "versions-forgotten-early", promise: "3: an acknowledged write is durable",
		edits:  []edit{{"fsm/secret.go", "	if head.Next-head.Oldest > MaxVersions {\n", "	if head.Next-head.Oldest > MaxVersions/10 {\n"}},
		faults: "gossip-only", seeds: 1, says: `lost: version`,
	},
	{
		name: "watch-deaf-to-one-secret", promise: "a watch tells everything that it is about",
		edits:  []edit{{"api/service/watch/service.go", "		if p.vault != e.Vault || !strings.HasPrefix(e.Path, p.path) {\n", "		if p.vault != e.Vault || !strings.HasPrefix(e.Path, p.path) || strings.HasSuffix(e.Path, \"3\") {\n"}},
		faults: "gossip-only", seeds: 1, says: `watch: .* left out`,
	},
	{
		name: "retired-before-promoted", promise: "6: the old value stays valid until the new one is there",
		edits: []edit{{"cluster/rotate/step.go", "		return t.callAndAdvance(ctx, r, fsm.RotationVerified, target.Target.Verify)\n", `		return t.callAndAdvance(ctx, r, fsm.RotationVerified, func(to target.Target, ctx context.Context, a target.Attempt) error {
			if err := to.Verify(ctx, a); err != nil {
				return err
			}
			return to.Retire(ctx, a)
		})
`}},
		faults: "gossip-only", seeds: 3, says: `rotation: version .* was current, and did not log in`,
	},
	{
		name: "overtaken-called-denied", promise: "2: a decision that was overtaken is made again",
		edits:  []edit{{"api/gate/gate.go", "		if !errors.Is(err, ErrSuperseded) {\n			return res, nameObject", "		if errors.Is(err, ErrSuperseded) && a.Subjects[0].Action == \"reveal\" {\n			return nil, apierror.New(hizov1.ReasonPermissionDenied)\n		}\n		if !errors.Is(err, ErrSuperseded) {\n			return res, nameObject"}},
		faults: "gossip-only", seeds: 3, says: `rejected: .* PERMISSION_DENIED`,
	},
	{
		name: "share-in-cached-decision", promise: "2, 11: no job uses a share after its removal",
		edits:  []edit{{"api/gate/decide.go", "foreign: q.Foreign,", ""}},
		faults: "gossip-only", seeds: 1, says: `share: call \d+`,
	},
	{
		name: "start-with-deleted-binding", promise: "2: no job starts after the deletion of its binding",
		edits: []edit{
			startIgnores("claimbinding"),
			{"fsm/start.go", "	login := b.Login.authenticate(t)\n", `	unbound := b.Login
	unbound.Token.Issuer, unbound.Token.Binding = "", ""
	login := unbound.authenticate(t)
`},
		},
		faults: "gossip-only", seeds: 2, says: `start: .* the deletion of its binding`,
	},
	{
		name: "start-with-old-pipeline", promise: "2, 7: a job gets only what its pipeline grants when the start commits",
		edits:  []edit{startIgnores("pipeline/")},
		faults: "gossip-only", seeds: 2, says: `start: .* the removal of the variable`,
	},
	{
		name: "start-with-used-secret-id", promise: "3: a one-time credential serves one client",
		edits: []edit{
			{"api/gate/start.go", "l.spentCode(ctx, a); code != fsm.CodeOK {", "l.spentCode(ctx, a); code != fsm.CodeOK && code != fsm.CodeUsed {"},
			{"fsm/start.go", "	login := b.Login.authenticate(t)\n", `	replay := b.Login
	if len(replay.SecretID) > 0 {
		if have := find[SecretID](t, ObjSecretID(replay.SecretID)); have != nil && have.Used {
			replay.SecretID = nil
		}
	}
	login := replay.authenticate(t)
`},
		},
		faults: "gossip-only", seeds: 1, says: `start: the one-time credential`,
	},
	{
		name: "log-not-kept", promise: "a node that was away comes back after one installation",
		edits: []edit{{"cluster/internal/replica/catchup.go", "to > at || c.Disk", "at > 0 || c.Disk"}},
		test:  []string{"./cluster", "-run", "TestOneInstallationIsEnough_Slow"}, says: `2 installations`,
	},
	{
		name: "position-outside-the-batch", promise: "3: state and position agree after a crash",
		edits:  []edit{{"fsm/tx.go", "	t.must(batchOf(t).Set([]byte(localPosition), position.encode(), nil))\n", "	t.must(db.Pebble(s.db).Set([]byte(localPosition), position.encode(), pebble.NoSync))\n	if t.index%3 == 0 {\n		t.must(db.Pebble(s.db).Flush())\n	}\n"}},
		faults: "kill-all,restart-storm,kill-one", seeds: 3, says: `state: `,
	},
	{
		name: "snapshot-never-restored", promise: "3: a received snapshot that was not restored yet leaves no hole",
		edits: []edit{{"fsm/restore.go", "		if at.Index < newest.Index || !fits {\n", "		if false && (at.Index < newest.Index || !fits) {\n"}},
		test:  []string{"./fsm", "-run", "TestRecoverRule"}, says: `(?i)recover|snapshot|index`,
	},
	{
		name: "leader-task-not-fenced", promise: "6: a paused leader's tasks are fenced by their term",
		edits: []edit{{"fsm/apply.go", "	if cmd.Term != 0 && cmd.Term != t.term {\n", "	if false && cmd.Term != 0 && cmd.Term != t.term {\n"}},
		test:  []string{"./fsm", "-run", "Fence|Term"}, says: `(?i)fence|term`,
	},
	{
		// The inserted sleep widens a race in the raft library's replication.go. It runs after the
		// leader reads its last log index, and before the leader reads its commit index.
		name: "uncommitted-tail-applied", promise: "replicas are equal",
		edits: []edit{
			{"cluster/internal/replica/appendguard.go", "	if req.LeaderCommitIndex <= last {\n", "	if true || req.LeaderCommitIndex <= last {\n"},
			{"cluster/internal/replica/appendguard.go", "type AppendGuard struct {\n", `// EncodePeer holds a leader now and then.
func (g *AppendGuard) EncodePeer(id raft.ServerID, address raft.ServerAddress) []byte {
	if rand.IntN(4) == 0 {
		time.Sleep(30 * time.Millisecond)
	}
	return g.RaftTransport.EncodePeer(id, address)
}

type AppendGuard struct {
`},
			{"cluster/internal/replica/appendguard.go", "import (\n", "import (\n	\"math/rand/v2\"\n	\"time\"\n"},
		},
		test: []string{"./cluster", "-run", "TestSim$", "-sim.seeds=200"}, says: `differ`,
	},
	{
		name: "unknown-called-no-by-proposer", promise: "3: an unknown outcome is called unknown",
		edits: []edit{{"cluster/internal/replica/errors.go", "	case errors.Is(err, raft.ErrNotLeader),\n", "	case errors.Is(err, raft.ErrNotLeader), errors.Is(err, raft.ErrLeadershipLost),\n"}},
		test:  []string{"./cluster", "-run", "TestSim$", "-sim.seeds=3000"}, says: `linearizability`,
	},
	{
		name: "retry-applied-twice-in-virtual-time", promise: "3: a retry takes effect once",
		edits: []edit{{"fsm/request.go", "	known := find[request](t, objRequest(cmd.Request, cmd.Principal))\n", "	known := find[request](t, objRequest(cmd.Request, cmd.Principal))\n	known = nil\n"}},
		test:  []string{"./cluster", "-run", "TestSim$", "-sim.seeds=3000"}, says: `linearizability`,
	},
	{
		name: "token-not-looked-at-in-apply", promise: "2: once a revocation has committed, no later-committing read succeeds",
		edits: []edit{{"fsm/apply.go", "import (\n", "import (\n	\"strings\"\n"}, {"fsm/apply.go", "		o := t.lookup(reads[i].Object)\n		index := uint64(0)\n", "		if strings.HasPrefix(reads[i].Object, \"token/\") {\n			continue\n		}\n		o := t.lookup(reads[i].Object)\n		index := uint64(0)\n"}},
		test:  []string{"./cluster", "-run", "TestSim$", "-sim.seeds=150"}, says: `revocation`,
	},
	{
		name: "follower-acks-early", promise: "3: an acknowledged write is durable",
		edits: []edit{{"cluster/internal/replica/parallellog.go", "len(entries) == 0 || !l.isLeader()", "len(entries) == 0 || l.raft.Load() == nil"}},
		test:  []string{"./cluster", "-run", "TestSim$", "-sim.seeds=20"}, says: `durability`,
	},
	{
		name: "only-voter-commits-early", promise: "3: an acknowledged write is durable",
		edits: []edit{{"cluster/internal/replica/parallellog.go", "voters >= 2", "voters >= 1"}},
		test:  []string{"./cluster", "-run", "TestSimLeadersDisk"}, says: `durability`,
	},
	{
		name: "configuration-commits-early", promise: "3: an acknowledged write is durable",
		edits: []edit{{"cluster/internal/replica/parallellog.go", "return e.Type != raft.LogCommand", "return false"}},
		test:  []string{"./cluster", "-run", "TestSimLeadersDisk"}, says: `durability`,
	},
	{
		name: "ack-before-own-disk", promise: "3: an acknowledged write is durable",
		edits: []edit{{"cluster/internal/replica/parallellog.go", "return t.log.waitForWrite(args.Entries[len(args.Entries)-1].Index)", "return nil"}},
		test:  []string{"./cluster", "-run", "TestSim$", "-sim.seeds=20"}, says: `durability`,
	},
	{
		name: "deposed-reads-unwritten", promise: "3: an acknowledged write is durable",
		edits: []edit{{"cluster/internal/replica/parallellog.go", "w != nil && l.isLeader()", "w != nil"}},
		test:  []string{"./cluster", "-run", "TestSimLeadersDisk"}, says: `durability`,
	},
	{
		name: "room-not-checked", promise: "3: an acknowledged write is durable",
		edits: []edit{{"cluster/internal/replica/parallellog.go", "l.Prepare(entries)", "true, error(nil)"}},
		test:  []string{"./cluster", "-run", "TestSimLeadersDisk"}, says: `durability`,
	},
	{
		name: "lost-write-ignored", promise: "3: an acknowledged write is durable",
		edits: []edit{{"cluster/internal/replica/parallellog.go", "w.err = l.StorePrepared(entries);", "_ = l.StorePrepared(entries);"}},
		test:  []string{"./cluster", "-run", "TestSimLeadersDisk"}, says: `durability`,
	},
	{
		name: "appends-pipelined", promise: "3: an acknowledged write is durable",
		edits: []edit{{"cluster/internal/replica/appendguard.go", "(raft.ServerID, raft.ServerAddress) (raft.AppendPipeline, error) {\n\treturn nil, raft.ErrPipelineReplicationNotSupported", "(id raft.ServerID, to raft.ServerAddress) (raft.AppendPipeline, error) {\n\treturn g.RaftTransport.AppendEntriesPipeline(id, to)"}},
		test:  []string{"./cluster", "-run", "TestSim$", "-sim.seeds=20"}, says: `durability`,
	},
	{
		name: "snapshot-overtakes-append", promise: "3: an acknowledged write is durable",
		edits: []edit{{"cluster/internal/replica/parallellog.go", "s.log.Flush()", "s.log.waitForWrite(0)"}},
		test:  []string{"./cluster", "-run", "TestSimLeadersDisk"}, says: `durability`,
	},
	{
		name: "journal-overwritten-early", promise: "3: an acknowledged write is durable",
		edits: []edit{{"cluster/logstore/journal.go", "j.awaitMove(); j.behind {", "j.awaitMove(); false {"}},
		test:  []string{"./cluster/logstore", "-run", "TestFailedMove"}, says: `the log is|full journal|not found`,
	},
	{
		name: "journal-anchor-first", promise: "3: an acknowledged write is durable",
		edits: []edit{{"cluster/logstore/journal.go", "\tif len(entries) > 0 {\n", "\tif _ = j.backend.Set(keyAnchor, head.encode()); len(entries) > 0 {\n"}},
		test:  []string{"./cluster/logstore", "-run", "TestPowerCut"}, says: `the log is|full journal|not found`,
	},
	{
		name: "journal-keeps-failed-append", promise: "3: an acknowledged write is durable",
		edits: []edit{{"cluster/logstore/journal.go", "undo := j.skipRecord()", "undo := j.flush()"}},
		test:  []string{"./cluster/logstore", "-run", "TestFailedJournalWrite"}, says: `the log is|full journal|not found`,
	},
	{
		name: "slow-attempt-restarted", promise: "a retry never discards work in progress",
		edits:  []edit{{"api/client/call.go", "context.WithDeadline(caller, end)", "context.WithTimeout(caller, min(time.Until(end), time.Second))"}},
		faults: "slow-cpu", seeds: 2, says: `slow-cpu: a slow command failed`,
	},
	{
		name: "slow-request-cut-off", promise: "the largest put succeeds over a slow link",
		edits:  []edit{{"api/server/progress.go", "a.authenticated && a.timer.Stop()", "false"}},
		faults: "slow-link", says: `slow-link: a slow command failed`,
	},
	{
		name: "clock-check-needs-the-seal", promise: "an unsealed cluster serves without its seals",
		edits:  []edit{{"cluster/internal/clock/clock.go", "	if len(state) > 0 {\n		return mon.ReadSigned(", "	if true {\n		return mon.ReadSigned("}},
		faults: "seals-kill-leader", needs: fault.Probes, says: `seals-kill-leader: no service`,
	},
	{
		name: "log-waits-for-its-reader", promise: "no host event stops a node",
		edits:  []edit{{"cmd/hizod/output.go", "c.NewLogger(daemon.Log, level)", "c.NewLogger(os.Stderr, level)"}},
		faults: "log-blocked", says: `log-blocked: no service`,
	},
	{
		name: "hangup-not-caught", promise: "no host event stops a node",
		edits:  []edit{{"cmd/internal/daemon/signal.go", "	signal.Notify(hangups, unix.SIGHUP)\n", ""}},
		faults: "signals", says: `signals: a signal ended`,
	},
	{
		name: "destroy-needs-space", promise: "an administrator can free full disks",
		edits:  []edit{{"fsm/reserve.go", "*SecretDestroy, ", ""}},
		faults: "all-disks-full", needs: fault.Disks, says: `all-disks-full: an administrator cannot free space`,
	},
	{
		name: "status-misses-a-dead-node", promise: "status names what is wrong",
		edits:  []edit{{"api/internal/attention/attention.go", "	case m.UnreachableFor > 0:\n", "	case false:\n"}},
		faults: "kill-one", says: `kill-one: status does not name`,
	},
}

// startIgnores returns an edit that makes a job start miss concurrent changes to objects with the
// given prefix. The edit also adds a delay between the permission check and the commit, so that
// such changes happen often.
func startIgnores(prefix string) edit {
	return edit{"api/gate/gate.go", "	cmd.Reads = a.readSet()\n", `	cmd.Reads = a.readSet()
	if a.start != nil {
		cmd.Reads = slices.DeleteFunc(slices.Clone(cmd.Reads), func(r fsm.Read) bool {
			return strings.HasPrefix(r.Object, "` + prefix + `")
		})
		time.Sleep(30 * time.Millisecond)
	}
`}
}
