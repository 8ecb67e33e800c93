package api_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/auth"
	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cluster/clustertest"
)

// The cluster warns while it has only one SecurityEngineer, whose departure would lock everyone
// out.
func TestWarnsOfOneSecurityEngineer(t *testing.T) {
	t.Parallel()
	c := apitest.Start(t, apitest.Options{Options: clustertest.Options{Nodes: 1}})
	ctx := t.Context()
	warns := func() bool {
		t.Helper()
		st, err := c.Engineer.Cluster().Status(ctx, &hizov1.StatusRequest{})
		if err != nil {
			t.Fatal(err)
		}
		return slices.ContainsFunc(st.GetWarnings(), func(w string) bool {
			return strings.Contains(w, "only one SecurityEngineer")
		})
	}
	if !warns() {
		t.Error("no warning with one")
	}
	c.User("bob", "SecurityEngineer")
	if warns() {
		t.Error("a warning with two")
	}
	if _, err := c.Engineer.Identities().DisableUser(ctx, &hizov1.DisableRequest{Name: "bob"}); err != nil {
		t.Fatal(err)
	}
	if !warns() {
		t.Error("a disabled one counts")
	}
}

// ceremony simulates one break-glass procedure, in which the holders of the key shares approve the
// enrollment of a SecurityEngineer.
type ceremony struct {
	*apitest.Cluster
	t    *testing.T
	code auth.Token
}

func newCeremony(t *testing.T, c *apitest.Cluster) *ceremony {
	return &ceremony{Cluster: c, t: t, code: auth.NewToken(auth.EnrollmentCode)}
}

// approve approves the enrollment code with the given key share. It returns the number of approvals
// for this code and for other codes, and whether the code is now usable.
func (c *ceremony) approve(share int) (have, others uint32, works bool) {
	c.t.Helper()
	text, err := c.Shares[share].Text()
	if err != nil {
		c.t.Fatal(err)
	}
	hash := c.code.Hash()
	out, err := c.Client().Cluster().ApproveAccess(c.t.Context(),
		&hizov1.ApproveAccessRequest{CodeHash: hash[:], Share: text})
	if err != nil {
		c.t.Fatal(err)
	}
	if out.GetNeed() != 2 {
		c.t.Errorf("%d approvals are needed", out.GetNeed())
	}
	return out.GetHave(), out.GetOthers(), out.GetExpiresUnix() > 0
}

func (c *ceremony) enroll(user string) (*hizov1.LoginResponse, error) {
	return c.Client().Auth().Enroll(c.t.Context(), &hizov1.EnrollRequest{
		Code: c.code.Reveal(), User: user, Password: []byte(apitest.Password), ClientKey: apitest.ClientKey(),
	})
}

// If no user with the SecurityEngineer role can log in, a threshold of key share holders can
// approve the enrollment of a new SecurityEngineer. This break-glass procedure is audited, and
// survives a leader change and interference by other callers.
func TestKeyHoldersLetASecurityEngineerIn(t *testing.T) {
	t.Parallel()
	c := apitest.Start(t, apitest.Options{StableLeader: true})
	ctx := t.Context()
	right, wrong := newCeremony(t, c), newCeremony(t, c)
	if have, _, works := right.approve(0); have != 1 || works {
		t.Errorf("%d approvals, the code works: %t", have, works)
	}
	if have, _, works := right.approve(0); have != 1 || works {
		t.Errorf("one key holder twice: %d approvals, the code works: %t", have, works)
	}
	if _, err := right.enroll("mallory"); apitest.Reason(err) != hizov1.ReasonUnauthenticated {
		t.Errorf("one key holder is enough: %v", err)
	}

	// A caller without a share can't approve. A key holder who approves a different code does not
	// cancel the existing approvals.
	hash := right.code.Hash()
	for _, share := range []string{"", "hizoshare1nonsense", strings.Repeat("x", 10<<10)} {
		if _, err := c.Client().Cluster().ApproveAccess(ctx,
			&hizov1.ApproveAccessRequest{CodeHash: hash[:], Share: share}); err == nil {
			t.Errorf("share %.20q was taken", share)
		}
	}
	if have, others, works := wrong.approve(2); have != 1 || others != 1 || works {
		t.Errorf("another code: %d approvals, %d others, it works: %t", have, others, works)
	}
	_, next := followers(c)
	c.Lead(next[0].ID)
	if have, _, works := right.approve(1); have != 2 || !works {
		t.Fatalf("two key holders: %d approvals, the code works: %t", have, works)
	}
	if have, _, works := right.approve(1); have != 2 || !works {
		t.Errorf("a retry: %d approvals, the code works: %t", have, works)
	}
	if _, err := wrong.enroll("mallory"); apitest.Reason(err) != hizov1.ReasonUnauthenticated {
		t.Errorf("the other code works: %v", err)
	}
	login, err := right.enroll("rescuer")
	if err != nil || !slices.Equal(login.GetRoles(), []string{"SecurityEngineer"}) {
		t.Fatalf("%v, %v", login, err)
	}
	rescuer := c.As(login)
	if _, err := rescuer.Identities().SetPassword(ctx, &hizov1.SetPasswordRequest{
		Name: "alice", Password: []byte("another long password"),
	}); err != nil {
		t.Errorf("the new SecurityEngineer gives alice a new password: %v", err)
	}

	// The break-glass enrollment is audited, and users who have a role are notified.
	login, err = c.Client().Auth().Login(ctx, &hizov1.LoginRequest{
		User: "alice", Password: []byte("another long password"),
	})
	if err != nil {
		t.Fatal(err)
	}
	c.Engineer = c.As(login)
	for action, want := range map[string]int{"access.approve": 4, "access.enroll": 1} {
		found, err := c.Engineer.Audit().Search(ctx, &hizov1.SearchRequest{Action: action})
		if err != nil || len(found.GetRecords()) != want {
			t.Errorf("%d records of %s, want %d (%v)", len(found.GetRecords()), action, want, err)
		}
	}
	for user, told := range map[string]bool{
		c.Engineer.Token: true, rescuer.Token: false, c.Workload("ml/job", "").Token: false,
	} {
		notice := ""
		cl, err := client.New(client.Config{
			Addrs: c.Addrs(), CA: c.CA, Token: client.Token(user), Notice: func(text string) { notice = text },
		})
		if err != nil {
			t.Fatal(err)
		}
		defer cl.Close()
		me, err := cl.Auth().WhoAmI(ctx, &hizov1.WhoAmIRequest{})
		if err != nil || strings.Contains(notice, "key holders 1, 2 let a new SecurityEngineer in") != told {
			t.Errorf("%s is told %q, %v", me.GetPrincipal(), notice, err)
		}
	}
}

// Approvals of a break-glass enrollment expire. Over time, a key holder may change their mind, or
// the absent SecurityEngineer may return.
func TestKeyHoldersApprovalsExpire(t *testing.T) {
	t.Parallel()
	clock := &clustertest.Clock{}
	c := apitest.Start(t, apitest.Options{Options: clustertest.Options{Nodes: 1, Clock: clock}})
	x := newCeremony(t, c)
	x.approve(0)
	clock.Advance(25 * time.Hour)
	if have, _, works := x.approve(1); have != 1 || works {
		t.Errorf("%d approvals after a day, the code works: %t", have, works)
	}
}

// After a break-glass enrollment, the cluster notifies a user in the response to that user's next
// call, whichever RPC it is.
func TestEveryCallBringsTheNotice(t *testing.T) {
	t.Parallel()
	c := apitest.Start(t, apitest.Options{Options: clustertest.Options{Nodes: 1}})
	ctx := t.Context()
	auditor, x := c.User("audrey", "Auditor"), newCeremony(t, c)
	x.approve(0)
	x.approve(1)
	notice := ""
	cl, err := client.New(client.Config{
		Addrs: c.Addrs(), CA: c.CA, Token: client.Token(auditor.Token), Notice: func(text string) { notice = text },
	})
	if err != nil {
		t.Fatal(err)
	}
	defer cl.Close()
	check := func(what string, told bool, err error) {
		t.Helper()
		if (notice != "") != told {
			t.Errorf("%s brings the notice %q (%v)", what, notice, err)
		}
		notice = ""
	}
	check("a login", true,
		errorOf(cl.Auth().Login(ctx, &hizov1.LoginRequest{User: "audrey", Password: []byte(apitest.Password)})))
	check("a failed login", false,
		errorOf(cl.Auth().Login(ctx, &hizov1.LoginRequest{User: "audrey", Password: []byte("a wrong password")})))
	check("a rejected call", true, errorOf(cl.Identities().ListUsers(ctx, &hizov1.ListIdentitiesRequest{})))
	stream, err := cl.Audit().Export(ctx, &hizov1.ExportRequest{})
	if err != nil {
		t.Fatal(err)
	}
	check("a stream", true, errorOf(stream.Recv()))
}
