package pipeline

import (
	"context"
	"encoding/hex"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/encryptedvar"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/auditquery"
	"github.com/hizo/hizo/api/internal/grant"
	"github.com/hizo/hizo/api/internal/request"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/fsm"
)

// Reencrypt re-encrypts variables to the newest key of their pipeline. The PipelineOwner role is
// enough, because the plaintext never leaves the cluster. Each value keeps its name, ID and expiry,
// and gets its own audit record. Reencrypt accepts only values that a run of the pipeline could
// decrypt.
func (s *Service) Reencrypt(ctx context.Context, req *hizov1.ReencryptRequest) (*hizov1.ReencryptResponse, error) {
	re, err := s.newReencryption(req)
	if err != nil {
		return nil, err
	}
	_, err = s.gate.Do(ctx, &gate.Call{
		Prepare: re.prepare, Body: re.body,
	})
	if err != nil {
		return nil, err
	}
	return &hizov1.ReencryptResponse{Items: re.out}, nil
}

// reencryption holds the state of one Reencrypt call.
type reencryption struct {
	*Service
	named     name.PipelineName // if empty, the pipeline is looked up by the key id in the first item
	items     []*hizov1.ReencryptRequest_Item
	encrypted []*encryptedvar.Variable

	// The following fields are reset each time the call is retried.
	pipeline fsm.Pipeline
	exists   bool
	out      []*hizov1.ReencryptResponse_Item
}

func (s *Service) newReencryption(req *hizov1.ReencryptRequest) (*reencryption, error) {
	re := &reencryption{Service: s, items: req.GetItems()}
	if req.GetVault() != "" || req.GetName() != "" {
		var err error
		if re.named, err = request.ParsePipeline(req.GetVault(), req.GetName()); err != nil {
			return nil, err
		}
	}
	if n := len(re.items); n == 0 || n > s.limits.Refs {
		return nil, apierror.Invalid("items", "from 1 to %d encrypted variables at a time", s.limits.Refs)
	}
	for _, item := range re.items {
		if _, err := name.Variable(item.GetVariable()); err != nil {
			return nil, err
		}
		encrypted, err := encryptedvar.Parse(item.GetEncrypted())
		if err != nil {
			return nil, apierror.Invalid(item.GetVariable(), "variable %s: %v", item.GetVariable(), err)
		}
		re.encrypted = append(re.encrypted, encrypted)
	}
	return re, nil
}

// prepare finds the pipeline. If the request does not name one, prepare searches the caller's vaults
// by key id.
func (re *reencryption) prepare(a *gate.Attempt) error {
	where := re.named
	if where == (name.PipelineName{}) {
		vaults, err := a.Vaults(policy.PipelineReencrypt)
		if err != nil {
			return err
		}
		for _, p := range gate.InVaults(vaults, "", a.Store.PipelinesAfter) {
			if _, ok := p.Key(re.encrypted[0].KeyID[:]); ok {
				where = name.PipelineName{Vault: p.Vault, Name: p.Name}
				break
			}
		}
	}
	a.Subjects = nil
	for _, item := range re.items {
		t := request.OnPipeline(policy.PipelineReencrypt, where,
			auditquery.EncryptedVariableDetail(item.GetVariable(), item.GetEncrypted()))
		if where == (name.PipelineName{}) {
			t.Resource, t.Name = policy.AnyVault(), ""
		}
		a.Subjects = append(a.Subjects, t)
	}
	var err error
	if re.exists = false; where != (name.PipelineName{}) {
		re.pipeline, re.exists, err = a.FindPipeline(where)
	}
	return err
}

func (re *reencryption) body(a *gate.Attempt) (fsm.Body, error) {
	p := &re.pipeline
	switch {
	case !re.exists && re.named != (name.PipelineName{}):
		return nil, request.PipelineNotFound(re.named)
	case !re.exists:
		return nil, apierror.NotFound("no pipeline in your vaults has the key %x: encrypt the value again",
			re.encrypted[0].KeyID)
	}
	current := &p.Keys[len(p.Keys)-1]
	pair, err := grant.PipelineKey(a.View, p, current)
	if err != nil {
		return nil, err
	}
	re.out = nil
	body := &fsm.Injection{Vault: p.Vault, Pipeline: p.Name}
	for i, item := range re.items {
		o, err := grant.OpenEncrypted(a, p, item.GetVariable(), item.GetEncrypted())
		if err != nil {
			return nil, gate.ForSubject(err, i)
		}
		out := &hizov1.ReencryptResponse_Item{
			Encrypted: item.GetEncrypted(), Unchanged: !o.Old, Pipeline: p.Vault + "/" + p.Name,
			KeyId: hex.EncodeToString(current.ID), ExpiresUnix: re.encrypted[i].Expires,
		}
		if o.Old {
			again, err := o.Encrypted.Reencrypt(pair.Public(), grant.EncryptionContext(a.View, p, item.GetVariable()),
				o.Value)
			if err != nil {
				o.Value.Wipe()
				return nil, err
			}
			out.Encrypted = again.Text()
		}
		o.Value.Wipe()
		re.out = append(re.out, out)
		body.EncryptedVariables = append(body.EncryptedVariables, o.ID())
	}
	return body, nil
}

// RevokeEncryptedVariable revokes one encrypted variable and all its re-encrypted copies, so that
// they can no longer be decrypted.
func (s *Service) RevokeEncryptedVariable(
	ctx context.Context, req *hizov1.RevokeEncryptedVariableRequest,
) (*hizov1.RevokeEncryptedVariableResponse, error) {
	p, err := request.ParsePipeline(req.GetVault(), req.GetName())
	if err != nil {
		return nil, err
	}
	var id encryptedvar.ID
	switch {
	case (req.GetEncrypted() == "") == (req.GetId() == ""):
		return nil, apierror.Invalid("encrypted", "give the encrypted variable or its ID")
	case req.GetEncrypted() != "":
		encrypted, err := encryptedvar.Parse(req.GetEncrypted())
		if err != nil {
			return nil, apierror.Invalid("encrypted", "%v", err)
		}
		id = encrypted.ID()
	default:
		if id, err = encryptedvar.ParseID(req.GetId()); err != nil {
			return nil, apierror.Invalid("id", "%v", err)
		}
	}
	expires := id.Expires()
	_, err = s.gate.Do(ctx, &gate.Call{
		Mutation: req,
		Subjects: []gate.Subject{request.OnPipeline(policy.PipelineRevokeEncrypted, p, "id:"+id.String())},
		Object:   "revocation of " + id.String() + " in pipeline " + p.String(),
		Body: func(a *gate.Attempt) (fsm.Body, error) {
			if _, ok := a.Store.Pipeline(p.Vault, p.Name); !ok {
				return nil, request.PipelineNotFound(p)
			}
			if expires*1000 <= a.Now {
				return nil, apierror.Newf(hizov1.ReasonExpired,
					"the encrypted variable has expired at %s and opens no more: there is nothing to revoke",
					request.FormatTime(expires*1000))
			}
			body := fsm.EncryptedVariableRevocation{
				Vault: p.Vault, Pipeline: p.Name, ID: id[:], By: a.Caller.Name, Expires: expires * 1000,
			}
			var err error
			body.MAC, err = a.MAC(body)
			return &body, err
		},
	})
	if err != nil {
		return nil, err
	}
	return &hizov1.RevokeEncryptedVariableResponse{Id: id.String(), ExpiresUnix: expires}, nil
}
