// Package cluster implements `hizo cluster`, which initializes and unseals a cluster, and
// manages its members and keys.
package cluster

import (
	"fmt"
	"time"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

// Cmd is `hizo cluster`.
type Cmd struct {
	Init       initCmd          `cmd:"" help:"Initialize a cluster on its first node."`
	Status     statusCmd        `cmd:"" help:"Show the state of the cluster and of each node."`
	Members    membersCmd       `cmd:"" help:"List the members."`
	JoinToken  joinTokenCmd     `cmd:"" name:"join-token" help:"Create a one-time token that lets a new node join."`
	Attest     attestCmd        `cmd:"" help:"Verify that a member's keys are in a TPM. Works before the member is approved."`
	Approve    approveCmd       `cmd:"" help:"Approve a joined node so that it can hold a share of the root key."`
	Unseal     unsealCmd        `cmd:"" help:"Submit a key holder's share to unseal the cluster."`
	Recover    recoverAccessCmd `cmd:"" name:"recover-access" help:"Request a new SecurityEngineer when none can log in (break-glass). Key holders must approve it."`
	Seal       sealCmd          `cmd:"" help:"Seal the cluster. All reads and writes fail until key holders unseal it."`
	Quarantine quarantineCmd    `cmd:"" help:"Revoke a node's access to the cluster's keys immediately."`
	Rotate     rotateCmd        `cmd:"" help:"Rotate the cluster's internal keys or certificates now."`
	Schedule   scheduleCmd      `cmd:"" help:"Rotate the cluster's internal keys on a schedule."`
	Remove     removeCmd        `cmd:"" help:"Remove a node permanently and rotate the root key."`
	Promote    promoteCmd       `cmd:"" help:"Promote a member to voter and give it a share of the root key."`
	Demote     demoteCmd        `cmd:"" help:"Demote a voter to non-voter and remove its key share. It still replicates the log and serves clients."`
	Transfer   transferCmd      `cmd:"" name:"transfer-leader" help:"Transfer leadership to another voter."`
	Time       timeCmd          `cmd:"" name:"correct-time" help:"Set the cluster time back after incorrect clocks have advanced it."`
	Autopilot  autopilotCmd     `cmd:"" help:"Show or set when members are promoted to voters, and when unreachable members are removed."`
}

type membersCmd struct{}

func (membersCmd) Run(s *cli.Session, cl *client.Client) error {
	m, err := cl.Cluster().Members(s.Ctx, &hizov1.MembersRequest{})
	return s.ShowResult(m, err, MemberTable(m.GetMembers()...))
}

// showMember prints the member that an RPC returned, or returns err if the RPC failed.
func showMember(s *cli.Session, m *hizov1.Member, err error) error {
	return s.ShowResult(m, err, MemberTable(m))
}

// MemberTable formats members with one row each.
func MemberTable(members ...*hizov1.Member) cli.Table {
	t := cli.Table{
		Head: []string{"NODE", "STATE", "APPROVED", "SHARE", "REACHABLE", "LEVEL", "SEAL", "CLIENTS", "PEERS", "KEY"},
	}
	for _, m := range members {
		key := m.GetKeyFingerprint()
		if len(key) > 16 {
			key = key[:16] + "…"
		}
		t.Add(m.GetId(), memberState(m), cli.YesNo(m.GetApproved()), cli.YesNo(m.GetHoldsShare()),
			formatReachability(m), fmt.Sprint(m.GetLevel()), cli.OrDash(m.GetSealKind()),
			cli.OrDash(m.GetClientAddr()), cli.OrDash(m.GetPeerAddr()), key)
	}
	return t
}

func memberState(m *hizov1.Member) string {
	switch {
	case m.GetQuarantined():
		return "quarantined"
	case m.GetVoter() && m.GetNonVoter():
		return "demoting"
	case m.GetLeader():
		return "leader"
	case m.GetVoter():
		return "voter"
	case !m.GetApproved():
		return "waiting" // the member has not been approved yet
	case m.GetNonVoter():
		return "non-voter"
	}
	// The member is still catching up with the leader, or has not been up to date for long enough
	// to count as stable.
	return "joining"
}

// formatReachability describes whether the leader can reach a member, and how far it lags.
func formatReachability(m *hizov1.Member) string {
	switch behind := time.Duration(m.GetLagMs()) * time.Millisecond; {
	case m.GetUnreachableMs() > 0:
		return "no, for " + (time.Duration(m.GetUnreachableMs()) * time.Millisecond).Round(time.Second).String()
	case behind >= 2*time.Second:
		return behind.Round(time.Second).String() + " behind"
	case m.GetAppliedIndex() == 0:
		return "-" // the leader has not probed this member yet
	}
	return "yes"
}

type joinTokenCmd struct {
	Node        string       `required:"" placeholder:"NAME" help:"Name of the joining node."`
	Fingerprint string       `required:"" placeholder:"HEX" help:"Fingerprint of the node's key. \"hizod identity\" prints it on the node."`
	TTL         cli.Duration `placeholder:"DURATION" help:"How long the token can be used (default 1h)."`
	NonVoter    bool         `help:"Join as a non-voter, which replicates the log and serves clients but holds no share of the root key."`
	Out         string       `type:"path" placeholder:"FILE" help:"Write the token into a new file that only its owner can read."`
}

func (c *joinTokenCmd) Run(s *cli.Session, cl *client.Client) error {
	if err := cli.CheckNew(c.Out); err != nil {
		return err
	}
	j, err := cl.Cluster().CreateJoinToken(s.Ctx, &hizov1.JoinTokenRequest{
		Node: c.Node, KeyFingerprint: c.Fingerprint, TtlSeconds: c.TTL.Seconds(), NonVoter: c.NonVoter,
	})
	if err != nil {
		return err
	}
	s.Note("the token lets node %s join once, until %s; when it has joined, run: hizo cluster approve %s", c.Node,
		cli.FormatTime(j.GetExpiresUnix()), c.Node)
	return s.ShowSecretText(j, j.GetToken(), c.Out)
}

type approveCmd struct {
	Node        string `arg:"" help:"Name of the node."`
	Fingerprint string `placeholder:"HEX" help:"Expected fingerprint of the node's key. If omitted, the node's current key is approved and shown."`
}

func (c *approveCmd) Run(s *cli.Session, cl *client.Client) error {
	key, err := c.key(s, cl)
	if err != nil {
		return err
	}
	resp, err := cl.Cluster().Approve(s.Ctx, &hizov1.ApproveRequest{Node: c.Node, KeyFingerprint: key})
	return showMember(s, resp, err)
}

// key returns the fingerprint of the node key to approve. If --fingerprint is not set, key looks up
// the node's current fingerprint and prints it, so that the user can compare it with the output of
// `hizod identity`. Nodes are approved by fingerprint rather than by name, because another node
// could take over the name.
func (c *approveCmd) key(s *cli.Session, cl *client.Client) (string, error) {
	if c.Fingerprint != "" {
		return c.Fingerprint, nil
	}
	list, err := cl.Cluster().Members(s.Ctx, &hizov1.MembersRequest{})
	if err != nil {
		return "", err
	}
	for _, m := range list.GetMembers() {
		if m.GetId() == c.Node {
			s.Note("approving %s with the key %s: compare it with what `hizod identity` prints on that node, or pass --fingerprint to have it checked", c.Node, m.GetKeyFingerprint())
			return m.GetKeyFingerprint(), nil
		}
	}
	return "", fmt.Errorf("%s has not joined yet: start it with the token from `hizo cluster join-token` first", c.Node)
}

type quarantineCmd struct {
	Node string `arg:"" help:"Name of the node."`
	Lift bool   `help:"Lift the quarantine."`
}

func (c *quarantineCmd) Run(s *cli.Session, cl *client.Client) error {
	resp, err := cl.Cluster().Quarantine(s.Ctx, &hizov1.QuarantineRequest{Node: c.Node, Lift: c.Lift})
	return showMember(s, resp, err)
}

type removeCmd struct {
	Node string `arg:"" help:"Name of the node."`
	Yes  bool   `help:"Skip the confirmation prompt."`
}

func (c *removeCmd) Run(s *cli.Session, cl *client.Client) error {
	if err := s.Confirm(fmt.Sprintf("Remove the node %s permanently?", c.Node), c.Yes); err != nil {
		return err
	}
	r, err := cl.Cluster().Remove(s.Ctx, &hizov1.RemoveRequest{Node: c.Node})
	return s.ShowResult(r, err, cli.Pair("removed", c.Node))
}

type sealCmd struct {
	Yes bool `help:"Skip the confirmation prompt."`
}

func (c *sealCmd) Run(s *cli.Session, cl *client.Client) error {
	if err := s.Confirm("Seal the whole cluster? All reads and writes fail until key holders unseal it.",
		c.Yes); err != nil {
		return err
	}
	r, err := cl.Cluster().Seal(s.Ctx, &hizov1.SealRequest{})
	return s.ShowResult(r, err, cli.Pair("sealed", "yes"))
}

type promoteCmd struct {
	Node string `arg:"" help:"Name of the node."`
}

func (c *promoteCmd) Run(s *cli.Session, cl *client.Client) error {
	m, err := cl.Cluster().Promote(s.Ctx, &hizov1.PromoteRequest{Node: c.Node})
	if err == nil && !m.GetVoter() {
		s.Note("%s becomes a voter after it has been up to date for the stabilization time, which `hizo cluster autopilot show` shows", c.Node)
	}
	return showMember(s, m, err)
}

type demoteCmd struct {
	Node string `arg:"" help:"Name of the node."`
}

func (c *demoteCmd) Run(s *cli.Session, cl *client.Client) error {
	m, err := cl.Cluster().Demote(s.Ctx, &hizov1.DemoteRequest{Node: c.Node})
	if err == nil && m.GetVoter() {
		s.Note("%s loses its vote as soon as the other voters have new shares: `hizo cluster members` shows it", c.Node)
	}
	return showMember(s, m, err)
}

type timeCmd struct {
	Reason string `placeholder:"TEXT" help:"Reason to record in the audit log."`
}

func (c *timeCmd) Run(s *cli.Session, cl *client.Client) error {
	r, err := cl.Cluster().CorrectTime(s.Ctx, &hizov1.CorrectTimeRequest{Reason: c.Reason})
	if err == nil {
		s.Note("whatever expired by the wrong time stays expired, and tokens issued more than five minutes in the future are invalid: `hizo login`")
	}
	return s.ShowResult(r, err, cli.Table{Rows: [][]string{
		{"before", cli.FormatTimeMilli(r.GetBeforeUnixMs())}, {"now", cli.FormatTimeMilli(r.GetNowUnixMs())},
	}})
}

type transferCmd struct {
	Node string `arg:"" optional:"" help:"Node to make the leader (default: the most up-to-date voter)."`
}

func (c *transferCmd) Run(s *cli.Session, cl *client.Client) error {
	r, err := cl.Cluster().TransferLeader(s.Ctx, &hizov1.TransferLeaderRequest{Node: c.Node})
	return s.ShowResult(r, err, cli.Table{
		Rows: [][]string{{"leader", cli.OrDash(r.GetLeaderId())}, {"address", cli.OrDash(r.GetLeaderAddr())}},
	})
}
