package testbed

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"syscall"
	"text/template"
	"time"

	"filippo.io/age"
	"filippo.io/age/armor"

	"github.com/hizo/hizo/api/bootstrap"
	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/chaos/disk"
	"github.com/hizo/hizo/chaos/probe"
	"github.com/hizo/hizo/crypto/seal/softhsm"
)

// Config configures a Cluster.
type Config struct {
	Dir   string // working directory; must be empty for New
	Hizod string // path of the hizod binary
	Hizo  string // path of the hizo binary; needed only for NewCLI
	Nodes int
	HSM   string // "softhsm" or "software"; may also be "auto" if Loopback is set
	// Loopback makes Launch run the nodes on 127.0.0.1, with the settings of `hizod dev`. This
	// needs no privileges, and works with a hizod from any commit. The Config fields below are then
	// ignored, and the Cluster's Net, Trust, Password and Shares fields stay unset.
	Loopback bool
	// Probed means that hizod was built with failpoints and an adjustable clock (see chaos/probed).
	Probed bool
	// Disks puts each data directory on a simulated disk that can fail (package disk).
	Disks bool
	// Splice makes followers forward client connections to the leader.
	Splice bool
	// SnapshotMiB is the value of the raft.snapshot_mib setting. The default is 1, so that nodes
	// take snapshots even in a short run.
	SnapshotMiB int
	// WAN sets raft.profile to wan.
	WAN bool
	// Preferred is the number of the node that has raft.preferred_leader set, or 0 for none.
	Preferred int
	// Metrics makes the nodes serve metrics at Node.MetricsURL.
	Metrics bool
}

// Threshold is the number of key shares needed to unseal the cluster. There are three shares in
// total.
const Threshold = 2

// Cluster is a cluster in the testbed.
type Cluster struct {
	Config
	Net   *Network
	Nodes []*Node
	CA    []byte
	Trust string // content of the trust file, which is used to verify audit logs and backups
	// Admin is a client with the roles SecurityEngineer, Operator and Auditor. Its token stays
	// valid for the whole run.
	Admin *client.Client
	token string

	Password string   // password of the user "admin"
	Shares   []string // the key holders' key shares

	externalClients atomic.Int32
	clientGate      sync.RWMutex // locked by PauseClients

	mu        sync.Mutex
	destroyed map[*Node]string // nodes whose disk was destroyed, and by which fault; see member.go
}

var nodeConfig = template.Must(template.New("config").Parse(`node: {{.Name}}
data_dir: {{.Dir}}/data
peers: {listen: ":{{.Peer}}", advertise: "{{.Addr}}:{{.Peer}}"}
clients: {listen: ":{{.Client}}", advertise: "{{.Addr}}:{{.Client}}", splice: {{.Splice}}}
gossip: {listen: "{{.Addr}}:{{.Gossip}}", allowed_cidrs: [10.77.0.0/24]}
{{if .Label}}seal:
  type: pkcs11
  pkcs11: {module: "{{.Module}}", token_label: {{.Label}}, pin_file: "{{.PIN}}"}
{{else}}seal: {type: software}
{{end}}{{if .Join}}join: {token_file: "{{.Dir}}/join-token"}
{{end}}raft: {snapshot_mib: {{.Snapshot}}{{if .WAN}}, profile: wan{{end}}{{if .Preferred}}, preferred_leader: true{{end}} }
backup: {directory: "{{.Backups}}"}
{{if .Metrics}}observe: {listen: "{{.Addr}}:` + metricsPort + `"}
{{end}}log: {level: info}
`))

// New creates the directories and starts the nodes. Call Bootstrap to form a cluster from them.
func New(cfg Config) (*Cluster, error) {
	net, err := NewNetwork(cfg.Nodes)
	if err != nil {
		return nil, err
	}
	c := &Cluster{Config: cfg, Net: net, Password: rand.Text(), destroyed: map[*Node]string{}}
	if err := os.MkdirAll(c.Backups(), 0o700); err != nil {
		return nil, err
	}
	for i := 1; i <= cfg.Nodes; i++ {
		n := &Node{
			Number: i, Name: fmt.Sprintf("n%d", i), hizod: cfg.Hizod, Dir: filepath.Join(cfg.Dir,
				fmt.Sprintf("n%d", i)),
		}
		if err := os.MkdirAll(n.Dir, 0o700); err != nil {
			return nil, err
		}
		if cfg.Probed {
			page := n.Path("control")
			if n.Control, err = probe.Open(page); err != nil {
				return nil, err
			}
			n.env = append(n.env, probe.Env+"="+page)
		}
		if cfg.Disks {
			if err := errors.Join(os.Mkdir(n.Path("disk"), 0o700), os.Mkdir(n.Path("data"), 0o700)); err != nil {
				return nil, err
			}
			if n.Disk, err = disk.Mount(n.Path("disk"), n.Path("data")); err != nil {
				return nil, err
			}
		}
		values := map[string]any{
			"Name": n.Name, "Dir": n.Dir, "Addr": Addr(i), "Peer": PeerPort, "Client": ClientPort, "Gossip": GossipPort,
			"Join": i > 1, "Backups": c.Backups(),
			"Label": "", "Module": "", "PIN": "", "Splice": cfg.Splice, "Snapshot": cmp.Or(cfg.SnapshotMiB, 1),
			"WAN": cfg.WAN, "Preferred": cfg.Preferred == i, "Metrics": cfg.Metrics,
		}
		if cfg.HSM == "softhsm" {
			token, err := softhsm.Provision(n.Path("hsm"), "hizo-"+n.Name)
			if err != nil {
				return nil, err
			}
			n.env = append(n.env, token.Env())
			values["Label"], values["Module"], values["PIN"] = token.Label, token.Module, token.PINFile
		}
		var b bytes.Buffer
		if err := nodeConfig.Execute(&b, values); err != nil {
			return nil, err
		}
		if err := os.WriteFile(n.Path("config.yaml"), b.Bytes(), 0o600); err != nil {
			return nil, err
		}
		c.Nodes = append(c.Nodes, n)
	}
	for _, n := range c.Nodes {
		if err := n.Start(); err != nil {
			return nil, errors.Join(err, c.Close())
		}
	}
	return c, nil
}

// Backups returns the directory in which all nodes store backups.
func (c *Cluster) Backups() string { return filepath.Join(c.Dir, "backups") }

// Addrs returns the client addresses of all nodes.
func (c *Cluster) Addrs() []string {
	addrs := make([]string, 0, len(c.Nodes))
	for _, n := range c.Nodes {
		addrs = append(addrs, n.ClientAddr())
	}
	return addrs
}

// Client returns a client with this token, or an unauthenticated client if token is empty.
func (c *Cluster) Client(token string) (*client.Client, error) {
	cfg := client.Config{Addrs: c.Addrs(), CA: c.CA, ConnectTimeout: 2 * time.Second, Sending: c.awaitResume}
	if token != "" {
		cfg.Token = client.Token(token)
	}
	return client.New(cfg)
}

// PauseClients blocks the calls of c.Admin and of all clients created by Client and JobClient,
// until resume is called. The deadlines of blocked calls are not extended.
func (c *Cluster) PauseClients() (resume func()) {
	c.clientGate.Lock()
	return c.clientGate.Unlock
}

func (c *Cluster) awaitResume(string) {
	c.clientGate.RLock()
	defer c.clientGate.RUnlock()
}

// Bootstrap initializes the cluster on the first node, creates the administrator, and joins the
// other nodes. It returns when every node is a voter and holds a key share.
func (c *Cluster) Bootstrap(ctx context.Context) error {
	first := c.Nodes[0]
	var file bootstrap.File
	if err := Await(ctx, "n1 can be initialized", func(context.Context) (err error) {
		file, err = bootstrap.Read(first.Path("data", "bootstrap"))
		return err
	}); err != nil {
		return err
	}
	pin, err := file.Pin()
	if err != nil {
		return err
	}
	var keyHolders []string
	var identities []age.Identity
	for range 3 {
		id, err := age.GenerateHybridIdentity()
		if err != nil {
			return err
		}
		keyHolders, identities = append(keyHolders, id.Recipient().String()), append(identities, id)
	}
	pinned, err := client.New(client.Config{Addrs: []string{first.ClientAddr()}, PinnedKey: &pin})
	if err != nil {
		return err
	}
	defer pinned.Close()
	init, err := pinned.Cluster().Init(ctx, &hizov1.InitRequest{
		BootstrapToken: file.Token, Name: "chaos", KeyHolders: keyHolders, Threshold: Threshold,
	})
	if err != nil {
		return fmt.Errorf("init: %w", err)
	}
	c.CA, c.Trust = init.GetCaPem(), init.GetTrust()
	for _, file := range init.GetKeyHolderShares() {
		opened, err := age.Decrypt(armor.NewReader(bytes.NewReader(file)), identities...)
		if err != nil {
			return err
		}
		share, err := io.ReadAll(opened)
		if err != nil {
			return err
		}
		c.Shares = append(c.Shares, string(bytes.TrimSpace(share)))
	}
	anonymous, err := c.Client("")
	if err != nil {
		return err
	}
	defer anonymous.Close()

	var login *hizov1.LoginResponse
	if err := Await(ctx, "the administrator is enrolled", func(context.Context) (err error) {
		login, err = anonymous.Auth().Enroll(ctx, &hizov1.EnrollRequest{
			Code: init.GetEnrollmentCode(), User: "admin", Password: []byte(c.Password), ClientKey: ClientKey(),
		})
		return err
	}); err != nil {
		return err
	}
	c.token = login.GetToken()
	if c.Admin, err = c.Client(c.token); err != nil {
		return err
	}
	for _, role := range []string{"Operator", "Auditor"} {
		if _, err := c.Admin.Identities().GrantRole(ctx, &hizov1.RoleRequest{Role: role, Name: "admin"}); err != nil {
			return err
		}
	}
	if _, err := c.Admin.Vaults().CreateVault(ctx, &hizov1.CreateVaultRequest{Name: "ballast"}); err != nil {
		return err
	}
	// Shorten the time until a new member becomes a voter, because test runs are short.
	if _, err := c.Admin.Cluster().SetMembership(ctx,
		&hizov1.SetMembershipRequest{StabilizeMs: new(int64(500))}); err != nil {
		return err
	}
	for _, n := range c.Nodes[1:] {
		if err := c.admit(ctx, n); err != nil {
			return err
		}
	}
	return c.AwaitHealthy(ctx)
}

// AwaitHealthy waits until every node is an unsealed voter that holds a key share, and all nodes
// report the same leader.
func (c *Cluster) AwaitHealthy(ctx context.Context) error {
	return Await(ctx, "the cluster is healthy", func(ctx context.Context) error {
		leader := ""
		for _, n := range c.Nodes {
			st, err := c.Status(ctx, n)
			switch {
			case err != nil:
				return fmt.Errorf("%s: %w", n.Name, err)
			case st.GetSealed() || st.GetLeaderId() == "":
				return fmt.Errorf("%s: sealed %v, leader %q", n.Name, st.GetSealed(), st.GetLeaderId())
			case leader != "" && st.GetLeaderId() != leader:
				return fmt.Errorf("two leaders: %s and %s", leader, st.GetLeaderId())
			}
			leader = st.GetLeaderId()
		}
		members, err := c.Admin.Cluster().Members(ctx, &hizov1.MembersRequest{})
		if err != nil {
			return err
		}
		for _, m := range members.GetMembers() {
			if !m.GetVoter() || !m.GetHoldsShare() {
				return fmt.Errorf("%s: voter %v, holds a share %v", m.GetId(), m.GetVoter(), m.GetHoldsShare())
			}
		}
		if len(members.GetMembers()) != len(c.Nodes) {
			return fmt.Errorf("%d members", len(members.GetMembers()))
		}
		return nil
	})
}

// Status returns the status of one node.
func (c *Cluster) Status(ctx context.Context, n *Node) (*hizov1.StatusResponse, error) {
	one, err := c.Admin.Node(n.ClientAddr())
	if err != nil {
		return nil, err
	}
	defer one.Close()
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	return one.Cluster().Status(ctx, &hizov1.StatusRequest{})
}

// Leader returns the node that a majority reports as the leader, or nil.
func (c *Cluster) Leader(ctx context.Context) *Node {
	votes := map[string]int{}
	for _, n := range c.Nodes {
		if st, err := c.Status(ctx, n); err == nil {
			votes[st.GetLeaderId()]++
		}
	}
	for _, n := range c.Nodes {
		if votes[n.Name] > len(c.Nodes)/2 {
			return n
		}
	}
	return nil
}

// GrowLog grows the Raft log by writing a value of size bytes to a dedicated vault.
func (c *Cluster) GrowLog(ctx context.Context, size int) error {
	return Put(ctx, c.Admin, "ballast", "zeros", "f", make([]byte, size))
}

// Token returns the token of the administrator.
func (c *Cluster) Token() string { return c.token }

// Close kills all processes and unmounts all disks. It may be called more than once.
func (c *Cluster) Close() error {
	var errs []error
	if c.Admin != nil {
		errs = append(errs, c.Admin.Close())
		c.Admin = nil
	}
	for _, n := range c.Nodes {
		errs = append(errs, n.Stop(syscall.SIGKILL))
		if n.Disk != nil {
			errs = append(errs, n.Disk.Close())
			n.Disk = nil
		}
	}
	return errors.Join(errs...)
}
