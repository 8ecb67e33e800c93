package wire

import (
	"crypto/sha256"
	"encoding/hex"
	"strings"
	"time"
)

// Token describes a login. Times are Unix seconds.
type Token struct {
	Text            string
	Principal       string   // such as "user/alice" or "workload/ml/train"
	Roles           []string // such as "Auditor", or "Writer:ml/keys" for a role in a vault
	Path            string   // API path of the login, such as auth/approle/login
	Issued, Expires int64
	MaxExpires      int64 // latest expiry that renewals can reach; 0 means no limit
}

// Auth returns the response to a login or a renewal.
func (t Token) Auth(now time.Time) *Response {
	return &Response{Auth: Object{
		"client_token": t.Text, "accessor": t.accessor(), "policies": t.policies(), "token_policies": t.policies(),
		"metadata": t.metadata(), "lease_duration": t.ttl(now), "renewable": true, "entity_id": t.Principal,
		"token_type": "service", "orphan": true, "num_uses": 0, "mfa_requirement": nil,
	}}
}

// Lookup returns the response to auth/token/lookup-self.
func (t Token) Lookup(now time.Time) *Response {
	return &Response{Data: Object{
		"id": t.Text, "accessor": t.accessor(), "type": "service", "ttl": t.ttl(now),
		"creation_ttl":  t.Expires - t.Issued,
		"creation_time": t.Issued, "issue_time": Time(t.Issued), "expire_time": Time(t.Expires),
		"explicit_max_ttl": max(0, t.MaxExpires-t.Issued), "renewable": true, "policies": t.policies(), "num_uses": 0,
		"display_name": t.Principal, "path": t.Path, "meta": t.metadata(), "orphan": true, "entity_id": t.Principal,
	}}
}

// ttl returns the remaining lifetime in seconds. It never returns 0, which clients read as "does
// not expire".
func (t Token) ttl(now time.Time) int64 { return max(1, t.Expires-now.Unix()) }

// accessor returns the token's accessor, which is Vault's term for a token identifier that cannot
// be used to authenticate.
func (t Token) accessor() string {
	sum := sha256.Sum256([]byte("hizo accessor\x00" + t.Text))
	return hex.EncodeToString(sum[:12])
}

func (t Token) policies() []string {
	if len(t.Roles) > 0 {
		return t.Roles
	}
	if strings.HasPrefix(t.Principal, "workload/") {
		return []string{"workload"}
	}
	return []string{"default"}
}

func (t Token) metadata() map[string]string {
	kind, who, _ := strings.Cut(t.Principal, "/")
	if kind == "user" {
		return map[string]string{"username": who}
	}
	return map[string]string{"role": who, "role_name": who}
}
