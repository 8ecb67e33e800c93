package api_test

import (
	"testing"
	"time"

	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/auth"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cluster/clustertest"
	"github.com/hizo/hizo/fsm"
)

// An attacker who edits a node's disk must not be able to forge a login link, or to obtain one by
// marking the cluster as a development cluster.
func TestForgedStateGivesNoLinkThatLogsIn(t *testing.T) {
	t.Parallel()
	c := apitest.Start(t, apitest.Options{Options: clustertest.Options{Nodes: 1, Development: true}})
	logIn := func(code string) error {
		_, err := hizov1.NewPasskeyServiceClient(webForm{c: c}).LoginLink(t.Context(), &hizov1.LinkRequest{Code: code})
		return err
	}
	code, err := tryLink(c.Engineer, &hizov1.CreateLinkRequest{User: "alice", Login: true})
	endsWith(t, "a valid link", err, "")
	endsWith(t, "its login", logIn(code), "")

	forged := auth.NewToken(auth.LinkCode)
	hash := forged.Hash()
	c.Must(fsm.Command{Principal: "user/mallory", Audits: []fsm.Audit{{Action: "forge", Decision: fsm.Allowed}},
		Body: &fsm.Link{
			Hash: hash[:], User: "alice", Uses: fsm.LinkSession, Expires: time.Now().Add(time.Hour).UnixMilli(),
			MAC: make([]byte, 32),
		}})
	if logIn(forged.Reveal()) == nil {
		t.Error("a forged link has logged in")
	}

	record, _ := c.Leader().Store().Cluster()
	record.MAC[0] ^= 1 // modifies the store, which shares this slice
	defer func() { record.MAC[0] ^= 1 }()
	if _, err := tryLink(c.Engineer, &hizov1.CreateLinkRequest{User: "alice", Login: true}); err == nil {
		t.Error("the mark of a development cluster counts without its MAC")
	}
}
