package pipeline

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"fmt"
	"slices"
	"time"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/encryptedvar"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/grant"
	"github.com/hizo/hizo/api/internal/request"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/crypto/keyring"
	"github.com/hizo/hizo/fsm"
)

// newPipelineKey derives a new key pair. Only its salt and its id are stored.
func newPipelineKey(a *gate.Attempt, p name.PipelineName) (fsm.PipelineKey, error) {
	k := fsm.PipelineKey{Salt: make([]byte, 16), Generation: a.Generation(keyring.Pipeline), Created: a.Now}
	rand.Read(k.Salt)
	pair, err := a.Keys.PipelineKey(k.Generation, p.Vault, p.Name, k.Salt)
	if err != nil {
		return k, err
	}
	id := encryptedvar.KeyID(pair.Public())
	k.ID = id[:]
	return k, nil
}

// GetPipelineKey returns the pipeline's public key file, which clients use to encrypt variables.
func (s *Service) GetPipelineKey(
	ctx context.Context, req *hizov1.GetPipelineKeyRequest,
) (*hizov1.PipelineKeyResponse, error) {
	p, err := request.ParsePipeline(req.GetVault(), req.GetName())
	if err != nil {
		return nil, err
	}
	return gate.Read(ctx, s.gate, &gate.Call{
		Subjects: []gate.Subject{request.OnPipeline(policy.PipelineKey, p, "")},
	}, func(res *gate.Result) (*hizov1.PipelineKeyResponse, error) {
		return s.keyFile(res, p)
	})
}

// keyFile returns the current key of a pipeline, signed by the CA.
func (s *Service) keyFile(res *gate.Result, n name.PipelineName) (*hizov1.PipelineKeyResponse, error) {
	p, ok := res.Store.Pipeline(n.Vault, n.Name)
	if !ok {
		return nil, request.PipelineNotFound(n)
	}
	if err := res.VerifyMAC(p, p.MAC, fsm.ObjPipeline(p.Vault, p.Name)); err != nil {
		return nil, err
	}
	current := p.Keys[len(p.Keys)-1]
	pair, err := grant.PipelineKey(res.View, &p, &current)
	if err != nil {
		return nil, err
	}
	k := encryptedvar.Key{
		Cluster: res.Cluster.ID, Vault: p.Vault, Pipeline: p.Name,
		Created: time.UnixMilli(current.Created).UTC().Truncate(time.Second), Public: pair.Public(),
	}
	if k.Signature, err = s.ca.SignByCA(k.Statement()); err != nil {
		return nil, err
	}
	out := &hizov1.PipelineKeyResponse{File: k.File(), Key: keyToProto(current)}
	if len(p.Keys) > 1 {
		old := p.Keys[len(p.Keys)-2]
		out.OldId, out.OldUntilUnix = hex.EncodeToString(old.ID), old.Until/1000
	}
	return out, nil
}

// RotatePipelineKey generates a new key. Older keys expire after keep_seconds at the latest. Values
// stored in the pipeline are re-encrypted to the new key immediately.
func (s *Service) RotatePipelineKey(
	ctx context.Context, req *hizov1.RotatePipelineKeyRequest,
) (*hizov1.PipelineKeyResponse, error) {
	p, err := request.ParsePipeline(req.GetVault(), req.GetName())
	if err != nil {
		return nil, err
	}
	if keep := req.GetKeepSeconds(); keep < 0 || keep > int64(encryptedvar.MaxLifetime/time.Second) {
		return nil, apierror.Invalid("keep_seconds", "older keys are kept for 0 to %d days",
			int(encryptedvar.MaxLifetime/(24*time.Hour)))
	}
	keep := time.Duration(req.GetKeepSeconds()) * time.Second
	res, err := s.updatePipeline(ctx, pipelineChange{
		request: req, name: p,
		subjects: func(*fsm.Pipeline) ([]gate.Subject, error) {
			return []gate.Subject{
				request.OnPipeline(policy.PipelineRotateKey, p, fmt.Sprintf("older keys open for %v more", keep)),
			}, nil
		},
		// Keeping no key is a revocation, unless it repeats one of the last minute.
		removes: func(have *fsm.Pipeline, now int64) bool {
			return keep == 0 && (len(have.Keys) == 1 || slices.ContainsFunc(have.Keys, func(k fsm.PipelineKey) bool {
				return k.Until > now || k.Until == 0 && now-k.Created >= time.Minute.Milliseconds()
			}))
		},
		edit: func(a *gate.Attempt, next *fsm.Pipeline) error {
			key, err := newPipelineKey(a, p)
			if err != nil {
				return err
			}
			// Re-encrypt before setting the expiry of the old keys, which are still needed to
			// decrypt the values.
			if err := s.reencryptStored(a, next, &key); err != nil {
				return err
			}
			// The expiry must be at least 1, because 0 marks the current key.
			until := max(a.Now+keep.Milliseconds(), 1)
			for i := range next.Keys {
				if k := &next.Keys[i]; k.Until == 0 || k.Until > until {
					k.Until = until
				}
			}
			for len(next.Keys) >= fsm.MaxPipelineKeys && next.Keys[0].Until <= a.Now {
				next.Keys = next.Keys[1:]
			}
			if len(next.Keys) >= fsm.MaxPipelineKeys {
				return apierror.Newf(hizov1.ReasonLimit,
					"%d older keys of the pipeline still open: rotate with a shorter --keep, or wait",
					fsm.MaxPipelineKeys-1)
			}
			next.Keys = append(next.Keys, key)
			return nil
		},
	})
	if err != nil {
		return nil, err
	}
	return s.keyFile(res, p)
}

// reencryptStored re-encrypts the values stored in a pipeline to a new key. It skips values that
// the pipeline can no longer decrypt.
func (s *Service) reencryptStored(a *gate.Attempt, p *fsm.Pipeline, key *fsm.PipelineKey) error {
	pair, err := grant.PipelineKey(a.View, p, key)
	if err != nil {
		return err
	}
	for i := range p.Variables {
		v := &p.Variables[i]
		if len(v.Encrypted) == 0 {
			continue
		}
		o, err := grant.OpenEncrypted(a, p, v.Name, string(v.Encrypted))
		if err != nil {
			if gate.IsDenial(err) {
				continue
			}
			return err
		}
		again, err := o.Encrypted.Reencrypt(pair.Public(), grant.EncryptionContext(a.View, p, v.Name), o.Value)
		o.Value.Wipe()
		if err != nil {
			return err
		}
		v.Encrypted = []byte(again.Text())
	}
	return nil
}
