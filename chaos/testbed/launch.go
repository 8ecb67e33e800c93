package testbed

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/hizo/hizo/crypto/seal/softhsm"
)

const launchTimeout = 5 * time.Minute

// Launch starts a new cluster in cfg.Dir/cluster, which it empties first. It returns when all nodes
// are unsealed voters and the administrator is logged in. Call Isolate first, unless cfg.Loopback
// is set.
func Launch(ctx context.Context, cfg Config) (c *Cluster, err error) {
	ctx, cancel := context.WithTimeout(ctx, launchTimeout)
	defer cancel()
	program, err := os.ReadFile(cfg.Hizod)
	if err != nil {
		return nil, err
	}
	if cfg.Dir, err = filepath.Abs(filepath.Join(cfg.Dir, "cluster")); err != nil {
		return nil, err
	}
	// The nodes run a private copy of hizod, so that rebuilding hizod during a run does not affect
	// nodes that restart.
	cfg.Hizod = filepath.Join(cfg.Dir, "hizod")
	if err := errors.Join(os.RemoveAll(cfg.Dir), os.MkdirAll(cfg.Dir, 0o700),
		os.WriteFile(cfg.Hizod, program, 0o700)); err != nil {
		return nil, err
	}
	if cfg.Loopback {
		c = &Cluster{Config: cfg}
		err = c.startOnLoopback(ctx)
	} else {
		if c, err = New(cfg); err != nil {
			return nil, err
		}
		err = c.Bootstrap(ctx)
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("launch a cluster in %s: %w", cfg.Dir, err), c.Close())
	}
	return c, nil
}

// startOnLoopback runs `hizod dev` only to create the cluster, and then starts the node processes
// directly.
func (c *Cluster) startOnLoopback(ctx context.Context) error {
	dir := filepath.Join(c.Dir, "dev")
	dev := exec.CommandContext(ctx, c.Hizod, "dev", "--nodes", strconv.Itoa(c.Config.Nodes), "--dir", dir,
		"--hsm", c.HSM,
		"--exec", `echo "$HIZO_ADDRS"`)
	var stderr bytes.Buffer
	dev.Stderr = &stderr
	dev.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGTERM}
	addrs, err := dev.Output()
	if err != nil {
		return fmt.Errorf("hizod dev: %w\n%s", err, &stderr)
	}
	if c.CA, err = os.ReadFile(filepath.Join(dir, "ca.pem")); err != nil {
		return err
	}
	token, err := os.ReadFile(filepath.Join(dir, "admin.token"))
	if err != nil {
		return err
	}
	c.token = strings.TrimSpace(string(token))
	for i, addr := range strings.Split(strings.TrimSpace(string(addrs)), ",") {
		n := &Node{
			Number: i + 1, Name: fmt.Sprint("n", i+1), Dir: filepath.Join(dir, "nodes", strconv.Itoa(i+1)),
			hizod: c.Hizod, loopbackAddr: addr,
		}
		n.env = []string{softhsm.ConfEnv + "=" + n.Path("hsm", "softhsm2.conf")}
		c.Nodes = append(c.Nodes, n)
		if err := n.Start(); err != nil {
			return err
		}
	}
	if c.Admin, err = c.Client(c.token); err != nil {
		return err
	}
	return c.AwaitHealthy(ctx)
}

// Restart kills all nodes, starts them again, and waits until the cluster is healthy. It returns
// how long the cluster took to become healthy after the start.
func (c *Cluster) Restart(ctx context.Context) (took time.Duration, err error) {
	for _, n := range c.Nodes {
		err = errors.Join(err, n.Stop(syscall.SIGKILL))
	}
	begun := time.Now()
	for _, n := range c.Nodes {
		err = errors.Join(err, n.Start())
	}
	ctx, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()
	err = errors.Join(err, c.AwaitHealthy(ctx))
	return time.Since(begun), err
}

// AwaitLeader waits until a majority of the nodes report the same leader, and returns it.
func (c *Cluster) AwaitLeader(ctx context.Context) (leader *Node, err error) {
	err = Await(ctx, "there is a leader", func(ctx context.Context) error {
		if leader = c.Leader(ctx); leader == nil {
			return errors.New("no majority reports the same leader")
		}
		return nil
	})
	return leader, err
}
