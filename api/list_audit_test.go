package api_test

import (
	"testing"
	"time"

	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cluster/clustertest"
	"github.com/hizo/hizo/fsm"
)

// A continuation saves the audit record of exactly one page, and grants nothing.
func TestListContinuation(t *testing.T) {
	t.Parallel()
	clock := new(clustertest.Clock)
	c := apitest.Start(t, apitest.Options{Options: clustertest.Options{Nodes: 1, Clock: clock}, StableLeader: true})
	ctx := t.Context()
	c.Vault("ml")
	for _, path := range []string{"a", "b", "c"} {
		putExpired(t, c.Engineer, "ml", path, 1)
	}
	anna, bert := c.User("anna", "Auditor"), c.User("bert", "Auditor")
	records := func() (n int) {
		store := c.Leader().Store()
		for r, err := range store.AuditRecordsBackward(0, store.AuditSize()) {
			if must(0, err); r.Action == "list" && r.Decision == fsm.Allowed {
				n++
			}
		}
		return n
	}
	first := &hizov1.ListSecretsRequest{Vault: "ml", Limit: 1}
	ofAnna, ofBert := must(anna.Secrets().List(ctx, first)), must(bert.Secrets().List(ctx, first))
	list := func(by *apitest.Session, after string, from *hizov1.ListSecretsResponse) (*hizov1.ListSecretsResponse, error) {
		return by.Secrets().List(ctx,
			&hizov1.ListSecretsRequest{Vault: "ml", Limit: 1, After: after, Continuation: from.GetContinuation()})
	}
	for _, tt := range []struct {
		name, after string
		by          *apitest.Session
		records     int
	}{{"next page", "a", anna, 0}, {"other page", "b", anna, 1}, {"first page", "", anna, 1}, {"other user", "a", bert, 1}} {
		before := records()
		page := must(list(tt.by, tt.after, ofAnna))
		if got := records() - before; got != tt.records || page.GetItems()[0].GetDue() != "expired" {
			t.Errorf("%s: %d audit records, want %d: %v", tt.name, got, tt.records, page)
		}
	}

	must(c.Engineer.Identities().RevokeRole(ctx, &hizov1.RoleRequest{Role: "Auditor", Name: "user/bert"}))
	if _, err := list(bert, "a", ofBert); apitest.Reason(err) != hizov1.ReasonPermissionDenied {
		t.Errorf("after the role was revoked: %v", err)
	}
	clock.Advance(48 * time.Hour)
	if _, err := list(anna, "a", ofAnna); apitest.Reason(err) != hizov1.ReasonUnauthenticated {
		t.Errorf("after the token has expired: %v", err)
	}
}
