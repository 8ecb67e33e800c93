package main

import (
	"fmt"
	"time"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
)

type clusterCmd struct {
	Init       clusterInitCmd          `cmd:"" help:"Start a cluster on its first node."`
	Status     clusterStatusCmd        `cmd:"" help:"Show the state of the cluster and of each node."`
	Members    clusterMembersCmd       `cmd:"" help:"List the members."`
	JoinToken  clusterJoinTokenCmd     `cmd:"" name:"join-token" help:"Make a one-time token that lets a new node join."`
	Attest     clusterAttestCmd        `cmd:"" help:"Have a member prove that its keys live in a TPM, also before it is approved."`
	Approve    clusterApproveCmd       `cmd:"" help:"Approve a node that has joined, so that it may hold a share of the root key."`
	Unseal     clusterUnsealCmd        `cmd:"" help:"Enter an operator's share."`
	Recover    clusterRecoverAccessCmd `cmd:"" name:"recover-access" help:"Begin to let a new SecurityEngineer in, when none can log in any more. Operators have to approve it."`
	Seal       clusterSealCmd          `cmd:"" help:"Seal the cluster: nobody can read or write until operators unseal it."`
	Quarantine clusterQuarantineCmd    `cmd:"" help:"Cut a node off from the cluster's keys immediately."`
	Rotate     clusterRotateCmd        `cmd:"" help:"Renew a part of the cluster's own keys now."`
	Deal       clusterDealCmd          `cmd:"" help:"Give all voters new shares of the root key; the same as \"cluster rotate node-shares\"."`
	Schedule   clusterScheduleCmd      `cmd:"" help:"Renew the cluster's own keys on schedules."`
	Remove     clusterRemoveCmd        `cmd:"" help:"Remove a node for good and renew the root key."`
	Promote    clusterPromoteCmd       `cmd:"" help:"Make a member a voter, which holds a share of the root key."`
	Demote     clusterDemoteCmd        `cmd:"" help:"Take a member's vote and share away. The node still follows the log and serves clients."`
	Transfer   clusterTransferCmd      `cmd:"" name:"transfer-leader" help:"Make another voter the leader."`
	Time       clusterTimeCmd          `cmd:"" name:"correct-time" help:"Set the cluster's time back, after wrong clocks took it ahead."`
	Membership clusterMembershipCmd    `cmd:"" help:"Show or set when members become voters, and when silent members are removed."`
}

type clusterMembersCmd struct{}

func (clusterMembersCmd) Run(s *session, cl *client.Client) error {
	m, err := cl.Cluster().Members(s.ctx, &hizov1.MembersRequest{})
	return s.showResult(m, err, memberTable(m.GetMembers()...))
}

// showMember shows the member that a call returned, or returns the call's error.
func (s *session) showMember(m *hizov1.Member, err error) error {
	return s.showResult(m, err, memberTable(m))
}

func memberTable(members ...*hizov1.Member) table {
	t := table{head: []string{"NODE", "STATE", "APPROVED", "SHARE", "ANSWERS", "LEVEL", "SEAL", "CLIENTS", "PEERS", "KEY"}}
	for _, m := range members {
		key := m.GetKeyFingerprint()
		if len(key) > 16 {
			key = key[:16] + "…"
		}
		t.add(m.GetId(), memberState(m), yesNo(m.GetApproved()), yesNo(m.GetHoldsShare()), answers(m), fmt.Sprint(max(1, m.GetLevel())), orDash(m.GetSealKind()),
			orDash(m.GetClientAddr()), orDash(m.GetPeerAddr()), key)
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
		return "waiting" // for its approval
	case m.GetNonVoter():
		return "non-voter"
	}
	return "joining" // it is catching up, or has to stay up to date for the stabilisation time
}

// answers says whether the leader still gets answers from a member.
func answers(m *hizov1.Member) string {
	switch behind := time.Duration(m.GetBehindMs()) * time.Millisecond; {
	case m.GetSilentMs() > 0:
		return "silent " + (time.Duration(m.GetSilentMs()) * time.Millisecond).Round(time.Second).String()
	case behind >= 2*time.Second:
		return behind.Round(time.Second).String() + " behind"
	case m.GetAppliedIndex() == 0:
		return "-" // not asked yet
	}
	return "yes"
}

type clusterJoinTokenCmd struct {
	Node        string `required:"" placeholder:"NAME" help:"Name of the joining node."`
	Fingerprint string `required:"" placeholder:"HEX" help:"Fingerprint of the node's key. \"hizod identity\" prints it on the node."`
	TTL         span   `placeholder:"DURATION" help:"How long the token can be used (default 1h)."`
	NonVoter    bool   `help:"Give the node no vote: it follows the log and serves clients, and holds no share of the root key."`
	Out         string `type:"path" placeholder:"FILE" help:"Write the token into a new file that only its owner can read."`
}

func (c *clusterJoinTokenCmd) Run(s *session, cl *client.Client) error {
	if err := checkNew(c.Out); err != nil {
		return err
	}
	j, err := cl.Cluster().CreateJoinToken(s.ctx, &hizov1.JoinTokenRequest{Node: c.Node, KeyFingerprint: c.Fingerprint, TtlSeconds: c.TTL.seconds(), NonVoter: c.NonVoter})
	if err != nil {
		return err
	}
	s.note("the token lets node %s join once, until %s; when it has joined, run: hizo cluster approve %s", c.Node, clock(j.GetExpiresUnix()), c.Node)
	return s.showSecretText(j, j.GetToken(), c.Out)
}

type clusterApproveCmd struct {
	Node        string `arg:"" help:"Name of the node."`
	Fingerprint string `placeholder:"HEX" help:"Approve the node only if it has this key (default: approve the key that it has now, and show it)."`
}

func (c *clusterApproveCmd) Run(s *session, cl *client.Client) error {
	key, err := c.key(s, cl)
	if err != nil {
		return err
	}
	return s.showMember(cl.Cluster().Approve(s.ctx, &hizov1.ApproveRequest{Node: c.Node, KeyFingerprint: key}))
}

// key returns the fingerprint to approve: that of --fingerprint, or that of the node's current key, which is also
// shown for comparison with `hizod identity`. The request names the fingerprint, so that no other node can be approved
// that has taken the name meanwhile.
func (c *clusterApproveCmd) key(s *session, cl *client.Client) (string, error) {
	if c.Fingerprint != "" {
		return c.Fingerprint, nil
	}
	list, err := cl.Cluster().Members(s.ctx, &hizov1.MembersRequest{})
	if err != nil {
		return "", err
	}
	for _, m := range list.GetMembers() {
		if m.GetId() == c.Node {
			s.note("approving %s with the key %s: compare it with what `hizod identity` prints on that node, or pass --fingerprint to have it checked", c.Node, m.GetKeyFingerprint())
			return m.GetKeyFingerprint(), nil
		}
	}
	return "", fmt.Errorf("%s has not joined yet: start it with the token from `hizo cluster join-token` first", c.Node)
}

type clusterQuarantineCmd struct {
	Node string `arg:"" help:"Name of the node."`
	Lift bool   `help:"End the quarantine."`
}

func (c *clusterQuarantineCmd) Run(s *session, cl *client.Client) error {
	return s.showMember(cl.Cluster().Quarantine(s.ctx, &hizov1.QuarantineRequest{Node: c.Node, Lift: c.Lift}))
}

type clusterRemoveCmd struct {
	Node string `arg:"" help:"Name of the node."`
	Yes  bool   `help:"Do not ask."`
}

func (c *clusterRemoveCmd) Run(s *session, cl *client.Client) error {
	if err := s.confirm(fmt.Sprintf("Remove the node %s for good?", c.Node), c.Yes); err != nil {
		return err
	}
	r, err := cl.Cluster().Remove(s.ctx, &hizov1.RemoveRequest{Node: c.Node})
	return s.showResult(r, err, pair("removed", c.Node))
}

type clusterSealCmd struct {
	Yes bool `help:"Do not ask."`
}

func (c *clusterSealCmd) Run(s *session, cl *client.Client) error {
	if err := s.confirm("Seal the whole cluster? Nobody can read or write until operators unseal it.", c.Yes); err != nil {
		return err
	}
	r, err := cl.Cluster().Seal(s.ctx, &hizov1.SealRequest{})
	return s.showResult(r, err, pair("sealed", "yes"))
}

type clusterPromoteCmd struct {
	Node string `arg:"" help:"Name of the node."`
}

func (c *clusterPromoteCmd) Run(s *session, cl *client.Client) error {
	m, err := cl.Cluster().Promote(s.ctx, &hizov1.PromoteRequest{Node: c.Node})
	if err == nil && !m.GetVoter() {
		s.note("%s becomes a voter after it has been up to date for the stabilisation time, which `hizo cluster membership show` names", c.Node)
	}
	return s.showMember(m, err)
}

type clusterDemoteCmd struct {
	Node string `arg:"" help:"Name of the node."`
}

func (c *clusterDemoteCmd) Run(s *session, cl *client.Client) error {
	m, err := cl.Cluster().Demote(s.ctx, &hizov1.DemoteRequest{Node: c.Node})
	if err == nil && m.GetVoter() {
		s.note("%s loses its vote as soon as the other voters have new shares: `hizo cluster members` shows it", c.Node)
	}
	return s.showMember(m, err)
}

type clusterTimeCmd struct {
	Reason string `placeholder:"TEXT" help:"Why, for the audit log."`
}

func (c *clusterTimeCmd) Run(s *session, cl *client.Client) error {
	r, err := cl.Cluster().CorrectTime(s.ctx, &hizov1.CorrectTimeRequest{Reason: c.Reason})
	if err == nil {
		s.note("what had ended by the wrong time stays ended, and logins that began more than five minutes ahead have ended too: `hizo login`")
	}
	return s.showResult(r, err, table{rows: [][]string{{"before", clockMilli(r.GetBeforeUnixMs())}, {"now", clockMilli(r.GetNowUnixMs())}}})
}

type clusterTransferCmd struct {
	Node string `arg:"" optional:"" help:"The next leader (default: the voter that is most up to date)."`
}

func (c *clusterTransferCmd) Run(s *session, cl *client.Client) error {
	r, err := cl.Cluster().TransferLeader(s.ctx, &hizov1.TransferLeaderRequest{Node: c.Node})
	return s.showResult(r, err, table{rows: [][]string{{"leader", orDash(r.GetLeaderId())}, {"address", orDash(r.GetLeaderAddr())}}})
}

type clusterDealCmd struct{}

func (clusterDealCmd) Run(s *session, cl *client.Client) error {
	return renewKeys(s, cl, &hizov1.RotateRequest{Subject: "node-shares"})
}
