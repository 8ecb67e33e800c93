package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
	"github.com/hizo/hizo/cmd/hizo/internal/command/audit"
	"github.com/hizo/hizo/cmd/hizo/internal/command/cluster"
	"github.com/hizo/hizo/cmd/hizo/internal/command/vault"
	"github.com/hizo/hizo/cmd/hizo/internal/identities"
)

// golden compares got with a golden file, or rewrites the file if -update is set.
func golden(t *testing.T, name, got string) {
	t.Helper()
	path := filepath.Join("testdata", "golden", name)
	if *update {
		if err := os.WriteFile(path, []byte(got), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	want, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	if got != string(want) {
		t.Errorf("%s:\n%s\nwant:\n%s", name, got, want)
	}
}

// Scripts parse these output formats, so field names, order and structure must stay stable.
func TestFormats(t *testing.T) {
	members := []*hizov1.Member{
		{
			Id: "n1", Level: 1, PeerAddr: "10.0.0.1:7301", ClientAddr: "10.0.0.1:7300",
			KeyFingerprint: strings.Repeat("ab", 32), SealKind: "pkcs11", Approved: true, Voter: true, Leader: true,
			HoldsShare: true, Working: true,
		},
		{
			Id: "node-two", Level: 1, PeerAddr: "10.0.0.2:7301", KeyFingerprint: strings.Repeat("cd", 32),
			SealKind: "software", Quarantined: true,
		},
	}
	record := &hizov1.AuditRecord{
		Sequence: 41, TimeUnixMs: 1764000000123, Principal: "user/alice", Action: "reveal",
		Resource: "ml/db", Version: 3,
		Decision: "allowed", Outcome: "ok", Policies: []string{"shipped/x"}, ClientAddress: "10.0.0.9:1234",
		Reason: "looks\x1b[31mred\u202e", Count: 2, Claims: map[string]string{"b": "2", "a": "1"},
	}
	identity := &hizov1.Identity{
		Principal: "user/алиса", CreatedUnix: 1764000000, Roles: []string{"Auditor", "Operator"},
	}
	for name, c := range map[string]struct {
		message proto.Message
		table   cli.Table
	}{
		"members":  {&hizov1.MembersResponse{Members: members}, cluster.MemberTable(members...)},
		"record":   {record, cli.Table{Head: audit.RecordHead, Rows: [][]string{audit.RecordRow(record)}}},
		"identity": {identity, identities.Table(identity)},
		"empty":    {&hizov1.ListVaultsResponse{}, vault.Table()},
	} {
		for _, format := range []string{"table", "json", "yaml"} {
			golden(t, name+"."+format, render(t, format, func(s *cli.Session) error {
				return s.Show(c.message, c.table)
			}))
		}
	}
}

func render(t *testing.T, format string, show func(*cli.Session) error) string {
	t.Helper()
	f, err := os.CreateTemp(t.TempDir(), "out")
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if err := show(&cli.Session{Flags: &cli.Globals{Format: format}, Stdout: f}); err != nil {
		t.Fatal(err)
	}
	b, err := os.ReadFile(f.Name())
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}
