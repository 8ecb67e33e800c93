package fsm

import (
	"maps"
	"strings"
	"testing"
)

// AddUsage applies an entry that only changes a vault's usage, because filling a quota with real
// objects would take too long.
func (s *Store) AddUsage(index uint64, vault string, l Limit, n int64) {
	s.applying.Lock()
	defer s.applying.Unlock()
	t := newTx(s, index, s.position.Term)
	u := t.acceptedUsage(prefixUsage + vault)
	u.Used[l] += n
	t.put(prefixUsage+vault, &u)
	t.accept()
	t.commit()
}

// One team must not be able to fill the disk. So each kind of stored object must either be subject
// to a quota (in the `charges` table), or be listed in this test with the reason why it is bounded.
func TestEveryStoredKindIsBounded(t *testing.T) {
	bounds := map[string]string{
		"only nodes, key holders and cluster-wide roles create it": `cluster level voters clock recovered backup
			member membership jointoken givenup deal checkpoint auditmarks signers user roles holder enrolment access
			policy policies issuer issuers issuermark idprovider sso ssoaccount ssosubject vault delegation key keygen
			deletedvault keyrotation operators sink sinks sinkcursor sinkchange archived retention`,
		"it belongs to a user, who is in no vault": "link passkeys",
		"one object in the cluster":                "claimbindings rotations events",
		"one for each vault":                       "vaultgrants usage secretuses maxage activity",
		"a fixed number for each counted object": `generation origin authors rolevault sharedwith mayrun runner
			idaudiences pipelinemark secret data exposure recipients leaserole leasemark leasedue leasequeue leasedead
			leaseof consumers using expiry age`,
		"MaxUpstreams per vault":                                       "upstream",
		"MaxRotationRecords per rotation":                              "rotated",
		"MaxVariableRevocations per pipeline, as revoking never fails": "sealrevocation",
		"MaxEvents in the cluster":                                     "event",
		"it expires, and the vault's request rate limits its creation": "request assertion consumercall",
	}
	unbounded := maps.Clone(stored)
	mark := func(kind string) {
		if _, ok := unbounded[kind]; !ok {
			t.Errorf("%s is not stored, or has two bounds", kind)
		}
		delete(unbounded, kind)
	}
	for kind := range charges {
		mark(kind)
	}
	for _, kinds := range bounds {
		for kind := range strings.FieldsSeq(kinds) {
			mark(kind)
		}
	}
	for kind := range unbounded {
		t.Errorf("%s: what keeps one vault from storing any number of these? See quota.go", kind)
	}
}

// IsStoredKind reports whether keys that start with "KIND/" hold objects.
func IsStoredKind(kind string) bool { return stored[kind].object != nil }

// A new kind of object must not outlive its vault unnoticed.
func TestEveryStoredKindIsHandledByVaultDelete(t *testing.T) {
	fates := map[string]string{
		"it keeps the vault from being deleted": strings.Join(ContentKinds, " "),
		"it is deleted with, or before, one of ContentKinds": `version data recipients exposure using rotated runner
			pipelinemark pipelineuser mayrun sealrevocation idaudiences leaseterms origin authors age dates`,
		"VaultDelete deletes it": `vault key keygen keyrotation delegation vaultgrants secretuses metadata vaultroles
			rolevault roles holder share sharedwith maxage activity`,
		"it is revoked, and expires": `token secretid certificate lease leasemark leasedue leasequeue leasedead leaseof
			consumer consumercall consumers requester usage expiry`,
		"it stays, and is harmless because the name is never reused": "deletedvault generation event request policy",
		"it is in no vault": `cluster level voters clock recovered backup member membership jointoken givenup deal
			checkpoint auditmarks signers user enrolment access policies link passkeys issuer issuers claimbindings
			issuermark assertion idprovider sso ssoaccount ssosubject operators rotations events sink sinks sinkcursor
			sinkchange archived retention`,
	}
	rest := maps.Clone(stored)
	for _, kinds := range fates {
		for kind := range strings.FieldsSeq(kinds) {
			delete(rest, kind)
		}
	}
	for kind := range rest {
		t.Errorf("%s: what happens to it when its vault is deleted? See vault_delete.go", kind)
	}
}
