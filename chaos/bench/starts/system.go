package starts

import (
	"context"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/go-jose/go-jose/v4"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/chaos/bench/internal/baseline"
	"github.com/hizo/hizo/chaos/bench/internal/harness"
	"github.com/hizo/hizo/chaos/testbed"
)

// Names of the systems in the report.
const (
	hizoNow    = "Hizo"
	hizoBefore = "Hizo before"
	vaultUsual = "Vault"      // Vault with a service token, and one secret per value
	vaultBest  = "Vault best" // Vault with a batch token, and all values in one secret
)

// valueCounts lists the numbers of values per job for which CPU time is measured. All other
// measurements use usualValues.
var valueCounts = []int{1, usualValues, maxValues}

const usualValues, maxValues = 10, 50

type object = baseline.Object

// variable returns the name of the i-th variable.
func variable(i int) string { return fmt.Sprintf("V%02d", i) }

// secretPath returns the path of the secret that holds the value of a variable.
func secretPath(variable string) string { return strings.ToLower(variable) }

// valueOf returns the expected 64-byte value of a variable.
func valueOf(variable string) string { return variable + strings.Repeat("v", 64-len(variable)) }

// system is a running cluster. Either hizo or vault is set.
type system struct {
	name, version string
	hizo          *testbed.Cluster
	command       string // path of the hizo command; may be empty
	workloads     int    // number of workloads that newTarget has created
	vault         *baseline.Vault
	close         func()
}

// launch starts the systems and stores the secrets in them.
func (b *bench) launch(ctx context.Context) error {
	for i, build := range []struct{ name, hizod, hizo string }{
		{hizoNow, b.Hizod, b.hizo}, {hizoBefore, b.before, b.beforeHizo},
	} {
		if build.hizod == "" {
			continue
		}
		cfg := b.Config
		cfg.Hizod, cfg.Dir = build.hizod, filepath.Join(b.Dir, fmt.Sprint("hizo", i))
		c, err := testbed.Launch(ctx, cfg)
		if err != nil {
			return fmt.Errorf("%s: %w", build.hizod, err)
		}
		b.systems = append(b.systems, &system{
			name: build.name, version: strings.TrimPrefix(harness.CommitOf(build.hizod), "hizod-at-"),
			hizo: c, command: build.hizo, close: func() { c.Close() },
		})
		if err := b.fillHizo(ctx, c); err != nil {
			return fmt.Errorf("%s: %w", build.hizod, err)
		}
	}
	if b.vault == "" {
		return nil
	}
	v, err := baseline.StartVault(ctx, b.vault, filepath.Join(b.Dir, "vault"))
	if err != nil {
		return fmt.Errorf("%s: %w", b.vault, err)
	}
	b.systems = append(b.systems, &system{name: vaultUsual, version: v.Version, vault: v, close: v.Kill},
		&system{name: vaultBest, version: v.Version, vault: v, close: func() {}})
	return b.fillVault(ctx, v)
}

func (b *bench) fillHizo(ctx context.Context, c *testbed.Cluster) error {
	keys, err := json.Marshal(jose.JSONWebKeySet{Keys: []jose.JSONWebKey{b.issuer.key.Public()}})
	if err != nil {
		return err
	}
	if _, err := c.Admin.Issuers().PutIssuer(ctx, &hizov1.PutIssuerRequest{Issuer: &hizov1.Issuer{
		Name: "kubernetes", Url: issuerURL, Audiences: []string{audience}, Keys: keys,
	}}); err != nil {
		return err
	}
	if _, err := c.Admin.Vaults().CreateVault(ctx, &hizov1.CreateVaultRequest{Name: "bench"}); err != nil {
		return err
	}
	return putValues(ctx, c.Admin, "bench", maxValues)
}

// putValues stores the secrets of the first n variables in a vault.
func putValues(ctx context.Context, admin *client.Client, vault string, n int) error {
	return harness.Repeat(ctx, n, 8, func(ctx context.Context, i int) error {
		name := variable(i)
		return testbed.Put(ctx, admin, vault, secretPath(name), "value", []byte(valueOf(name)))
	})
}

func (b *bench) fillVault(ctx context.Context, v *baseline.Vault) error {
	key, err := x509.MarshalPKIXPublicKey(b.issuer.key.Public().Key)
	if err != nil {
		return err
	}
	post := func(path string, in object) {
		if err == nil {
			err = v.Admin(ctx, path, in, nil)
		}
	}
	post("sys/auth/jwt", object{"type": "jwt"})
	post("auth/jwt/config", object{
		"bound_issuer":           issuerURL,
		"jwt_validation_pubkeys": []string{string(pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: key}))},
	})
	post("sys/policies/acl/job", object{"policy": `path "bench/data/*" { capabilities = ["read"] }`})
	for _, kind := range []string{"service", "batch"} {
		post("auth/jwt/role/"+kind, object{
			"role_type": "jwt", "user_claim": "sub", "bound_audiences": []string{audience},
			"bound_claims":   object{"/kubernetes.io/namespace": "ml", "/kubernetes.io/serviceaccount/name": "job"},
			"token_policies": []string{"job"}, "token_type": kind, "token_ttl": "1h",
		})
	}
	all := object{}
	for i := range maxValues {
		name := variable(i)
		all[name] = valueOf(name)
		post("bench/data/"+secretPath(name), object{"data": object{name: valueOf(name)}})
		if slices.Contains(valueCounts, i+1) {
			post(fmt.Sprint("bench/data/all", i+1), object{"data": all})
		}
	}
	return err
}

// state describes the current leader of a system.
type state struct {
	node  int // index of the leader among the nodes
	addr  string
	pid   int
	term  uint64 // Raft term; 0 for Vault
	index uint64 // index of the last applied Raft entry
}

func (s *system) state(ctx context.Context) (st state, err error) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	err = testbed.Await(ctx, s.name+" has a leader", func(ctx context.Context) error {
		if s.vault != nil {
			var leader struct {
				Address string `json:"leader_address"`
				Index   uint64 `json:"raft_applied_index"`
			}
			err := s.vault.Admin(ctx, "sys/leader", nil, &leader)
			i := slices.Index(s.vault.Addrs, strings.TrimPrefix(leader.Address, "https://"))
			if i < 0 {
				return errors.Join(errors.New("no leader is known"), err)
			}
			st = state{node: i, addr: s.vault.Addrs[i], pid: s.vault.PIDs()[i], index: leader.Index}
			return nil
		}
		for i, n := range s.hizo.Nodes {
			if !n.Running() {
				continue
			}
			if status, err := s.hizo.Status(ctx, n); err == nil && status.GetRole() == "leader" {
				st = state{i, n.ClientAddr(), n.PID(), status.GetTerm(), status.GetAppliedIndex()}
				return nil
			}
		}
		return errors.New("no node reports that it is the leader")
	})
	return st, err
}

// newTarget prepares a system for jobs that log in at the leader with a JWT. For Hizo, it creates a
// new workload, so that each measurement starts with unused per-workload limits.
func (b *bench) newTarget(ctx context.Context, s *system, values int) (t target, leader state, err error) {
	t = target{System: s.name, Values: values, Workload: "job"}
	if s.vault != nil {
		t.CA = s.vault.PKI.CAPEM
	} else {
		s.workloads++
		t.CA, t.Workload = s.hizo.CA, fmt.Sprint("job", s.workloads)
		if s.name != hizoBefore { // the baseline's workloads belong to no vault
			t.Workload = "bench/" + t.Workload
		}
		if err := createWorkload(ctx, s.hizo.Admin, "bench", t.Workload, values); err != nil {
			return t, leader, err
		}
	}
	if t.Credentials, err = b.issuer.tokens(path.Base(t.Workload)); err != nil {
		return t, leader, err
	}
	leader, err = s.state(ctx)
	t.Addrs = []string{leader.addr}
	return t, leader, err
}

// createWorkload creates a workload, a JWT login binding and a pipeline, all with the given name.
func createWorkload(ctx context.Context, admin *client.Client, vault, name string, values int) error {
	if _, err := admin.Identities().CreateWorkload(ctx, &hizov1.CreateWorkloadRequest{Name: name}); err != nil {
		return err
	}
	if _, err := admin.Issuers().PutBinding(ctx, &hizov1.PutBindingRequest{Binding: &hizov1.Binding{
		Name: name, Issuer: "kubernetes", Workload: name, Match: []*hizov1.Claim{
			{Name: "kubernetes.io.namespace", Value: "ml"}, {Name: "kubernetes.io.serviceaccount.name", Value: path.Base(name)},
		},
	}}); err != nil {
		return err
	}
	if _, err := admin.Pipelines().CreatePipeline(ctx, &hizov1.CreatePipelineRequest{
		Vault: vault, Name: path.Base(name), Identities: []string{name},
	}); err != nil {
		return err
	}
	request := &hizov1.SetVariablesRequest{Vault: vault, Name: path.Base(name)}
	for i := range values {
		request.Set = append(request.Set, &hizov1.PipelineVariable{
			Name: variable(i), Reference: "hizo://" + vault + "/" + secretPath(variable(i)) + "#value",
		})
	}
	_, err := admin.Pipelines().SetVariables(ctx, request)
	return err
}

// pids returns the process IDs of all nodes.
func (s *system) pids() (pids []int) {
	if s.vault != nil {
		return s.vault.PIDs()
	}
	for _, n := range s.hizo.Nodes {
		pids = append(pids, n.PID())
	}
	return pids
}
