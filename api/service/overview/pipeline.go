package overview

import (
	"cmp"
	"slices"

	"github.com/hizo/hizo/api/encryptedvar"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/attention"
	"github.com/hizo/hizo/api/internal/grant"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/fsm"
)

// unreadyPipeline returns an item if every run of the pipeline is denied, and otherwise nil. A
// pipeline that nobody may run yet needs no attention. Unlike `hizo pipeline check`, this decrypts
// nothing and evaluates no policies, so it misses a missing field and a forbid policy.
func (s *survey) unreadyPipeline(pipeline string, p *fsm.Pipeline) *attention.Item {
	runners, check := grant.Runners(s.Store, p), "hizo pipeline check "+pipeline
	if len(runners) == 0 {
		return nil
	}
	if !slices.ContainsFunc(runners, s.isEnabled) {
		return hizov1.PipelineNotReady.Failure(pipeline, "Every run is denied: all its identities are disabled.", check)
	}
	for _, v := range p.Variables {
		if s.isRevoked(p, v) || v.Reference != "" && slices.ContainsFunc(name.References(v.Reference), s.isMissing) {
			return hizov1.PipelineNotReady.Failure(pipeline,
				"Every run is denied: the variable "+grant.DisplayName(v.Name)+" has no usable value.", check)
		}
	}
	return nil
}

func (s *survey) isEnabled(principal string) bool {
	p, _ := name.ParseGrantee(principal)
	_, enabled, _ := s.Lookup(p) // the error is about tampering, which checkNodes reports
	return enabled
}

// isRevoked reports whether a stored encrypted variable was revoked, or its key has expired.
func (s *survey) isRevoked(p *fsm.Pipeline, v fsm.PipelineVariable) bool {
	encrypted, err := encryptedvar.Parse(string(v.Encrypted))
	if err != nil {
		return false // the variable has no stored encrypted value
	}
	id := encrypted.ID()
	key, ok := p.Key(encrypted.KeyID[:])
	return !ok || key.Until != 0 && s.Now >= key.Until ||
		s.Store.Index(fsm.ObjEncryptedVariableRevocation(p.Vault, p.Name, id[:])) != 0
}

// isMissing reports whether the lease role, upstream or secret version that a reference names is
// missing or deleted.
func (s *survey) isMissing(reference string) bool {
	if ref, err := name.ParseLeaseReference(reference); err == nil {
		_, ok := s.Store.LeaseRole(ref.Vault, ref.Role)
		return !ok
	}
	if ref, err := name.ParseConnectReference(reference); err == nil {
		u, ok := s.Store.Upstream(ref.Vault, ref.Name)
		return !ok || u.Secret != "" && !s.isReadable(ref.Vault, u.Secret, 0)
	}
	ref, err := name.ParseGrant(reference)
	return err == nil && !s.isReadable(ref.Vault, ref.Path, uint32(ref.Version))
}

// isReadable reports whether a version of a secret has a value. Version 0 is the current one.
func (s *survey) isReadable(vault, path string, version uint32) bool {
	head, _ := s.Store.Secret(vault, path)
	return slices.ContainsFunc(s.Store.Versions(vault, path), func(v fsm.Version) bool {
		return v.Number == cmp.Or(version, head.Current) && v.Deleted == 0 &&
			v.Stage != fsm.StagePending && v.Stage != fsm.StageDestroyed
	})
}
