package api

import (
	"context"

	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/crypto/keyring"
	"github.com/hizo/hizo/fsm"
)

// vaultService makes and lists vaults.
type vaultService struct {
	hizov1.UnimplementedVaultServiceServer
	gate   *gate.Gate
	limits *Limits
}

// CreateVault makes a vault with a key of its own.
func (s *vaultService) CreateVault(ctx context.Context, req *hizov1.CreateVaultRequest) (*hizov1.Vault, error) {
	vault := req.GetName()
	if _, err := name.Vault(vault); err != nil {
		return nil, err
	}
	answer, err := s.gate.Do(ctx, &gate.Call{
		Mutation: req,
		Subjects: []gate.Subject{{Action: policy.VaultCreate, Resource: policy.Vault(vault), Name: vault}},
		Body: func(r *gate.Round) (fsm.Body, error) {
			key, err := r.Keys.Generate(keyring.Vault(vault), 1)
			if err != nil {
				return nil, err
			}
			v := fsm.Vault{Name: vault, Generation: 1, Created: r.Now}
			if v.MAC, err = r.MAC(v); err != nil {
				return nil, err
			}
			return &fsm.VaultCreate{Vault: v, Key: wrapped(key, r.Now)}, nil
		},
	})
	if err != nil {
		return nil, err
	}
	return &hizov1.Vault{Name: vault, KeyGeneration: 1, CreatedUnix: answer.Time / 1000}, nil
}

func wrapped(k keyring.WrappedKey, now int64) fsm.WrappedKey {
	return fsm.WrappedKey{
		Purpose: k.Purpose, Generation: k.Generation, RootGeneration: k.RootGeneration, Ciphertext: k.Ciphertext, Created: now,
	}
}

// ListVaults lists the vaults.
func (s *vaultService) ListVaults(ctx context.Context, req *hizov1.ListVaultsRequest) (*hizov1.ListVaultsResponse, error) {
	return gate.Read(ctx, s.gate, &gate.Call{Subjects: []gate.Subject{gate.OnSystem(policy.VaultList)}}, func(answer *gate.Answer) (*hizov1.ListVaultsResponse, error) {
		items, next := fillPage(s.limits.room(s.limits.ListPage), answer.Store.VaultsAfter(req.GetAfter()), func(v fsm.Vault) *hizov1.Vault {
			return &hizov1.Vault{Name: v.Name, KeyGeneration: v.Generation, CreatedUnix: v.Created / 1000}
		})
		return &hizov1.ListVaultsResponse{Vaults: items, Next: next}, nil
	})
}
