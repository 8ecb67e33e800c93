package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/hizo/hizo/cluster/recovery"
	"github.com/hizo/hizo/cmd/hizod/internal/config"
	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/transport"
)

// probeTimeout is the timeout for connecting to a node that the operator has declared lost. After
// that time, the node counts as unreachable.
const probeTimeout = 2 * time.Second

type recoverCmd struct {
	Config  string   `required:"" type:"path" help:"Configuration file (YAML) of a remaining node, which must not be running."`
	Report  []string `sep:"none" placeholder:"TEXT|FILE" help:"Report that this command printed on another remaining node, as text or a file. Repeat for each node."`
	Abandon []string `placeholder:"NODE" help:"Name of a permanently lost node to remove. Repeat for each node. Never start such a node with its old disk again."`
	By      string   `placeholder:"NAME" help:"Your name, to record in the audit log."`
	Reason  string   `placeholder:"TEXT" help:"Reason to record in the audit log."`
	Confirm string   `placeholder:"CODE" help:"Execute the recovery plan. Pass the confirmation code that was printed with the plan."`
}

// Run prints the node's state or a recovery plan. It makes changes only with --confirm.
func (c *recoverCmd) Run(out output) error {
	cfg, err := config.Load(c.Config)
	if err != nil {
		return err
	}
	ctx, stop := recoveryContext()
	defer stop()
	return c.recover(ctx, cfg, out.logger(cfg.Log), out)
}

func (c *recoverCmd) recover(ctx context.Context, cfg *config.Config, log *slog.Logger, out output) (err error) {
	if err := lockMemory(cfg); err != nil {
		return err
	}
	s, err := openNodeSeal(cfg, log)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, s.Close()) }()
	o, err := recovery.OpenOffline(ctx, cfg.Node, cfg.DataDir, s, log)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, o.Close()) }()
	if plan := o.Unfinished(); plan != nil {
		return c.finish(ctx, o, plan, *o.State.Begun, out)
	}
	if len(c.Abandon) == 0 && len(c.Report) == 0 {
		return c.printState(o, out)
	}
	plan, err := c.plan(o)
	if err != nil {
		return err
	}
	if err := checkUnreachable(ctx, plan); err != nil {
		return err
	}
	if c.Confirm != plan.Code {
		printPlan(out.notes(), o.State, plan)
		if c.Confirm != "" {
			return fmt.Errorf(
				"--confirm %s belongs to another plan: nothing was changed; use the code of the plan above", c.Confirm)
		}
		return out.printJSON(planFields("planned", plan))
	}
	if err := o.Apply(ctx, plan, time.Now()); err != nil {
		return err
	}
	fmt.Fprintf(out.notes(), "%s is the only voter of %s now, with its log up to entry %d.\n", o.State.Node,
		o.State.ClusterName, o.State.LastIndex)
	printNextSteps(out.notes(), c.Abandon)
	return out.printJSON(planFields("recovered", plan))
}

// finisher completes an interrupted recovery. *recovery.Offline implements it.
type finisher interface {
	Finish(ctx context.Context, code string) error
}

// finish completes an interrupted recovery. The recovery may have started days ago, so finish
// checks again that the nodes declared lost are unreachable.
func (c *recoverCmd) finish(
	ctx context.Context, o finisher, plan *recovery.Plan, begun fsm.Recovered, out output,
) error {
	if err := checkUnreachable(ctx, plan); err != nil {
		return fmt.Errorf("a recovery was begun here and is not finished: %w. If those nodes are a cluster again without this node, "+
			"wipe this node and let it join as a new one", err)
	}
	switch c.Confirm {
	case plan.Code:
	case "":
		fmt.Fprintf(out.notes(),
			"A recovery of this node was begun %s by %s (%s) and is not finished; until it is, hizod does not start.\n",
			time.UnixMilli(begun.At).UTC().Format(time.RFC3339), begun.By, begun.Reason)
		for _, m := range plan.Lost {
			fmt.Fprintf(out.notes(), "  abandoned    %-10s %s\n", m.ID, m.PeerAddr)
		}
		fmt.Fprintln(out.notes(),
			"If one of them has come back since, stop it permanently. If they are a cluster again without this node, wipe this one instead and let it")
		fmt.Fprintf(out.notes(), "join as a new one. To finish the recovery: hizod recover --config FILE --confirm %s\n",
			plan.Code)
		return out.printJSON(planFields("unfinished", plan))
	default:
		return fmt.Errorf("--confirm %s belongs to another plan than the one that was begun: nothing was changed",
			c.Confirm)
	}
	if err := o.Finish(ctx, c.Confirm); err != nil {
		return err
	}
	fmt.Fprintln(out.notes(), "The recovery that was begun here is finished.")
	printNextSteps(out.notes(), begun.Abandoned)
	return out.printJSON(planFields("recovered", plan))
}

// printState prints the state of the node. It also prints a report, which the operator passes to
// `hizod recover` on another node.
func (c *recoverCmd) printState(o *recovery.Offline, out output) error {
	report, err := o.Report(time.Now())
	if err != nil {
		return err
	}
	f := o.State
	if out.json {
		return out.printJSON(fields{
			"node": f.Node, "cluster_name": f.ClusterName, "cluster_id": fmt.Sprintf("%x", f.Cluster),
			"last_index": f.LastIndex, "last_term": f.LastTerm, "voters": f.Voters, "members": memberFields(f.Members),
			"report": report,
		})
	}
	fmt.Fprintf(out.stdout, "node      %s of %s (%x)\n", f.Node, f.ClusterName, f.Cluster)
	fmt.Fprintf(out.stdout, "log       ends at entry %d of term %d\n", f.LastIndex, f.LastTerm)
	fmt.Fprintf(out.stdout, "voters    %s; quorum needs %d of them\n", strings.Join(f.Voters, " "), len(f.Voters)/2+1)
	for _, m := range f.Members {
		fmt.Fprintf(out.stdout, "member    %-10s %s\n", m.ID, m.PeerAddr)
	}
	fmt.Fprintf(out.stdout, "report    %s\n\n", report)
	fmt.Fprintln(out.stdout,
		"Nothing was changed. Do this on every node that is left, and recover on the one whose log ends at the highest term,")
	fmt.Fprintln(out.stdout, "then the highest entry, with the reports of the others:")
	fmt.Fprintln(out.stdout, "  hizod recover --config FILE --report REPORT... --abandon NODE... --by NAME --reason TEXT")
	return nil
}

func (c *recoverCmd) plan(o *recovery.Offline) (*recovery.Plan, error) {
	req := recovery.Request{Abandon: c.Abandon, By: c.By, Reason: c.Reason, Now: time.Now()}
	for _, text := range c.Report {
		if !strings.HasPrefix(text, "hizorecover") {
			data, err := readReport(text)
			if err != nil {
				return nil, fmt.Errorf("--report: %w", err)
			}
			text = data
		}
		req.Reports = append(req.Reports, text)
	}
	return o.Plan(req)
}

// readReport extracts a node's report from a file. The file may hold the complete output of `hizod
// recover`, as text or JSON.
func readReport(path string) (string, error) {
	f, err := os.Open(path)
	if err != nil {
		return "", err
	}
	defer f.Close()
	data, err := io.ReadAll(io.LimitReader(f, 64<<10))
	if err != nil {
		return "", err
	}
	for field := range strings.FieldsSeq(strings.ReplaceAll(string(data), `"`, " ")) {
		if strings.HasPrefix(field, "hizorecover") {
			return field, nil
		}
	}
	return "", fmt.Errorf("%s holds no report: save the output of `hizod recover` on the other node in it", path)
}

// checkUnreachable returns an error if anything accepts connections at the address of a node that
// was declared lost. If such nodes were still running, they could form a second cluster (split
// brain).
func checkUnreachable(ctx context.Context, plan *recovery.Plan) error {
	probing, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	var mu sync.Mutex
	var wg sync.WaitGroup
	var alive []string
	for _, m := range plan.Lost {
		if m.PeerAddr == "" {
			continue
		}
		wg.Go(func() {
			conn, err := transport.TCP{}.Dial(probing, m.PeerAddr)
			if err != nil {
				return
			}
			_ = conn.Close()
			mu.Lock()
			defer mu.Unlock()
			alive = append(alive, fmt.Sprintf("%s (%s)", m.ID, m.PeerAddr))
		})
	}
	wg.Wait()
	if ctx.Err() != nil { // a canceled dial says nothing about the node
		return fmt.Errorf("nothing was changed: %w", context.Cause(ctx))
	}
	if len(alive) > 0 {
		return fmt.Errorf("these nodes are still reachable: %s. A running node is not lost: bring it back, or stop it "+
			"permanently. Nothing was changed", strings.Join(alive, ", "))
	}
	return nil
}

// printPlan prints the plan and the data loss that it implies.
func printPlan(out io.Writer, f recovery.NodeState, plan *recovery.Plan) {
	fmt.Fprintf(out, "This node, %s, continues alone with its log up to entry %d of term %d.\n", f.Node,
		f.LastIndex, f.LastTerm)
	for _, s := range plan.Survivors {
		fmt.Fprintf(out, "  comes back   %-10s its log ends at entry %d of term %d (report of %s)\n", s.ID, s.LastIndex,
			s.LastTerm, s.At.UTC().Format(time.RFC3339))
	}
	for _, m := range plan.Lost {
		fmt.Fprintf(out, "  abandoned    %-10s %s\n", m.ID, m.PeerAddr)
	}
	fmt.Fprint(out, `
What this means:
  - Data that only the abandoned nodes had is lost, even if it was acknowledged: values, revocations, policy changes and
    audit records. A user whose permissions were removed just before the failure may have them again.
  - The last entries of this log take effect, although their clients may have been told that the outcome is unknown.
  - Never start the abandoned nodes with their old disks again. Enough of them would form a second cluster.
  - Key holders have to unseal the cluster. Then it rotates the root key, so that the abandoned nodes' shares are useless.
  - The audit log records who did this, when and why. Verifying the log fails at this record until the trust file
    knows about it: see docs/operate/disaster-recovery.md.

`)
	fmt.Fprintf(out, "Nothing was changed. To do it, repeat the command with --confirm %s\n", plan.Code)
}

// planFields returns the JSON form of a recovery plan. The status argument is "planned",
// "unfinished" or "recovered".
func planFields(status string, plan *recovery.Plan) fields {
	survivors := []fields{}
	for _, s := range plan.Survivors {
		survivors = append(survivors, fields{"node": s.ID, "last_index": s.LastIndex, "last_term": s.LastTerm})
	}
	return fields{"status": status, "code": plan.Code, "survivors": survivors, "lost": memberFields(plan.Lost)}
}

func memberFields(members []fsm.Member) []fields {
	list := []fields{}
	for _, m := range members {
		list = append(list, fields{"node": m.ID, "peer_addr": m.PeerAddr})
	}
	return list
}

func printNextSteps(out io.Writer, abandoned []string) {
	fmt.Fprintf(out, `Now:
  1. start hizod here, with the same configuration
  2. hizo cluster unseal: key holders enter their shares
  3. start the other nodes that are left, and see them come back: hizo cluster members
  4. wipe the disks of %s, and let new nodes join: hizo cluster join-token
docs/operate/disaster-recovery.md says what to look at afterwards.
`, strings.Join(abandoned, ", "))
}
