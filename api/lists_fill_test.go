package api_test

import (
	"context"
	"crypto/sha256"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hizo/hizo/api"
	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/cluster/backup"
	"github.com/hizo/hizo/cluster/backup/scheduler"
	"github.com/hizo/hizo/cluster/clustertest"
	"github.com/hizo/hizo/fsm"
)

// filler fills a cluster with objects for the list tests. It proposes commands directly where the
// API would be slow or need an external server.
type filler struct {
	*apitest.Cluster
	t       *testing.T
	backups string // backup directory
}

func newFiller(t *testing.T) *filler {
	f := &filler{t: t, backups: filepath.Join(t.TempDir(), "backups")}
	f.check(os.Mkdir(f.backups, 0o700))
	dir, err := backup.OpenDir(f.backups)
	f.check(err)
	k, err := scheduler.New(scheduler.Config{Destination: dir})
	f.check(err)
	f.Cluster = apitest.Start(t, apitest.Options{
		Options: clustertest.Options{Nodes: 1}, Configure: func(c *api.Config) { c.Backups = schedulerOf{k, f} },
	})
	f.Vault("ml")
	return f
}

// schedulerOf binds a backup scheduler to the node, as hizod does.
type schedulerOf struct {
	*scheduler.Scheduler
	f *filler
}

func (k schedulerOf) Create(ctx context.Context) (fsm.Backup, error) {
	return k.Scheduler.Create(ctx, k.f.Leader().Node)
}

func (f *filler) check(err error) {
	f.t.Helper()
	if err != nil {
		f.t.Fatal(err)
	}
}

// padded returns a name of the given size in bytes. The names sort in the order of i.
func padded(i, size int) string { return fmt.Sprintf("n%0*d", size-1, i) }

func idOf(i int) [16]byte { return [16]byte([]byte(padded(i, 16))) }

// each calls do(i) for every i from 0 to n-1. The calls run concurrently, so that their commands
// are batched into large log entries.
func (f *filler) each(n int, do func(i int) error) {
	f.t.Helper()
	const workers = 256
	errs := make([]error, workers)
	var wg sync.WaitGroup
	for w := range workers {
		wg.Go(func() {
			for i := w; i < n && errs[w] == nil; i += workers {
				errs[w] = do(i)
			}
		})
	}
	wg.Wait()
	for _, err := range errs {
		f.check(err)
	}
}

func (f *filler) propose(principal string, body fsm.Body) error {
	n := f.Nodes[0]
	r, err := n.Propose(f.t.Context(), fsm.Command{
		Principal: principal, Term: n.Status().Term, Body: body,
		Audits: []fsm.Audit{{Action: "fill", Decision: fsm.Allowed}},
	})
	if err == nil && r.Code != fsm.CodeOK {
		err = fmt.Errorf("%T was rejected: %v", body, r.Code)
	}
	return err
}

func (f *filler) apply(n int, body func(i int) fsm.Body) {
	f.t.Helper()
	f.each(n, func(i int) error { return f.propose("user/alice", body(i)) })
}

func (f *filler) workloads(n int) {
	f.apply(n, func(i int) fsm.Body {
		return &fsm.WorkloadPut{Workload: fsm.Workload{Name: "ml/" + padded(i, name.MaxWorkload)}}
	})
}

// users creates n users with one role each.
func (f *filler) users(n int) {
	f.apply(n, func(i int) fsm.Body { return &fsm.UserPut{User: fsm.User{Name: padded(i, name.MaxUser)}} })
	f.apply(n, func(i int) fsm.Body {
		return &fsm.RoleBinding{
			Role: []string{"Auditor", "Operator"}[i%2], Principal: "user/" + padded(i, name.MaxUser),
			By: "user/" + padded(0, name.MaxUser),
		}
	})
}

// accounts binds users to accounts at an identity provider.
func (f *filler) accounts() {
	const n = 1100
	p := &fsm.SSOProvider{URL: padded(0, 512), ClientID: "hizo"}
	f.check(f.propose("user/alice", p))
	store := f.Leader().Store()
	end, hash := store.Time()+3_600_000, func(i int) []byte { return []byte(padded(i, 32)) }
	f.users(n)
	f.apply(n, func(i int) fsm.Body {
		return &fsm.Link{Hash: hash(i), User: padded(i, name.MaxUser), Uses: fsm.LinkAccount, Expires: end}
	})
	f.apply(n, func(i int) fsm.Body {
		a := fsm.SSOAccount{User: padded(i, name.MaxUser), Issuer: p.URL, Subject: padded(i, 255)}
		token := fsm.Token{
			Hash: hash(i), Principal: fsm.ObjUser(a.User), Expires: end, MaxExpires: end,
			IssuerEpoch: store.Index(fsm.ObjSSO),
		}
		return &fsm.SSOLogin{Token: token, Ticket: hash(i), TicketExpires: end, Link: hash(i), Account: a}
	})
}

// policies creates the maximum number of policies, each of maximum size. Every statement is about
// the workload train.
func (f *filler) policies() {
	keys, err := f.Leader().Keyring()
	f.check(err)
	cluster, _ := f.Leader().Store().Cluster()
	text := strings.Repeat(`permit(principal == Hizo::Workload::"ml/train", action, resource);`, policy.MaxStatements) +
		"\n//"
	text += padded(0, policy.MaxText-len(text))
	f.each(policy.MaxPolicies, func(i int) (err error) {
		p := fsm.Policy{Name: padded(i, name.MaxPolicy), Text: text, By: "user/alice"}
		if p.MAC, err = keys.MAC(cluster.MACGeneration, p.MACDomain(), p.MACBody()); err != nil {
			return err
		}
		return f.propose(p.By, &fsm.PolicyPut{Policy: p})
	})
}

// federation creates the maximum number of issuers and bindings.
func (f *filler) federation() {
	f.workloads(1)
	f.apply(fsm.MaxIssuers, func(i int) fsm.Body {
		in := fsm.Issuer{
			Name: padded(i, 64), Kind: fsm.IssuerOIDC, URL: "https://example.org/" + padded(i, 400), By: "user/alice",
		}
		for a := range 16 {
			in.Audiences = append(in.Audiences, padded(a, 256))
		}
		return &fsm.IssuerPut{Issuer: in}
	})
	f.apply(fsm.MaxClaimBindings, func(i int) fsm.Body {
		return &fsm.ClaimBindingPut{Binding: fsm.ClaimBinding{
			Name: "ml/" + padded(i, 64), Issuer: padded(0, 64), Workload: "ml/" + padded(0, name.MaxWorkload),
			MaxTTL: 1000, By: "user/alice",
			Match: []fsm.Claim{{Name: padded(0, 256), Value: padded(i, 1024)}},
		}}
	})
}

// vaults creates vaults until the maximum number of keys is reached, and gives each key a rotation
// schedule.
func (f *filler) vaults() {
	n := fsm.MaxKeys - len(f.Leader().Store().Keys())
	f.each(n, func(i int) error {
		return errorOf(f.Engineer.Vaults().CreateVault(f.t.Context(),
			&hizov1.CreateVaultRequest{Name: padded(i, name.MaxVault)}))
	})
	f.apply(n, func(i int) fsm.Body {
		return &fsm.KeySchedule{
			Name: "vault/" + padded(i, name.MaxVault), Cron: strings.Repeat("0,", 123) + "0 0 1 1 *",
			Zone: "America/Argentina/Buenos_Aires", Next: f.tomorrow(),
		}
	})
}

func (f *filler) tomorrow() int64 { return f.Nodes[0].Store().Time() + 24*time.Hour.Milliseconds() }

// rotations creates n rotations with the maximum number and size of options.
func (f *filler) rotations(n int) {
	var options fsm.TargetOptions
	for i := range fsm.MaxRotationOptions {
		options = append(options, fsm.TargetOption{Name: padded(i, 64), Value: padded(i, fsm.MaxRotationOption)})
	}
	f.apply(n, func(i int) fsm.Body {
		return &fsm.RotationSet{Rotation: fsm.Rotation{
			Vault: "ml", Path: padded(i, name.MaxPath), Target: "command", Every: 1000, Options: options,
		}}
	})
}

// consumers registers the maximum number of consumers. All of them use version 1 of the given
// secret.
func (f *filler) consumers(path string) {
	f.workloads(fsm.MaxConsumers / fsm.MaxConsumersPerPrincipal)
	f.each(fsm.MaxConsumers, func(i int) error {
		return f.propose("workload/ml/"+padded(i/fsm.MaxConsumersPerPrincipal, name.MaxWorkload), &fsm.ConsumerPut{
			ID: padded(i, fsm.MaxConsumerID), TTL: time.Hour.Milliseconds(),
			Uses: []fsm.Use{{Vault: "ml", Path: path, Version: 1}},
		})
	})
}

// attempt starts rotating a secret from version 1 to the given version.
func (f *filler) attempt(path string, version int) {
	some := sha256.Sum256(nil)
	f.check(f.propose("node/n1", &fsm.RotationBegin{
		Vault: "ml", Path: path, ID: idOf(version), Version: uint32(version), Old: 1,
		Data: fsm.EncryptedValue{Generation: 1, Ciphertext: some[:], WrappedKey: some[:]},
	}))
}

// failedLeases creates the given number of lease roles. For the first role, it also creates leases
// whose revocation has failed (irrevocable leases).
func (f *filler) failedLeases(roles, leases int) {
	server := padded(0, 800)
	f.apply(roles, func(i int) fsm.Body {
		return &fsm.LeaseRolePut{Role: fsm.LeaseRole{
			Vault: "ml", Name: padded(i, name.MaxLease), Revision: idOf(i), Target: "redis", Server: server,
			AdminPath: "admin",
			Config: fsm.TargetOptions{
				{Name: "a", Value: padded(0, 8191)}, {Name: "b", Value: padded(0, 8191)},
			}, DefaultTTL: 1000, MaxTTL: 1000, Limit: fsm.MaxRoleLeases,
		}}
	})
	until := f.tomorrow()
	f.apply(leases, func(i int) fsm.Body {
		return &fsm.LeaseCreate{Lease: fsm.Lease{
			ID: idOf(i), Vault: "ml", Role: padded(0, name.MaxLease), Revision: idOf(0), Server: server,
			Principal: "user/alice",
			Username:  padded(i, 63), Expires: until, MaxExpires: until,
		}}
	})
	f.apply(leases, func(i int) fsm.Body { return &fsm.LeaseRevoke{ID: idOf(i)} })
	for range fsm.LeasePermanentTries {
		f.apply(leases, func(i int) fsm.Body {
			l, _ := f.Nodes[0].Store().Lease(idOf(i))
			return &fsm.LeaseOutcomes{
				Outcomes: []fsm.LeaseOutcome{{ID: l.ID, Changed: l.Changed, Error: padded(0, 256), Permanent: true}},
			}
		})
	}
}

func fillUpstreams(f *filler) {
	f.apply(fsm.MaxUpstreams, func(i int) fsm.Body {
		return &fsm.Upstream{
			Vault: "ml", Name: padded(i, name.MaxUpstream), Kind: "http", Secret: "db",
			Options: fsm.TargetOptions{{Name: "a", Value: padded(0, 16383)}},
		}
	})
}

// fillShares creates the maximum number of shares that the vault ml can give.
func fillShares(f *filler) {
	f.Vault("hr")
	f.apply(fsm.MaxShares, func(i int) fsm.Body {
		n := fsm.ShareName{Vault: "ml", With: "hr", Kind: fsm.ShareSecret, Name: padded(i, name.MaxPath)}
		return &fsm.Share{ShareName: n, By: "user/alice"}
	})
}
