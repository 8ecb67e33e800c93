package overlay

// hit returns the source text of the probe.Hit call for a failpoint.
func hit(point string) string { return "probe.Hit(\"" + point + "\")" }

// imports returns the edit that imports package probe into a file.
func imports(file string) Edit {
	return Edit{File: file, Old: "import (\n", New: "import (\n\t\"github.com/hizo/hizo/chaos/probe\"\n"}
}

// Probes lists the source edits that add the hooks of package probe to hizod: failpoints, an
// adjustable clock, and a seal that can fail. The edits also lower some limits, so that member
// removal and snapshot installation can happen within a short run.
var Probes = []Edit{
	imports("cluster/logstore/store.go"),
	{
		File: "cluster/logstore/store.go",
		Old:  "		err := s.cache.StoreLogs(seal(entries))\n",
		New:  "		" + hit("log/before-store") + "\n		err := s.cache.StoreLogs(seal(entries))\n		" + hit("log/stored") + "\n",
	},

	imports("fsm/tx.go"),
	{
		File: "fsm/tx.go",
		Old:  "	s.mu.Lock()\n	t.must(db.Pebble(s.db).Apply(batchOf(t), pebble.NoSync))\n",
		New:  "	" + hit("apply/before-batch") + "\n	s.mu.Lock()\n	t.must(db.Pebble(s.db).Apply(batchOf(t), pebble.NoSync))\n	" + hit("apply/after-batch") + "\n",
	},

	imports("cluster/internal/replica/propose.go"),
	{
		File: "cluster/internal/replica/propose.go",
		Old:  "	future := p.raft.ApplyLog(raft.Log{Data: data}, 0)\n	go p.await(f, future)\n",
		New:  "	" + hit("propose/before-raft") + "\n	future := p.raft.ApplyLog(raft.Log{Data: data}, 0)\n	go p.await(f, future)\n",
	},
	{
		File: "cluster/internal/replica/propose.go",
		Old:  "	err := future.Error()\n	p.releaseSlot(f)\n",
		New:  "	err := future.Error()\n	" + hit("propose/committed") + "\n	p.releaseSlot(f)\n",
	},

	imports("fsm/snapshot.go"),
	{
		File: "fsm/snapshot.go",
		Old:  "	if err := db.Pebble(d).Checkpoint(sink.CheckpointDir()); err != nil {\n		return fmt.Errorf(\"snapshot %s: %w\", sink.ID(), err)\n	}\n",
		New:  "	" + hit("snapshot/before-checkpoint") + "\n	if err := db.Pebble(d).Checkpoint(sink.CheckpointDir()); err != nil {\n		return fmt.Errorf(\"snapshot %s: %w\", sink.ID(), err)\n	}\n	" + hit("snapshot/checkpointed") + "\n",
	},
	imports("fsm/snapshot/store.go"),
	{
		File: "fsm/snapshot/store.go",
		Old:  "	if err := s.fs.Rename(k.tmp, s.fs.PathJoin(s.dir, k.snap.ID)); err != nil {\n		return err\n	}\n",
		New:  "	" + hit("snapshot/before-rename") + "\n	if err := s.fs.Rename(k.tmp, s.fs.PathJoin(s.dir, k.snap.ID)); err != nil {\n		return err\n	}\n	" + hit("snapshot/renamed") + "\n",
	},
	{
		File: "fsm/snapshot/store.go",
		Old:  "	s.mu.Lock()\n	defer s.mu.Unlock()\n	s.reap(s.keep)\n	return nil\n",
		New:  "	" + hit("snapshot/published") + "\n	s.mu.Lock()\n	defer s.mu.Unlock()\n	s.reap(s.keep)\n	return nil\n",
	},

	imports("fsm/restore.go"),
	{
		File: "fsm/restore.go",
		Old:  "	if err := s.dir.SetCurrent(name); err != nil {\n",
		New:  "	" + hit("restore/before-current") + "\n	if err := s.dir.SetCurrent(name); err != nil {\n",
	},
	{
		File: "fsm/restore.go",
		Old:  "	d, err := s.dir.Open(name)\n	if err != nil {\n		s.fatal(err)\n	}\n",
		New:  "	" + hit("restore/current-moved") + "\n	d, err := s.dir.Open(name)\n	if err != nil {\n		s.fatal(err)\n	}\n",
	},
	{
		File: "fsm/restore.go",
		Old:  "	old.Retire()\n",
		New:  "	" + hit("restore/adopted") + "\n	old.Retire()\n",
	},

	imports("cluster/internal/keys/sharefile.go"),
	{
		File: "cluster/internal/keys/sharefile.go",
		Old:  "	if err := durable.WriteFile(f.file(number), append(data, wrapped...)); err != nil {\n		return shares.Share{}, err\n	}\n",
		New:  "	" + hit("share/before-write") + "\n	if err := durable.WriteFile(f.file(number), append(data, wrapped...)); err != nil {\n		return shares.Share{}, err\n	}\n	" + hit("share/written") + "\n",
	},
	{
		File: "cluster/internal/keys/sharefile.go",
		Old:  "	if err := os.Remove(f.file(number)); err != nil && !errors.Is(err, fs.ErrNotExist) {\n		return fmt.Errorf(\"remove the share file",
		New:  "	" + hit("share/key-destroyed") + "\n	if err := os.Remove(f.file(number)); err != nil && !errors.Is(err, fs.ErrNotExist) {\n		return fmt.Errorf(\"remove the share file",
	},

	imports("cluster/internal/keys/reshare.go"),
	{
		File: "cluster/internal/keys/reshare.go",
		Old:  "	number := result.Index\n	provers, why := d.distributeShares(ctx, cl, number, deal, ids, list)\n",
		New:  "	number := result.Index\n	" + hit("deal/proposed") + "\n	provers, why := d.distributeShares(ctx, cl, number, deal, ids, list)\n	" + hit("deal/proven") + "\n",
	},
	{
		File: "cluster/internal/keys/reshare.go",
		Old:  "	d.log.Info(\"distributed node shares\",",
		New:  "	" + hit("deal/committed") + "\n	d.log.Info(\"distributed node shares\",",
	},

	imports("cluster/internal/keys/rotate_root.go"),
	{
		File: "cluster/internal/keys/rotate_root.go",
		Old:  "	_, err = d.term.ProposeOn(ctx, reads, &body,",
		New:  "	" + hit("root/before-commit") + "\n	_, err = d.term.ProposeOn(ctx, reads, &body,",
	},
	{
		File: "cluster/internal/keys/rotate_root.go",
		Old:  "	now, _ := d.store.Cluster()\n	d.adoptRootKey(now)\n",
		New:  "	" + hit("root/committed") + "\n	now, _ := d.store.Cluster()\n	d.adoptRootKey(now)\n",
	},

	imports("cluster/rotate/engine.go"),
	{
		File: "cluster/rotate/engine.go",
		Old:  "hook: func(string) {},",
		New:  "hook: func(at string) { probe.Hit(\"rotation/\" + at) },",
	},

	// Replace the clock that hizod passes to the node and the API.
	imports("cmd/hizod/internal/config/config.go"),
	{File: "cmd/hizod/internal/config/config.go", Old: "	c.Clock = time.Now\n", New: "	c.Clock = probe.Now\n"},

	imports("cmd/hizod/server.go"),
	{File: "cmd/hizod/server.go", Old: "	fp, err := fingerprint(s)\n", New: "	s = probe.WrapSeal(s)\n	fp, err := fingerprint(s)\n"},

	// Allow unreachable members to be removed within the length of a run.
	{File: "api/service/cluster/members.go", Old: "minCleanUp = 30 * time.Second", New: "minCleanUp = time.Second"},

	// Truncate most of the Raft log after each snapshot.
	{File: "cluster/internal/replica/raft.go", Old: "	trailingBytes = 32 << 20\n", New: "	trailingBytes = 256 << 10\n"},
	{File: "cluster/internal/replica/raft.go", Old: "	maxTrailing   = 10240\n", New: "	maxTrailing   = 8\n"},
}
