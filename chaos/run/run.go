package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/chaos/check"
	"github.com/hizo/hizo/chaos/fault"
	"github.com/hizo/hizo/chaos/history"
	"github.com/hizo/hizo/chaos/testbed"
	"github.com/hizo/hizo/chaos/workload"
)

// runSeed creates a cluster and runs the workload while faults are injected and lifted. After the
// last fault, all nodes must recover. Finally it checks the history, the logs and the files.
func runSeed(ctx context.Context, o options, seed uint64) (_ *result, err error) {
	dir, err := filepath.Abs(filepath.Join(o.dir, fmt.Sprintf("seed-%d", seed)))
	if err != nil {
		return nil, err
	}
	if err := errors.Join(os.RemoveAll(dir), os.MkdirAll(dir, 0o700)); err != nil {
		return nil, err
	}
	in := o.topology(seed)
	defer testbed.RemoveNetwork(in.Nodes)
	c, err := testbed.New(in.config(o, dir))
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, c.Close()) }()
	up, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	if err := c.Bootstrap(up); err != nil {
		return nil, fmt.Errorf("set-up: %w", err)
	}
	capture, err := testbed.NewCapture(filepath.Join(dir, "wire"))
	if err != nil {
		return nil, err
	}
	rec, err := history.NewRecorder(filepath.Join(dir, "history.jsonl"))
	if err != nil {
		return nil, err
	}
	w := &workload.Workload{Record: rec, Cluster: c, Keys: 6}
	var missing *testbed.MissingError
	if w.Redis, err = testbed.StartRedis(up, filepath.Join(dir, "redis")); err == nil {
		defer w.Redis.Close()
	} else if !errors.As(err, &missing) {
		return nil, err
	}
	if err := w.Setup(up); err != nil {
		return nil, fmt.Errorf("set-up of the workload: %w", err)
	}
	r := &result{seed: seed, topology: in, checked: counts{}}
	cli, err := c.NewCLI(c.Token())
	if err := errors.Join(err, fault.Prepare(up, c)); err != nil {
		return nil, fmt.Errorf("set-up of the faults: %w", err)
	}
	plan := o.newPlan(seed, in)
	plan.StartJob, plan.Status = w.StartBurstJob, cli.Status
	journal, err := os.Create(filepath.Join(dir, "faults"))
	if err != nil {
		return nil, err
	}
	defer journal.Close()
	plan.Log = func(format string, args ...any) {
		fmt.Fprintf(journal, "%s %8.3f  "+format+"\n",
			append([]any{time.Now().UTC().Format("15:04:05.000"), rec.Now().Seconds()}, args...)...)
	}

	watches, err := w.StartWatches(ctx)
	if err != nil {
		return nil, err
	}

	// Safety phase: calls may fail while faults are injected, but no response may be wrong.
	working, stop := context.WithCancel(ctx)
	done := make(chan struct{})
	go func() {
		defer close(done)
		w.Run(working, seed)
	}()
	breaking, calm := context.WithTimeout(ctx, o.duration)
	err = plan.Run(breaking, c)
	calm()
	if err != nil {
		stop()
		<-done
		return nil, err
	}
	r.set, r.took, r.effects = plan.Set, plan.Took, plan.Effects()
	for _, v := range plan.Violations() {
		r.report("fault: " + v)
	}

	// Liveness phase: once the faults are removed, the cluster must work again.
	begun := time.Now()
	whole, cancel := context.WithTimeout(ctx, 60*time.Second)
	defer cancel()
	r.check("liveness: the nodes could not be repaired after the faults", fault.Repair(whole, c))
	r.check("liveness: a minute after the last fault, some nodes don't work", c.AwaitHealthy(whole))
	r.recovered = time.Since(begun).Seconds()
	plan.Log("recovered")
	r.check("liveness", progress(whole, rec, w.Redis != nil))
	plan.Log("calls of every kind succeed")
	r.check("status after the last repair", plan.CheckRepaired(ctx, c))
	stop()
	<-done
	last, cancel := context.WithTimeout(ctx, 60*time.Second)
	defer cancel()
	w.Reread(last)
	r.report(watches(last)...)
	events, err := rec.Close()
	if err != nil {
		return nil, err
	}
	plan.Log("the clients have ended")
	r.runCheckers(ctx, c, w, events, dir, capture, plan.Log)
	plan.Log("judged")
	if len(r.violations) == 0 && !o.keep {
		return r, errors.Join(c.Close(), os.RemoveAll(dir))
	}
	return r, nil
}

// progress waits until a new call of every kind has succeeded. The calls come from the same clients
// that ran during the faults, so the clients must have recovered too.
func progress(ctx context.Context, rec *history.Recorder, redis bool) error {
	kinds := []string{
		history.Put, history.CAS, history.Reveal, history.Inject, history.Login, history.UseOf, history.Revoke,
		history.Backup, history.Start, history.Unbind, history.Unset, history.Share, history.Unshare,
	}
	if redis {
		kinds = append(kinds, history.Rotate, history.RotatedLogin, history.Lease, history.LeaseLogin, history.LeaseEnd)
	}
	begun := rec.Now()
	ctx, cancel := context.WithTimeout(ctx, time.Minute) // two backups may have to finish
	defer cancel()
	return testbed.Await(ctx, "calls of every kind succeed again", func(context.Context) error {
		left := slices.DeleteFunc(slices.Clone(kinds), func(kind string) bool { return rec.Succeeded(kind, begun) })
		if len(left) > 0 {
			return fmt.Errorf("no call of these kinds has succeeded: %s", strings.Join(left, ", "))
		}
		return nil
	})
}

// newPlan returns a plan with the faults that the options ask for and the testbed supports.
func (o options) newPlan(seed uint64, in topology) *fault.Plan {
	// Even the shorter of the two outage durations exceeds the timeout of a hanging seal call.
	names, outage := o.faults, 12*time.Second
	if in.LongOutage {
		names, outage = "seals-hang,seals-refuse", 130*time.Second
	}
	plan := fault.NewPlan(seed, slices.DeleteFunc(fault.Supported(fault.All(), in.has()), func(f fault.Fault) bool {
		if names == "" {
			return f.Long && o.duration < longRun
		}
		return !slices.Contains(strings.Split(names, ","), f.Name)
	}))
	plan.SealOutage = outage
	return plan
}

// runCheckers runs all checkers.
func (r *result) runCheckers(
	ctx context.Context, c *testbed.Cluster, w *workload.Workload, events []history.Event, dir string,
	capture *testbed.Capture, log func(string, ...any),
) {
	last := uint64(0)
	for _, e := range events {
		last = max(last, e.Audit)
		r.checked["calls"]++
		if e.Outcome == history.Unknown {
			r.checked["calls with an unknown outcome"]++
		}
		if strings.HasPrefix(e.Reason, "OTHER") {
			r.report(fmt.Sprintf("client: call %d (%s) ended with %s", e.ID, e.Kind, e.Reason))
		}
	}
	r.count("calls checked for linearizability")(check.Linearizable(events, 2*time.Minute))
	r.count("rejections after revocation")(check.Revocation(events))
	r.count("rejections after revocation")(check.Shares(events))
	r.count("rejected starts")(check.Starts(events))
	r.report(check.Requests(events)...)
	r.report(check.Denials(events)...)
	r.count("versions read again")(check.Durability(events))
	log("the history is checked")

	r.report(w.CheckRotations(ctx, events)...)
	r.count("leases")(w.CheckLeases(ctx, events))
	log("rotations and leases are checked")

	r.checked["checkpoints"] = len(w.Checkpoints())
	export, err := exportAudit(ctx, c, last)
	if r.check("audit: no export", err); err == nil {
		r.check("audit", os.WriteFile(filepath.Join(dir, "audit.jsonl"), export, 0o600))
		records, violations := check.AuditLog(export, c.Trust, w.Checkpoints(), events)
		r.count("audit records")(int(records), violations)
		r.count("rotations")(check.Rotations(export))
		told, _, violations := check.Watches(export, workload.Vault, events)
		r.count("watch events")(told, violations)
	}
	log("the audit log is checked")

	data := map[string]string{}
	for _, n := range c.Nodes {
		if times := n.Crashes(); times > 0 {
			r.report(fmt.Sprintf("process: %s ended %d times by itself", n.Name, times))
		}
		if m := crashed.Find(n.LogText()); m != nil {
			r.report(fmt.Sprintf("process: %s crashed: %s", n.Name, m))
		}
		r.check("process", n.Stop(syscall.SIGKILL))
		data[n.Name] = n.Data()
	}
	captured, err := capture.Close()
	r.check("canary", err)
	r.checked["MB of traffic"] = int(captured / 1e6)
	r.count("backups")(check.Backups(c.Backups(), c.Trust, events))
	r.count("replicas compared")(check.States(data, filepath.Join(dir, "replicas")))
	log("the replicas are compared")
	r.report(findLeaks(w.Canaries(), c, filepath.Join(dir, "wire"))...)
}

// crashed matches the text that Go prints when a program crashes. A node must never crash, not even
// with a broken disk.
var crashed = regexp.MustCompile(`(?m)^(panic: .*|fatal error: .*|goroutine \d+ \[.*)$`)

// exportAudit exports the audit log at least up to the given sequence number. An export ends at the
// newest signed checkpoint, so exportAudit first creates a backup, which forces a new checkpoint.
func exportAudit(ctx context.Context, c *testbed.Cluster, last uint64) ([]byte, error) {
	var out bytes.Buffer
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	err := testbed.Await(ctx, "the audit log is exported", func(try context.Context) error {
		if _, err := c.Admin.Backups().CreateBackup(try, &hizov1.CreateBackupRequest{}); err != nil {
			return err
		}
		signed, err := c.Admin.Audit().LatestCheckpoint(try, &hizov1.CheckpointRequest{})
		if err != nil {
			return err
		}
		if signed.GetSize() <= last {
			return fmt.Errorf("%d records are signed, record %d is not", signed.GetSize(), last)
		}
		out.Reset()
		ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
		defer cancel()
		_, err = testbed.Export(ctx, c.Admin, 0, &out)
		return err
	})
	return out.Bytes(), err
}

// findLeaks searches disks, logs and captured network traffic for secret values. It also searches
// the traffic for the strings in the `readable` map, which would indicate an unencrypted
// connection.
func findLeaks(values []string, c *testbed.Cluster, wire string) []string {
	var needles []check.Needle
	for i, v := range values {
		needles = append(needles, check.Needle{Name: fmt.Sprintf("value %d", i), Value: []byte(v)})
	}
	scanner, err := check.NewScanner(needles...)
	if err != nil {
		return []string{err.Error()}
	}
	var out []string
	frames, err := os.ReadFile(wire)
	if err != nil || len(frames) == 0 {
		out = append(out, fmt.Sprintf("canary: nothing was captured (%v)", err))
	}
	found := scanner.Bytes("the wire", frames)
	for name, text := range readable {
		if at := bytes.Index(frames, []byte(text)); at >= 0 {
			found = append(found, check.Finding{Needle: name, Encoding: "plain", Where: "the wire", Offset: at})
		}
	}
	for _, f := range found { // show the surrounding bytes, to identify the kind of packet
		out = append(out, fmt.Sprintf("canary: around byte %d of the wire: %q", f.Offset,
			frames[max(0, f.Offset-160):min(len(frames), f.Offset+96)]))
	}
	dirs := []string{c.Backups()}
	for _, n := range c.Nodes {
		dirs = append(dirs, n.Dir)
	}
	for _, dir := range dirs {
		// With simulated disks, "data" is a mount point that shows the files in "disk". Skip it, so
		// that the files are not scanned twice.
		more, files, err := scanner.Tree(dir, func(rel string) bool { return c.Disks && rel == "data" })
		if err != nil || files == 0 {
			out = append(out, fmt.Sprintf("canary: %s: %d files: %v", dir, files, err))
		}
		found = append(found, more...)
	}
	for _, f := range found {
		out = append(out, "canary: "+f.String())
	}
	return out
}

// readable lists strings that would appear in the network traffic if Raft, the API or gossip were
// not encrypted.
var readable = map[string]string{
	"the name of a vault":                  workload.Vault,
	"a field of memberlist's own messages": "SourceNode",
	// Compression hides that field. These are the MessagePack keys around a compressed message.
	"a field of memberlist's compressed messages": "\xa4Algo\x00\xa3Buf",
}
