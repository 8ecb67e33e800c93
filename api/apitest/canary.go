package apitest

import (
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"testing"

	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/transport/limit"
)

// Canaries makes unique texts that stand for a secret value pasted by mistake, and finds out where
// they end up.
type Canaries struct {
	// Ignore, if set, matches the occurrences that do not count.
	Ignore *regexp.Regexp

	t      testing.TB
	log    string
	places [][]string // by canary
}

// A canary is a valid name of every kind, and looks like an API key.
const canaryFormat = "sk-c4n4ry%05dq7w3e9r5t1y8u2"

var canaryPattern = regexp.MustCompile(`(?i)c4n4ry(\d{5})`)

// NewCanaries returns an empty set. Pass the cluster's options to Configure before it starts.
func NewCanaries(t testing.TB) *Canaries {
	return &Canaries{t: t, log: filepath.Join(t.TempDir(), "log")}
}

// Configure makes a cluster write as much as it can: a debug log, and a record for each rejection.
func (c *Canaries) Configure(o *Options) {
	log, err := os.Create(c.log)
	c.check(err)
	c.t.Cleanup(func() { _ = log.Close() })
	o.Logger = slog.New(slog.NewTextHandler(log, &slog.HandlerOptions{Level: slog.LevelDebug}))
	wide := limit.Rate{Every: 1, Burst: 1 << 20}
	o.Limits.Rates.Denials, o.Limits.Rates.Unprivileged = wide, wide
}

func (c *Canaries) check(err error) {
	if c.t.Helper(); err != nil {
		c.t.Fatal(err)
	}
}

// New returns the next canary. Canaries are numbered from 0.
func (c *Canaries) New() string {
	c.places = append(c.places, nil)
	return fmt.Sprintf(canaryFormat, len(c.places)-1)
}

// Places returns where the searches have found a canary.
func (c *Canaries) Places(number int) []string { return c.places[number] }

// Search notes the canaries in a text.
func (c *Canaries) Search(place string, text []byte) {
	if c.Ignore != nil {
		text = c.Ignore.ReplaceAll(text, nil)
	}
	for _, m := range canaryPattern.FindAllSubmatch(text, -1) {
		if i, _ := strconv.Atoi(string(m[1])); i < len(c.places) && !slices.Contains(c.places[i], place) {
			c.places[i] = append(c.places[i], place)
		}
	}
}

// SearchCluster stops the leader, and searches its audit log with the encrypted parts, its log and
// its files.
func (c *Canaries) SearchCluster(cluster *Cluster) {
	c.t.Helper()
	node := cluster.Leader()
	keys, err := node.Keyring()
	c.check(err)
	for record, err := range node.Store().AuditRecords(0, node.Store().AuditSize()) {
		c.check(err)
		private, err := gate.OpenPrivate(keys, record)
		c.check(err)
		c.Search(fmt.Sprintf("the audit record %q", record.Action+" "+record.Resource+" "+record.Detail),
			fmt.Append(nil, record, private))
	}
	cluster.Kill(node)
	searchFile := func(place, path string) {
		text, err := os.ReadFile(path)
		c.check(err)
		c.Search(place, text)
	}
	searchFile("the node's log", c.log)
	c.check(filepath.WalkDir(node.Dir, func(path string, d fs.DirEntry, err error) error {
		if err == nil && d.Type().IsRegular() {
			searchFile("the data directory", path)
		}
		return err
	}))
}
