// Package browser tests the web UI in Chromium, against real three-node clusters.
//
// It imports no Hizo package. It builds hizo and hizod, starts `hizod dev`, and sets up all test
// data through the CLI. To use prebuilt binaries, set the HIZO_BIN environment variable to their
// directory.
package browser

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"
)

var full = flag.Bool("full", false, "also run the long tests")

// Full marks a long test. It skips the test if the -full flag is not set. `make e2e SUITE=web` sets
// the flag.
func Full(t testing.TB) {
	if !*full {
		t.Skip("a long test: make e2e SUITE=web")
	}
}

// waitTimeout limits how long a test waits for a condition. It is generous, because the machine may
// be busy.
const waitTimeout = 30 * time.Second

var (
	work    string   // temporary directory of this test run
	atExit  []func() // cleanup functions for resources that tests share
	exiting sync.Mutex
)

func onExit(f func()) {
	exiting.Lock()
	defer exiting.Unlock()
	atExit = append(atExit, f)
}

// Main runs the tests, and stops the shared cluster and browser.
func Main(m *testing.M) {
	var err error
	if work, err = os.MkdirTemp("", "hizo-web-"); err != nil {
		panic(err)
	}
	defer os.RemoveAll(work)
	m.Run()
	for _, f := range atExit {
		f()
	}
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// retry calls the `try` function until it returns nil or the time limit passes. The result is the
// last call's error.
func retry(limit time.Duration, try func() error) error {
	for end := time.Now().Add(limit); ; time.Sleep(25 * time.Millisecond) {
		if err := try(); err == nil || time.Now().After(end) {
			return err
		}
	}
}

// programs returns the directory with the hizo and hizod binaries, building them if necessary.
var programs = sync.OnceValues(func() (string, error) {
	if dir := os.Getenv("HIZO_BIN"); dir != "" {
		return filepath.Abs(dir)
	}
	dir, err := filepath.Abs("../../build/web")
	if err != nil {
		return "", err
	}
	if out, err := exec.Command("go", "-C", "../..", "build", "-buildvcs=false", "-ldflags=-s -w", "-o", dir+"/",
		"./cmd/hizo", "./cmd/hizod").CombinedOutput(); err != nil {
		return "", fmt.Errorf("build: %w\n%s", err, out)
	}
	return dir, nil
})

// Cluster is a running `hizod dev` cluster.
type Cluster struct {
	URL  string // base URL of the web UI, without a trailing slash
	Link string // the login link that `hizod dev` has printed
	Dir  string

	shared  bool
	bin     string
	webPort int
	nodes   map[string]*node
	env     []string
	api     *http.Client
	started []*exec.Cmd

	mu     sync.Mutex
	people map[string]*person // test users, keyed by their roles
	users  int
}

type node struct {
	Number        int
	Name, Clients string
	pid           int // process ID; 0 after the node was killed
}

var shared = sync.OnceValues(func() (*Cluster, error) {
	c := &Cluster{shared: true}
	onExit(c.stop)
	return c, c.start()
})

// Shared returns the cluster that all tests share. Tests that use it must choose unique object
// names and must not run in parallel.
func Shared(t testing.TB) *Cluster {
	t.Helper()
	c, err := shared()
	must(t, err)
	return c
}

// Start starts a dedicated cluster, which is stopped when the test ends.
func Start(t testing.TB) *Cluster {
	t.Helper()
	c := &Cluster{}
	t.Cleanup(c.stop)
	must(t, c.start())
	return c
}

func (c *Cluster) start() (err error) {
	if c.bin, err = programs(); err != nil {
		return err
	}
	if c.Dir, err = os.MkdirTemp(work, ""); err != nil {
		return err
	}
	log := c.Dir + ".log"
	if _, err := c.hizod(log, "dev", "--hsm", "software", "--dir", c.Dir); err != nil {
		return err
	}
	var out []byte
	link := regexp.MustCompile(`http://localhost:\d+/\S*`)
	_ = retry(4*waitTimeout, func() error {
		if out, _ = os.ReadFile(log); !link.Match(out) && !bytes.Contains(out, []byte("hizod: ")) {
			return errors.New("not yet")
		}
		return nil
	})
	if c.Link = string(link.Find(out)); c.Link == "" {
		return fmt.Errorf("hizod dev has printed no link:\n%s", out)
	}
	var plan struct {
		Nodes   []*node
		WebPort int `json:"web_port"`
	}
	if err := json.Unmarshal([]byte(c.file("hizo-dev.json")), &plan); err != nil {
		return err
	}
	c.webPort, c.URL = plan.WebPort, fmt.Sprintf("http://localhost:%d", plan.WebPort)
	c.nodes, c.people = map[string]*node{}, map[string]*person{}
	for _, n := range plan.Nodes {
		c.nodes[n.Name] = n
		if n.pid, err = strconv.Atoi(c.file(fmt.Sprintf("nodes/%d/pid", n.Number))); err != nil {
			return err
		}
	}
	c.env = []string{"PATH=" + c.bin + ":" + os.Getenv("PATH"), "HOME=" + c.Dir}
	for _, v := range regexp.MustCompile(`export (HIZO_\w+=)'(.*)'`).FindAllStringSubmatch(c.file("env"), -1) {
		c.env = append(c.env, v[1]+v[2])
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM([]byte(c.file("ca.pem")))
	c.api = &http.Client{Timeout: waitTimeout, Transport: &http.Transport{
		TLSClientConfig: &tls.Config{RootCAs: roots}, ForceAttemptHTTP2: true,
	}}
	return nil
}

// file returns the content of a file in the cluster's directory, or "" if it can't be read.
func (c *Cluster) file(name string) string {
	b, _ := os.ReadFile(filepath.Join(c.Dir, name))
	return strings.TrimSpace(string(b))
}

func (c *Cluster) hizod(log string, args ...string) (pid int, err error) {
	out, err := os.OpenFile(log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return 0, err
	}
	defer out.Close()
	cmd := exec.Command(filepath.Join(c.bin, "hizod"), args...)
	cmd.Stderr, cmd.SysProcAttr = out, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := cmd.Start(); err != nil {
		return 0, err
	}
	c.started = append(c.started, cmd)
	return cmd.Process.Pid, nil
}

func (c *Cluster) stop() {
	for _, cmd := range c.started {
		_ = cmd.Process.Kill() // killing `hizod dev` also stops its nodes
		_ = cmd.Wait()
	}
}

// Command returns a hizo command that runs as the user "admin", who has all roles. The process is
// killed when the test ends.
func (c *Cluster) Command(t testing.TB, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(t.Context(), filepath.Join(c.bin, "hizo"), args...)
	cmd.Env, cmd.SysProcAttr = append(cmd.Env, c.env...), &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	return cmd
}

// Try runs the hizo CLI as the user "admin", and returns its standard output. If the command fails,
// the returned error includes its stderr output.
func (c *Cluster) Try(stdin string, args ...string) (string, error) {
	var said strings.Builder
	cmd := exec.Command(filepath.Join(c.bin, "hizo"), args...)
	cmd.Env, cmd.Stdin, cmd.Stderr = c.env, strings.NewReader(stdin), &said
	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("hizo %s: %w: %s", strings.Join(args, " "), err, &said)
	}
	return string(out), err
}

// HizoIn is like Try, but fails the test if the command fails.
func (c *Cluster) HizoIn(t testing.TB, stdin string, args ...string) string {
	t.Helper()
	out, err := c.Try(stdin, args...)
	must(t, err)
	return out
}

// Hizo is like HizoIn, with empty standard input.
func (c *Cluster) Hizo(t testing.TB, args ...string) string {
	t.Helper()
	return c.HizoIn(t, "", args...)
}

// Call invokes a method such as "ClusterService/Status" through one node's JSON API, as the user
// "admin".
func (c *Cluster) Call(node, method string, request, response any) error {
	body, err := json.Marshal(request)
	if err != nil {
		return err
	}
	r, err := http.NewRequest(http.MethodPost, "https://"+c.nodes[node].Clients+"/hizo.v1."+method,
		bytes.NewReader(body))
	if err != nil {
		return err
	}
	r.Header = http.Header{"Content-Type": {"application/json"}, "Authorization": {"Bearer " + c.file("admin.token")}}
	got, err := c.api.Do(r)
	if err != nil {
		return err
	}
	defer got.Body.Close()
	if body, err = io.ReadAll(got.Body); err != nil || got.StatusCode != http.StatusOK {
		return errors.Join(fmt.Errorf("%s: %s", method, body), err)
	}
	return json.Unmarshal(body, &response)
}

type nodeStatus struct {
	Sealed bool
	Leader string `json:"leaderId"`
}

func (c *Cluster) status(node string) (st nodeStatus, err error) {
	err = c.Call(node, "ClusterService/Status", struct{}{}, &st)
	return st, err
}

// Leader waits for a leader and returns its name.
func (c *Cluster) Leader(t testing.TB) (name string) {
	t.Helper()
	must(t, retry(waitTimeout, func() error {
		for name = range c.nodes {
			if st, _ := c.status(name); st.Leader == name {
				return nil
			}
		}
		return errors.New("no node leads")
	}))
	return name
}

// NodeURL returns the URL of the web UI on one specific node.
func (c *Cluster) NodeURL(name string) string {
	scheme, _, _ := strings.Cut(c.URL, ":")
	return fmt.Sprintf("%s://localhost:%d", scheme, c.webPort+c.nodes[name].Number)
}

// KillLeader kills the leader and returns its name.
func (c *Cluster) KillLeader(t testing.TB) string {
	t.Helper()
	name := c.Leader(t)
	c.Kill(t, name)
	return name
}

// Kill sends SIGKILL to a node. A node of the shared cluster is restarted when the test ends.
func (c *Cluster) Kill(t testing.TB, name string) {
	t.Helper()
	n := c.nodes[name]
	if n.pid == 0 {
		t.Fatalf("%s does not run", name)
	}
	must(t, syscall.Kill(n.pid, syscall.SIGKILL))
	n.pid = 0
	if c.shared {
		t.Cleanup(func() { c.restart(t, name) })
	}
}

// home returns the directory of a node.
func (c *Cluster) home(name string) string {
	return filepath.Join(c.Dir, "nodes", strconv.Itoa(c.nodes[name].Number))
}

// restart starts a killed node, and waits until it is unsealed.
func (c *Cluster) restart(t testing.TB, name string) {
	var err error
	c.nodes[name].pid, err = c.hizod(c.home(name)+"/log", "server", "--config", c.home(name)+"/config.yaml")
	must(t, err)
	must(t, retry(waitTimeout, func() error {
		st, err := c.status(name)
		if st.Sealed || st.Leader == "" {
			return errors.Join(fmt.Errorf("%s has not come back", name), err)
		}
		return nil
	}))
}
