package web

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/hizo/hizo/api"
	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/backup"
	"github.com/hizo/hizo/cluster/backup/scheduler"
	"github.com/hizo/hizo/cluster/schedule"
)

var anyFingerprint = strings.Repeat("ab", 32)

var clusterRoutes = map[string][]routeCase{
	"GET /cluster":       {{scopeCluster, ""}},
	"DIALOG add-node":    {{scopeSelf, ""}},
	"POST /cluster/join": {{scopeCluster, "node=n2&fingerprint=" + anyFingerprint}},
	"DIALOG change-node": {{scopeCluster, "node=n1&change=remove"}},
	"POST /cluster/member": {
		{scopeCluster, "node=n2&change=approve&fingerprint=" + anyFingerprint}, {scopeCluster, "node=n1&change=lead"},
		{scopeCluster, "node=n1&change=promote"}, {scopeCluster, "node=n1&change=demote"},
		{scopeCluster, "node=n1&change=quarantine"}, {scopeCluster, "node=n1&change=lift"},
		{scopeCluster, "node=n1&change=remove"},
	},
	"DIALOG seal-cluster":  {{scopeSelf, ""}},
	"POST /cluster/seal":   {{scopeCluster, "cluster=CLUSTER"}},
	"GET /backups":         {{scopeCluster, ""}},
	"POST /backups/create": {{scopeCluster, ""}},
}

var clusterPages = []pageCase{
	{"audrey", "/cluster", []string{
		"The next node failure will lose quorum", "Leader", "Root key", "Show command", "!dialog=add-node",
		"!dialog=change-node", "!dialog=seal-cluster",
	}},
	{"bob", "/cluster", []string{"Nodes", "!dialog=add-node", "!dialog=change-node"}},
	{"audrey", "/backups", []string{"No backups in the destination", "On demand", "!Back up now"}},
	{"bob", "/backups", []string{"Back up now"}},
}

// clusterFields holds the rules for the fields of this area in TestPastedValuesAreNotStored.
var clusterFields = pasteRules{
	stored: []string{"/cluster/join node"},
	valid:  map[string]string{"/cluster/join node": "n2", "fingerprint": anyFingerprint},
}

func TestBackupsShowSettingsAndFailures(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "backups")
	if err := os.Mkdir(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	backups := ok(scheduler.New(scheduler.Config{
		Destination: ok(backup.OpenDir(dir)), Schedule: schedule.Spec{Every: 6 * time.Hour},
		Keep: 3, KeepFor: 30 * 24 * time.Hour,
	}))
	s := startSite(t, nil, func(c *api.Config) { c.Backups = nodeBackups{backups, c.Node.(*cluster.Node)} })
	m := s.logIn("bob")
	contains(t, "a new backup", m.submit("/backups/create", "").Message, "Created and verified")
	s.check(os.WriteFile(filepath.Join(dir, "damaged"+backup.Suffix), []byte("no header"), 0o600))
	verified, _ := s.Leader().Store().LastBackup()
	next := time.UnixMilli(verified.Verified).Add(6 * time.Hour).UTC().Format(time.RFC3339)
	page := m.view("/backups")
	for _, want := range []string{
		"Every 6 hours", fmt.Sprintf(`Next due <time data-ago datetime=%q`, next), "30 days, at least 3 backups", dir,
		`<span class="badge bad">Unreadable`,
	} {
		contains(t, "the screen", page, want)
	}

	s.check(os.RemoveAll(dir))
	contains(t, "a failed backup", m.submit("/backups/create", "").Problem, "no such file")
	page = m.view("/backups")
	for _, want := range []string{"200 <!doctype", "The last backup failed", "Cannot list the backups"} {
		contains(t, "the screen", page, want)
	}
}

func TestBackupsWithoutADestination(t *testing.T) {
	t.Parallel()
	page := startSite(t, nil).logIn("bob").view("/backups")
	if !strings.Contains(page, "No backup destination") || strings.Contains(page, "Back up now") {
		t.Error(page)
	}
}
