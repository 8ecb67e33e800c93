package cluster

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/api/web/internal/frame"
)

// change is an operation on one node.
type change struct {
	Key, Label  string
	Consequence string
	Destructive bool
	role        string
	command     string // the CLI command without the node's name
	done        string // confirmation, with %s for the node's name
	applies     func(*hizov1.Member) bool
}

// changes is in the order of a node's menu.
var changes = []change{{
	Key: "approve", Label: "Approve", role: policy.SecurityEngineer, command: "hizo cluster approve",
	Consequence: "The node gets access to the cluster's keys, and a share of the root key if it becomes a voter.",
	done:        "%s is approved.", applies: func(m *hizov1.Member) bool { return !m.Approved },
}, {
	Key: "lead", Label: "Make leader", role: policy.Operator, command: "hizo cluster transfer-leader",
	Consequence: "Requests wait for a moment while the leader changes.",
	done:        "Leadership was transferred to %s.",
	applies:     func(m *hizov1.Member) bool { return m.Voter && m.Working && !m.Leader },
}, {
	Key: "promote", Label: "Promote", role: policy.Operator, command: "hizo cluster promote",
	Consequence: "The node gets a vote and a share of the root key once it has caught up.",
	done:        "%s becomes a voter once it has caught up.",
	applies:     func(m *hizov1.Member) bool { return m.NonVoter && m.Approved && !m.Quarantined },
}, {
	Key: "demote", Label: "Demote", role: policy.Operator, command: "hizo cluster demote", Destructive: true,
	Consequence: "The node loses its vote and its share of the root key, so the cluster may tolerate fewer failures. " +
		"It still replicates the log.",
	done:    "%s loses its vote once the other voters have new shares.",
	applies: func(m *hizov1.Member) bool { return !m.NonVoter && m.Approved },
}, {
	Key: "lift", Label: "Lift quarantine", role: policy.SecurityEngineer, command: "hizo cluster quarantine --lift",
	Consequence: "The node gets access to the cluster's keys again. " +
		"Continue only if you know that it is not compromised.",
	done: "The quarantine of %s is lifted.", applies: func(m *hizov1.Member) bool { return m.Quarantined },
}, {
	Key: "quarantine", Label: "Quarantine", role: policy.Operator, command: "hizo cluster quarantine", Destructive: true,
	Consequence: "The node loses access to the cluster's keys immediately. " +
		"Only a SecurityEngineer can lift the quarantine.",
	done: "%s is quarantined.", applies: func(m *hizov1.Member) bool { return !m.Quarantined },
}, {
	Key: "remove", Label: "Remove", role: policy.Operator, command: "hizo cluster remove", Destructive: true,
	Consequence: "The node leaves the cluster permanently, and the root key is rotated. " +
		"To come back, it needs a new join token and a new approval.",
	done: "%s is removed.", applies: func(*hizov1.Member) bool { return true },
}}

func findChange(key string) (change, error) {
	if i := slices.IndexFunc(changes, func(c change) bool { return c.Key == key }); i >= 0 {
		return changes[i], nil
	}
	return change{}, frame.Invalid("Choose a change in the menu of a node.")
}

func (c change) link(v frame.Viewer, node string) frame.Link {
	return frame.Link{Text: c.Label, URL: v.Dialog("change-node", "node", node, "change", c.Key)}
}

// changeLinks returns the menu of a node.
func changeLinks(v frame.Viewer, m *hizov1.Member) (links []frame.Link) {
	for _, c := range changes {
		if v.HasRole(c.role) && c.applies(m) {
			links = append(links, c.link(v, m.Id))
		}
	}
	return links
}

type changeView struct {
	change
	Node string
}

func loadChangeNode(r *frame.Request) (page frame.Page, _ error) {
	members, err := hizov1.NewClusterServiceClient(r.Conn).Members(r.Ctx, &hizov1.MembersRequest{})
	if err != nil {
		return page, err
	}
	node := r.Get("node")
	if !slices.ContainsFunc(members.GetMembers(), func(m *hizov1.Member) bool { return m.Id == node }) {
		return page, apierror.NotFound("The cluster has no such node.")
	}
	c, err := findChange(r.Get("change"))
	return frame.Page{
		Title: c.Label + ": " + node, Data: changeView{c, node}, Commands: []string{frame.Command(c.command, node)},
	}, err
}

func changeNode(r *frame.Request) (frame.Outcome, error) {
	c, err := findChange(r.Get("change"))
	if err != nil {
		return frame.Outcome{}, err
	}
	service, node := hizov1.NewClusterServiceClient(r.Conn), r.Get("node")
	if node == "" { // TransferLeader would choose one
		return frame.Outcome{}, frame.Invalid("Choose a node.")
	}
	switch c.Key {
	case "approve":
		_, err = service.Approve(r.Ctx, &hizov1.ApproveRequest{Node: node, KeyFingerprint: r.Get("fingerprint")})
		err = markField(err, "fingerprint")
	case "lead":
		_, err = service.TransferLeader(r.Ctx, &hizov1.TransferLeaderRequest{Node: node})
	case "promote":
		_, err = service.Promote(r.Ctx, &hizov1.PromoteRequest{Node: node})
	case "demote":
		_, err = service.Demote(r.Ctx, &hizov1.DemoteRequest{Node: node})
	case "quarantine", "lift":
		_, err = service.Quarantine(r.Ctx, &hizov1.QuarantineRequest{Node: node, Lift: c.Key == "lift"})
	case "remove":
		_, err = service.Remove(r.Ctx, &hizov1.RemoveRequest{Node: node})
	}
	return frame.Outcome{Message: fmt.Sprintf(c.done, node)}, err
}

// markField makes err mark the form field that it is about. If err names none, it marks `fallback`.
func markField(err error, fallback string) error {
	field := frame.InfoOf(err)[hizov1.InfoField]
	if field == "key_fingerprint" {
		field = "fingerprint"
	} else if field != "reason" {
		field = fallback
	}
	return frame.OnField(field, err)
}

func loadAddNode(*frame.Request) (frame.Page, error) {
	return frame.Page{
		Title: "Add node", Commands: []string{"hizo cluster join-token --node NAME --fingerprint HEX"},
	}, nil
}

func createJoinToken(r *frame.Request) (frame.Outcome, error) {
	token, err := hizov1.NewClusterServiceClient(r.Conn).CreateJoinToken(r.Ctx, &hizov1.JoinTokenRequest{
		Node: r.Get("node"), KeyFingerprint: r.Get("fingerprint"), NonVoter: r.Get("non-voter") != "",
	})
	message := "Within an hour, write this token to the file `join.token_file` of " + r.Get("node") +
		". The node then joins, and a SecurityEngineer must approve it."
	return frame.Outcome{Value: token.GetToken(), Message: message}, markField(err, "node")
}

// clusterName returns the text that the user must type to seal the cluster.
func clusterName(r *frame.Request) (string, error) {
	status, err := hizov1.NewClusterServiceClient(r.Conn).Status(r.Ctx, &hizov1.StatusRequest{})
	return cmp.Or(status.GetClusterName(), status.GetClusterId()), err
}

func loadSeal(r *frame.Request) (frame.Page, error) {
	name, err := clusterName(r)
	return frame.Page{Title: "Seal cluster", Data: name, Commands: []string{"hizo cluster seal"}}, err
}

func seal(r *frame.Request) (frame.Outcome, error) {
	name, err := clusterName(r)
	if err != nil {
		return frame.Outcome{}, err
	}
	if r.Get("cluster") != name {
		return frame.Outcome{}, frame.InvalidField("cluster",
			"This cluster is named "+name+". Type that name to seal it.")
	}
	_, err = hizov1.NewClusterServiceClient(r.Conn).Seal(r.Ctx, &hizov1.SealRequest{})
	return frame.Outcome{Go: "/login"}, err
}
