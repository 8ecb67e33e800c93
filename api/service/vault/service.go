// Package vault implements VaultService, which creates, lists, delegates, shares and deletes
// vaults.
// The API that is compatible with HashiCorp Vault is in api/vaultapi.
package vault

import (
	"context"
	"fmt"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/request"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/cluster/lease"
	"github.com/hizo/hizo/crypto/keyring"
	"github.com/hizo/hizo/fsm"
)

// Engine is the part of *rotate.Engine that the service uses.
type Engine interface {
	Destinations(kind string, options map[string]string) []string
}

// Config holds the dependencies of a Service.
type Config struct {
	Gate   *gate.Gate
	Limits *request.Limits
	// The engines report which allowlist entries a vault's rotations and lease roles need. An
	// engine is nil if it is disabled.
	Rotations Engine
	Leases    *lease.Engine
}

// Service implements hizov1.VaultServiceServer.
type Service struct {
	hizov1.UnimplementedVaultServiceServer
	gate      *gate.Gate
	limits    *request.Limits
	rotations Engine
	leases    *lease.Engine
}

// New returns the service.
func New(c Config) *Service {
	return &Service{gate: c.Gate, limits: c.Limits, rotations: c.Rotations, leases: c.Leases}
}

// CreateVault creates a vault with its own key.
func (s *Service) CreateVault(ctx context.Context, req *hizov1.CreateVaultRequest) (*hizov1.Vault, error) {
	vault := req.GetName()
	if _, err := name.Vault(vault); err != nil {
		return nil, err
	}
	res, err := s.gate.Do(ctx, &gate.Call{
		Mutation: req,
		Subjects: []gate.Subject{{Action: policy.VaultCreate, Resource: policy.Vault(vault), Name: vault}},
		Body: func(a *gate.Attempt) (fsm.Body, error) {
			if a.Store.IsVaultDeleted(vault) && !a.IsRetry() {
				return nil, apierror.Conflict("vault %s was deleted, and its name cannot be used again, because a new "+
					"vault would inherit its audit records and what other systems grant to its jobs: choose another name", vault)
			}
			key, err := a.Keys.Generate(keyring.Vault(vault), 1)
			if err != nil {
				return nil, err
			}
			v := fsm.Vault{Name: vault, Generation: 1, Created: a.Now}
			if v.MAC, err = a.MAC(v); err != nil {
				return nil, err
			}
			return &fsm.VaultCreate{Vault: v, Key: wrappedKeyToProto(key, a.Now)}, nil
		},
	})
	if err != nil {
		return nil, err
	}
	return &hizov1.Vault{Name: vault, KeyGeneration: 1, CreatedUnix: res.Time / 1000}, nil
}

// maxMaxAge is 100 years, in seconds.
const maxMaxAge = 100 * 365 * 24 * 3600

// SetMaxAge sets or removes the maximum age of a vault's fields.
func (s *Service) SetMaxAge(ctx context.Context, req *hizov1.SetMaxAgeRequest) (*hizov1.Vault, error) {
	vault, seconds := req.GetName(), req.GetMaxAgeSeconds()
	if _, err := name.Vault(vault); err != nil {
		return nil, err
	}
	if seconds < 0 || seconds > maxMaxAge {
		return nil, apierror.Invalid("max_age_seconds", "a maximum age is at most 100 years: pass 0 to remove it")
	}
	res, err := s.gate.Do(ctx, &gate.Call{
		Mutation: req, Subjects: []gate.Subject{gate.OnVault(policy.VaultMaxAge, vault)},
		Detail: fmt.Sprintf("%d seconds", seconds),
		Body: func(a *gate.Attempt) (fsm.Body, error) {
			_, err := a.FindVault(vault)
			return &fsm.MaxAge{Vault: vault, Millis: seconds * 1000}, err
		},
	})
	if err != nil {
		return nil, err
	}
	v, _ := res.Store.Vault(vault)
	return vaultToProto(res.Store, v), nil
}

func wrappedKeyToProto(k keyring.WrappedKey, now int64) fsm.WrappedKey {
	return fsm.WrappedKey{
		Purpose: k.Purpose, Generation: k.Generation, RootGeneration: k.RootGeneration, Ciphertext: k.Ciphertext,
		Created: now,
	}
}

// ListVaults lists the vaults in which the caller has a role.
func (s *Service) ListVaults(ctx context.Context, req *hizov1.ListVaultsRequest) (*hizov1.ListVaultsResponse, error) {
	return gate.Read(ctx, s.gate, &gate.Call{
		Subjects: []gate.Subject{gate.OnVault(policy.VaultList, "")},
	}, func(res *gate.Result) (*hizov1.ListVaultsResponse, error) {
		names, err := res.Vaults(policy.VaultList, "")
		if err != nil {
			return nil, err
		}
		withUsage, err := res.Vaults(policy.ShareList, "") // permitted to SecurityEngineers and Auditors only
		list := res.Store.VaultsAfter(req.GetAfter())
		if !names.Has("") {
			var own []fsm.Vault
			for _, n := range names {
				if v, ok := res.Store.Vault(n); ok { // it may have been deleted just now
					own = append(own, v)
				}
			}
			list = request.SortedAfter(own, req.GetAfter(), func(v fsm.Vault) string { return v.Name })
		}
		items, next := request.FillPage(s.limits.NewPage(s.limits.ListPage), list,
			func(v fsm.Vault) *hizov1.Vault {
				out := vaultToProto(res.Store, v)
				if withUsage.Has(v.Name) {
					addUsage(res.Store, out)
				}
				return out
			})
		return &hizov1.ListVaultsResponse{Vaults: items, Next: next}, err
	})
}

func vaultToProto(store *fsm.Store, v fsm.Vault) *hizov1.Vault {
	d, _ := store.Delegation(v.Name)
	return &hizov1.Vault{
		Name: v.Name, KeyGeneration: v.Generation, CreatedUnix: v.Created / 1000, QuotaPercent: d.Quota, Allow: d.Allow,
		MaxAgeSeconds: store.MaxAge(v.Name) / 1000,
	}
}
