package cluster

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/cluster/clustertest"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
	"github.com/hizo/hizo/crypto/seal"
	"github.com/hizo/hizo/crypto/seal/attest/attesttest"
	"github.com/hizo/hizo/crypto/seal/software"
	"github.com/hizo/hizo/crypto/seal/swtpm"
	"github.com/hizo/hizo/crypto/seal/tpm"
	"github.com/hizo/hizo/fsm"
)

// In this test, n1 is the leader and the other nodes are waiting for approval. The TPMs of n1 and
// n2 have a vendor certificate. The TPM of n3 has none, and n4 uses a key file instead of a TPM.
func TestAttest(t *testing.T) {
	t.Parallel()
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	maker, chips := attesttest.NewVendor(t), map[string]*swtpm.TPM{}
	for _, id := range []string{"n1", "n2", "n3"} {
		dir := t.TempDir()
		if id != "n3" {
			maker.Manufacture(t, dir)
		}
		chip, err := swtpm.Start(dir)
		check(err)
		t.Cleanup(func() { check(chip.Close()) })
		chips[id] = chip
	}
	open := func(_ testing.TB, dir, id string) (s seal.Seal) {
		var err error
		if file := filepath.Join(dir, "seal"); chips[id] == nil {
			s, err = software.Open(file)
		} else {
			s, err = tpm.Open(tpm.Config{Device: chips[id].Socket, File: file})
		}
		check(err)
		return s
	}
	c := apitest.Start(t, apitest.Options{Options: clustertest.Options{Nodes: 1, OpenSeal: open}})
	for range 3 {
		c.Join(c.Add())
	}
	store, auditor := c.Leader().Store(), c.User("carol", "Auditor")
	for _, step := range []struct {
		who      *apitest.Session
		node     string
		roots    []byte
		decision fsm.Decision
		says     string
	}{
		{c.Engineer, "n2", maker.PEM, fsm.Allowed, fmt.Sprintf("%x", c.Nodes[1].Key())},
		{c.Engineer, "n1", slices.Repeat(maker.PEM, 1000), fsm.Allowed, "has checked its own proof"},
		{
			c.Engineer, "n2", attesttest.NewVendor(t).PEM, fsm.Failed,
			`the TPM is not certified by a trusted vendor: its certificate names the issuer "CN=Example TPM CA"`,
		},
		{c.Engineer, "n2", maker.Certificate.Raw, fsm.Failed, "in PEM"},
		{c.Engineer, "n3", maker.PEM, fsm.Failed, "the TPM holds no certificate"},
		{c.Engineer, "n4", maker.PEM, fsm.Failed, "its seal is of the type software"},
		{c.Engineer, "n9", maker.PEM, fsm.Failed, "node n9 not found"},
		{auditor, "n2", maker.PEM, fsm.Denied, "only the roles Operator and SecurityEngineer"},
	} {
		cmd := attestCmd{Node: step.node, Roots: filepath.Join(t.TempDir(), "makers.pem")}
		check(os.WriteFile(cmd.Roots, step.roots, 0o600))
		out, err := os.Create(cmd.Roots + ".out")
		check(err)
		before := store.AuditSize()
		failure := cmd.Run(&cli.Session{
			Ctx: t.Context(), Flags: &cli.Globals{Format: "table"}, Stdout: out, Stderr: out,
		}, step.who.Client)
		check(out.Close())
		printed, err := os.ReadFile(out.Name())
		check(err)
		said, proven := fmt.Sprint(string(printed), failure), step.decision == fsm.Allowed
		t.Log(said)
		if (failure == nil) != proven || (len(printed) > 0) != proven || !strings.Contains(said, step.says) {
			t.Errorf("%s: want %q", step.node, step.says)
		}
		var records []fsm.AuditRecord
		for r, err := range store.AuditRecords(before, store.AuditSize()) {
			check(err)
			if r.Action == "cluster.attest" && r.Resource == "node/"+strings.Replace(step.node, "n9", "?", 1) {
				records = append(records, r)
			}
		}
		if len(records) != 1 || records[0].Decision != step.decision ||
			strings.Contains(records[0].Detail, " issuer=") != proven {
			t.Errorf("%s: audit records: %+v", step.node, records)
		}
	}

	leader, _ := store.Member("n1")
	if _, err := c.Nodes[1].Membership().Attest(t.Context(), leader, nil); err == nil ||
		!strings.Contains(err.Error(), "n2 is not approved") {
		t.Errorf("a member that waits has given work to the leader's TPM: %v", err)
	}
}
