package dev

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/hizo/hizo/cmd/internal/atomicfile"
	"github.com/hizo/hizo/crypto/seal/swtpm"
	"github.com/hizo/hizo/transport/freeport"
)

// clusterDir is the directory of a development cluster:
//
//	hizo-dev.json          the nodes and their addresses; marks the directory as ours
//	lock                   locked by the hizod that runs the cluster
//	env                    environment for shells; exists while the cluster is ready
//	vault.env              environment for clients of Vault
//	ca.pem  trust          the cluster's CA, and the trust file for verifying its audit log
//	admin.password         of the first SecurityEngineer, mode 0600
//	admin.token            that user's token, renewed while the cluster runs, mode 0600
//	key-holders/<i>.key      age identity of key holder i
//	key-holders/<i>.share    share of key holder i, encrypted to that identity
//	backups/               what `hizo backup create` makes
//	nodes/<i>/config.yaml  for `hizod server`
//	nodes/<i>/data/        the node's data directory
//	nodes/<i>/hsm/         its SoftHSM2 token and PIN, or the memory of its software TPM
//	nodes/<i>/join-token   the token with which it joined; used up
//	nodes/<i>/log
//	nodes/<i>/pid          exists while the node runs
//
// The Ready field in hizo-dev.json is set once the setup has finished. Until then the cluster holds
// no user data, so an interrupted setup is discarded and run again.
type clusterDir struct {
	root  string // absolute path of the directory
	shown string // path as shown in messages
	plan  clusterPlan
	lock  *os.File
	tpms  []*swtpm.TPM // software TPMs, which run until Close
}

// clusterPlan is the content of hizo-dev.json.
type clusterPlan struct {
	Format int      `json:"format"`
	Ready  bool     `json:"ready"`
	HSM    string   `json:"hsm"` // softhsm, tpm or software
	Nodes  []member `json:"nodes"`
	// WebPort is the port of the load balancer in front of the web UI. Node i serves the UI
	// directly on port WebPort+i.
	WebPort int `json:"web_port"`
}

const planFormat = 2

// member holds the name and addresses of a node. These values must not change, because the cluster
// uses them to identify the node.
type member struct {
	Number  int    `json:"number"`
	Name    string `json:"name"`
	Clients string `json:"clients"`
	Peers   string `json:"peers"`
	Gossip  string `json:"gossip"`
	Vault   string `json:"vault"`
}

// errForeignDir means that `hizod dev` did not create the directory.
var errForeignDir = errors.New(
	"this directory holds other files: name one that is empty or does not exist, for example --dir ./hizo-dev")

func openDir(cmd *Cmd, out *reporter) (_ *clusterDir, err error) {
	if cmd.Nodes < 0 || cmd.Nodes > maxNodes {
		return nil, fmt.Errorf("--nodes %d: 1 to %d nodes can be started", cmd.Nodes, maxNodes)
	}
	root, err := filepath.Abs(cmd.Dir)
	if err != nil {
		return nil, err
	}
	d := &clusterDir{root: root, shown: shownPath(root)}
	entries, err := os.ReadDir(root)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		if err := os.MkdirAll(root, 0o700); err != nil {
			return nil, err
		}
	case err != nil:
		return nil, err
	case len(entries) > 0 && !isClusterDir(entries):
		return nil, fmt.Errorf("%s: %w", d.shown, errForeignDir)
	}
	if d.lock, err = lockFile(d.path("lock")); err != nil {
		return nil, fmt.Errorf("%s: %w", d.shown, err)
	}
	defer func() {
		if err != nil {
			d.Close()
		}
	}()
	if err := d.readPlan(); err != nil {
		return nil, err
	}
	// Remove any env files that a killed `hizod dev` left behind. Scripts assume that the cluster
	// is ready when these files exist.
	if err := errors.Join(removeFile(d.path("env")), removeFile(d.path("env.ps1"))); err != nil {
		return nil, err
	}
	if d.plan.Ready {
		return d, d.checkFlags(cmd)
	}
	if d.plan.Format != 0 {
		out.step("the setup of this cluster was interrupted; starting over")
	}
	return d, d.create(cmd, out)
}

// Close stops the software TPMs and unlocks the directory. It does not delete the lock file,
// which another process may already have locked.
func (d *clusterDir) Close() {
	for _, t := range d.tpms {
		t.Close()
	}
	d.lock.Close()
}

func (d *clusterDir) path(elem ...string) string {
	return filepath.Join(append([]string{d.root}, elem...)...)
}

func (d *clusterDir) node(i int) string { return d.path("nodes", strconv.Itoa(d.plan.Nodes[i].Number)) }

// isClusterDir reports whether `hizod dev` created the directory with the given entries. That is
// the case if the directory contains hizo-dev.json, or contains nothing but the lock file.
func isClusterDir(entries []fs.DirEntry) bool {
	for _, e := range entries {
		if e.Name() == "hizo-dev.json" {
			return true
		}
	}
	return len(entries) == 1 && entries[0].Name() == "lock"
}

func lockFile(path string) (*os.File, error) {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, err
	}
	if err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		f.Close()
		if errors.Is(err, unix.EWOULDBLOCK) {
			return nil, errors.New(
				"another `hizod dev` is running the cluster in this directory: stop it first, or use another --dir")
		}
		return nil, fmt.Errorf("lock: %w", err)
	}
	return f, nil
}

func (d *clusterDir) readPlan() error {
	data, err := os.ReadFile(d.path("hizo-dev.json"))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	dec := json.NewDecoder(bytes.NewReader(data))
	dec.DisallowUnknownFields()
	if err := dec.Decode(&d.plan); err != nil || d.plan.Format != planFormat || len(d.plan.Nodes) == 0 {
		return fmt.Errorf("%s was not written by this version of hizod dev: use another --dir. "+
			"To keep the secrets, run `hizo secret export` with the version that wrote it, then `hizo secret import`",
			filepath.Join(d.shown, "hizo-dev.json"))
	}
	return nil
}

func (d *clusterDir) writePlan() error {
	data, err := json.MarshalIndent(d.plan, "", "  ")
	if err != nil {
		return err
	}
	return atomicfile.Write(d.path("hizo-dev.json"), append(data, '\n'))
}

// checkFlags returns an error if --nodes or --hsm conflicts with the existing cluster in the
// directory.
func (d *clusterDir) checkFlags(cmd *Cmd) error {
	if cmd.Nodes != 0 && cmd.Nodes != len(d.plan.Nodes) {
		return fmt.Errorf("%s holds a cluster of %d nodes, not of %d; use another --dir", d.shown,
			len(d.plan.Nodes), cmd.Nodes)
	}
	if cmd.HSM != "auto" && cmd.HSM != d.plan.HSM {
		return fmt.Errorf("%s holds a cluster with --hsm %s, not %s; use another --dir", d.shown, d.plan.HSM, cmd.HSM)
	}
	return nil
}

// create deletes any files left by an interrupted setup, and chooses the settings of a new cluster.
func (d *clusterDir) create(cmd *Cmd, out *reporter) error {
	for _, name := range []string{"nodes", "key-holders", "ca.pem", "trust", "admin.password", "admin.token", "env"} {
		if err := os.RemoveAll(d.path(name)); err != nil {
			return err
		}
	}
	kind, err := chooseHSM(cmd.HSM, out)
	if err != nil {
		return err
	}
	if d.plan, err = newPlan(cmp.Or(cmd.Nodes, 3), kind); err != nil {
		return err
	}
	for i := range d.plan.Nodes {
		if err := os.MkdirAll(filepath.Join(d.node(i), "data"), 0o700); err != nil {
			return err
		}
	}
	if err := atomicfile.Write(d.path(".gitignore"), []byte("*\n")); err != nil { // keep the directory out of Git, because it holds all keys of the cluster
		return err
	}
	return d.writePlan()
}

func newPlan(count int, kind string) (clusterPlan, error) {
	ports, err := freeport.Range(5*count + 1)
	if err != nil {
		return clusterPlan{}, err
	}
	addr := func(i int) string { return net.JoinHostPort("127.0.0.1", strconv.Itoa(ports[i])) }
	plan := clusterPlan{Format: planFormat, HSM: kind, WebPort: ports[4*count]}
	for i := range count {
		plan.Nodes = append(plan.Nodes, member{
			Number: i + 1, Name: fmt.Sprintf("n%d", i+1),
			Clients: addr(3 * i), Peers: addr(3*i + 1), Gossip: addr(3*i + 2), Vault: addr(3*count + i),
		})
	}
	return plan, nil
}

// shownPath formats a path for messages. A path inside the working directory is shown as a relative
// path if that is shorter.
func shownPath(root string) string {
	cwd, err := os.Getwd()
	if err != nil {
		return root
	}
	rel, err := filepath.Rel(cwd, root)
	if err != nil || len(rel) >= len(root) || strings.HasPrefix(rel, "..") {
		return root
	}
	return rel
}

// removeFile removes a file if it exists.
func removeFile(path string) error {
	if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}
