package dev

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/hizo/hizo/api/bootstrap"
	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/display"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/internal/atomicfile"
	"github.com/hizo/hizo/transport/freeport"
)

const (
	adminUser       = "admin"
	keyHolderCount  = 3
	unsealThreshold = 2              // number of key holders required to unseal the cluster
	tokenTTL        = 12 * time.Hour // token lifetime; the token is renewed after half of it
)

// localCluster is a development cluster that runs on this machine.
type localCluster struct {
	dir     *clusterDir
	out     *reporter
	nodes   []*process
	client  *client.Client
	expires time.Time // when the token in the file admin.token expires
}

// start starts all nodes. A node's addresses are fixed, so start first checks that no other program
// is listening on them.
func (c *localCluster) start(ctx context.Context) error {
	for _, n := range c.nodes {
		for _, addr := range []string{n.Clients, n.Peers, n.Gossip, n.Vault, c.dir.plan.webAddr(n.Number)} {
			_, port, err := net.SplitHostPort(addr)
			if err != nil {
				return err
			}
			if p, err := strconv.Atoi(port); err != nil || !freeport.IsFree(p) {
				return fmt.Errorf("node %s: another program uses %s: stop that program, or use another --dir", n.Name,
					addr)
			}
		}
	}
	for _, n := range c.nodes {
		if err := context.Cause(ctx); err != nil {
			return err
		}
		if err := n.start(); err != nil {
			return err
		}
	}
	kind := map[string]string{
		"software": "keys in files", "softhsm": "keys in SoftHSM2 tokens", "tpm": "keys in software TPMs",
	}[c.dir.plan.HSM]
	c.out.step("%s started, %s", display.Plural(len(c.nodes), "server process"), kind)
	return nil
}

func (c *localCluster) stop() error {
	err := stopNodes(c.nodes, stopTimeout)
	if c.client != nil {
		err = errors.Join(err, c.client.Close())
	}
	return err
}

// bringUp returns when all nodes are unsealed members of the cluster.
func (c *localCluster) bringUp(ctx context.Context) (err error) {
	defer func() {
		// A call to a node that has exited only reports an unreachable address. The log has the cause.
		for _, n := range c.nodes {
			if err != nil && !n.running() {
				err = n.failure()
				return
			}
		}
	}()
	ctx, cancel := context.WithTimeoutCause(ctx, setupTimeout,
		fmt.Errorf("the cluster was not ready within %v: see the nodes' logs in %s", setupTimeout,
			filepath.Join(c.dir.shown, "nodes")))
	defer cancel()
	if c.dir.plan.Ready {
		return c.resume(ctx)
	}
	if err := c.initialize(ctx); err != nil {
		return err
	}
	if err := c.enroll(ctx); err != nil {
		return err
	}
	if err := c.join(ctx); err != nil {
		return err
	}
	if err := c.awaitMembers(ctx); err != nil {
		return err
	}
	c.dir.plan.Ready = true
	return c.dir.writePlan()
}

// initialize initializes the cluster on the first node. It saves the unseal shares and the first
// user's enrollment code, because the cluster returns them only once.
func (c *localCluster) initialize(ctx context.Context) error {
	first := c.nodes[0]
	var file bootstrap.File
	err := first.waitFor(ctx, "it can be initialized", func() (ok bool, err error) {
		if file, err = bootstrap.Read(filepath.Join(first.config.data, "bootstrap")); err != nil {
			return false, err
		}
		// Also check that the port is open, because the node writes the bootstrap file before it
		// listens.
		conn, err := net.DialTimeout("tcp", file.Address, time.Second)
		if err != nil {
			return false, err
		}
		return true, conn.Close()
	})
	if err != nil {
		return err
	}
	pin, err := file.Pin()
	if err != nil {
		return err
	}
	recipients, err := c.dir.newKeyHolders(keyHolderCount)
	if err != nil {
		return err
	}
	pinned, err := client.New(client.Config{Addrs: []string{file.Address}, PinnedKey: &pin})
	if err != nil {
		return err
	}
	defer pinned.Close()
	response, err := pinned.Cluster().Init(ctx, &hizov1.InitRequest{
		BootstrapToken: file.Token, Name: "development", KeyHolders: recipients, Threshold: unsealThreshold,
	})
	if err != nil {
		return fmt.Errorf("initialize: %w", err)
	}
	if err := c.dir.saveInitResponse(response); err != nil {
		return err
	}
	c.out.step("cluster initialized on %s; the shares of %d key holders are in %s, and any %d of them unseal it",
		first.Name, keyHolderCount, filepath.Join(c.dir.shown, "key-holders"), unsealThreshold)
	if c.client, err = c.dir.client(); err != nil {
		return err
	}
	// Wait until the node is reachable again. The node gets its TLS certificate from the new
	// cluster CA only after the Init RPC has returned.
	if err := c.awaitUnsealed(ctx, first); err != nil {
		return err
	}
	return atomicfile.Write(c.dir.path("enrollment"), []byte(response.EnrollmentCode+"\n"))
}

// enroll creates the first user, who has the SecurityEngineer role, and also grants that user the
// Operator and Auditor roles.
func (c *localCluster) enroll(ctx context.Context) error {
	code, err := readSecretLine(c.dir.path("enrollment"))
	if err != nil {
		return err
	}
	password := rand.Text()
	if err := atomicfile.Write(c.dir.path("admin.password"), []byte(password+"\n")); err != nil {
		return err
	}
	key := make([]byte, 32)
	rand.Read(key)
	login, err := c.client.Auth().Enroll(ctx, &hizov1.EnrollRequest{
		Code: code, User: adminUser, Password: []byte(password), ClientKey: key,
	})
	if err != nil {
		return fmt.Errorf("create the first SecurityEngineer: %w", err)
	}
	if err := c.saveToken(login); err != nil {
		return err
	}
	for _, role := range []string{"Operator", "Auditor"} {
		if _, err := c.client.Identities().GrantRole(ctx,
			&hizov1.RoleRequest{Role: role, Name: adminUser}); err != nil {
			return fmt.Errorf("grant %s to %s: %w", role, adminUser, err)
		}
	}
	c.out.step("user %s created, with the roles SecurityEngineer, Operator and Auditor", adminUser)
	return removeFile(c.dir.path("enrollment"))
}

// join adds all nodes except the first to the cluster. For each node, it issues a join token that
// is bound to the node's identity key, waits until the node has joined, and then approves that key.
func (c *localCluster) join(ctx context.Context) error {
	keys := make(map[string]string)
	for _, n := range c.nodes[1:] {
		var key string
		err := n.waitFor(ctx, "it has an identity", func() (ok bool, err error) {
			key, err = readSecretLine(filepath.Join(n.config.data, "identity"))
			return len(key) == 64, err // a shorter fingerprint means that the node is still writing the file
		})
		if err != nil {
			return err
		}
		token, err := c.client.Cluster().CreateJoinToken(ctx,
			&hizov1.JoinTokenRequest{Node: n.Name, KeyFingerprint: key})
		if err != nil {
			return fmt.Errorf("join token for %s: %w", n.Name, err)
		}
		if err := atomicfile.Write(filepath.Join(n.dir, "join-token"), []byte(token.Token+"\n")); err != nil {
			return err
		}
		keys[n.Name] = key
	}
	for _, n := range c.nodes[1:] {
		err := n.waitFor(ctx, "it has joined", func() (bool, error) {
			members, err := c.members(ctx)
			return members[n.Name] != nil, err
		})
		if err != nil {
			return err
		}
		if _, err := c.client.Cluster().Approve(ctx,
			&hizov1.ApproveRequest{Node: n.Name, KeyFingerprint: keys[n.Name]}); err != nil {
			return fmt.Errorf("approve %s: %w", n.Name, err)
		}
		c.out.step("%s joined, and its key is approved", n.Name)
	}
	return nil
}

// awaitMembers waits until every node is unsealed, is a Raft voter, and holds a key share for
// automatic unsealing.
func (c *localCluster) awaitMembers(ctx context.Context) error {
	for _, n := range c.nodes {
		err := n.waitFor(ctx, "it is a voter with a share", func() (bool, error) {
			members, err := c.members(ctx)
			return members[n.Name].GetVoter() && members[n.Name].GetHoldsShare(), err
		})
		if err != nil {
			return err
		}
		if err := c.awaitUnsealed(ctx, n); err != nil {
			return err
		}
	}
	switch len(c.nodes) {
	case 1:
		c.out.step("unsealed; after a restart this node unseals itself, which only development mode allows")
	default:
		c.out.step("%d voters, all unsealed; after a restart they unseal each other, without key holders", len(c.nodes))
	}
	return nil
}

func (c *localCluster) members(ctx context.Context) (map[string]*hizov1.Member, error) {
	response, err := c.client.Cluster().Members(ctx, &hizov1.MembersRequest{})
	if err != nil {
		return nil, err
	}
	byName := make(map[string]*hizov1.Member)
	for _, m := range response.Members {
		byName[m.Id] = m
	}
	return byName, nil
}

func (c *localCluster) awaitUnsealed(ctx context.Context, n *process) error {
	one, err := c.client.Node(n.Clients)
	if err != nil {
		return err
	}
	defer one.Close()
	return n.waitFor(ctx, "it is unsealed", func() (bool, error) {
		status, err := NodeStatus(ctx, one)
		return status.GetInitialized() && !status.GetSealed() && status.GetLeaderId() != "", err
	})
}

// NodeStatus returns the status of one node. It times out after two seconds.
func NodeStatus(ctx context.Context, one *client.Client) (*hizov1.StatusResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	return one.Cluster().Status(ctx, &hizov1.StatusRequest{})
}

// renewToken logs in again whenever half of the token's lifetime has passed.
func (c *localCluster) renewToken(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(max(time.Until(c.expires)/2, time.Minute)):
		}
		if err := c.login(ctx); err != nil && ctx.Err() == nil {
			c.out.warn("the token in admin.token could not be renewed: %v", err)
		}
	}
}

func (c *localCluster) login(ctx context.Context) error {
	password, err := readSecretLine(c.dir.path("admin.password"))
	if err != nil {
		return err
	}
	login, err := c.client.Auth().Login(ctx, &hizov1.LoginRequest{
		User: adminUser, Password: []byte(password), TtlSeconds: int64(tokenTTL.Seconds()),
	})
	if err != nil {
		return fmt.Errorf("login of %s: %w", adminUser, err)
	}
	return c.saveToken(login)
}

func (c *localCluster) saveToken(login *hizov1.LoginResponse) error {
	c.expires = time.Unix(login.ExpiresUnix, 0)
	return atomicfile.Write(c.dir.path("admin.token"), []byte(login.Token+"\n"))
}

// watch reports each node that exits. If endWithLast is true, watch calls cancel once all nodes
// have exited.
func (c *localCluster) watch(ctx context.Context, cancel context.CancelCauseFunc, endWithLast bool) {
	var mu sync.Mutex
	left := len(c.nodes)
	var all sync.WaitGroup
	for _, n := range c.nodes {
		all.Go(func() {
			select {
			case <-ctx.Done():
				return
			case <-n.done:
			}
			mu.Lock()
			defer mu.Unlock()
			left--
			c.out.step("%s (process %d) %s; %d of %d nodes run", n.Name, n.pid(), n.exitStatus(), left, len(c.nodes))
			if endWithLast && left > 0 {
				c.out.step("to start it again: %s", n.command())
			}
			if endWithLast && left == 0 {
				cancel(errors.New("all nodes have exited: see their logs"))
			}
		})
	}
	all.Wait()
}

// command returns the command line that starts the node by hand.
func (n *process) command() string {
	words := make([]string, 0, len(n.config.env)+4)
	for _, v := range n.config.env {
		name, value, _ := strings.Cut(v, "=")
		words = append(words, name+"="+shellWord(value))
	}
	return strings.Join(append(words, shellWord(n.exe), "server", "--config", shellWord(n.config.path)), " ")
}

// readSecretLine reads a secret from a small, single-line file.
func readSecretLine(path string) (string, error) {
	data, err := os.ReadFile(path)
	if err != nil {
		return "", err
	}
	return strings.TrimSpace(string(data)), nil
}
