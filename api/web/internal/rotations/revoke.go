package rotations

import (
	"slices"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/web/internal/frame"
)

// revokeView is the data of the dialog that revokes one lease, or all leases of a role.
type revokeView struct {
	Lease *hizov1.Lease // nil if Role is set
	Role  string
	Count int // of the role's leases
	More  bool
}

func loadRevoke(r *frame.Request) (frame.Page, error) {
	if id := r.Get("id"); id != "" {
		l, err := hizov1.NewLeaseServiceClient(r.Conn).Get(r.Ctx, &hizov1.GetLeaseRequest{Id: id})
		return frame.Page{
			Title: "Revoke lease", Subtitle: l.GetUsername(), Data: revokeView{Lease: l},
			Commands: []string{frame.Command("hizo lease revoke", l.GetId())},
		}, err
	}
	role := r.Get("role")
	if _, err := name.ParseLeaseRole(role); err != nil {
		return frame.Page{}, err
	}
	leases, more, err := listLeases(r, role)
	if err == nil && !mayChange(r.Viewer, name.VaultOf(role)) {
		err = errNotEngineer
	}
	valid := slices.DeleteFunc(leases, func(l lease) bool { return !l.IsValid() })
	return frame.Page{
		Title: "Revoke all leases", Subtitle: role, Data: revokeView{Role: role, Count: len(valid), More: more},
		Commands: []string{frame.Command("hizo lease revoke --role", role)},
	}, err
}

func revoke(r *frame.Request) (frame.Outcome, error) {
	req := &hizov1.RevokeLeasesRequest{Id: r.Get("id"), Role: r.Get("role")}
	_, err := hizov1.NewLeaseServiceClient(r.Conn).Revoke(r.Ctx, req)
	if req.Id != "" {
		return frame.Outcome{Message: "The lease is revoked. Its database user is being dropped."}, err
	}
	return frame.Outcome{Message: "The leases are revoked. Their database users are being dropped."}, err
}

func retryRevocation(r *frame.Request) (frame.Outcome, error) {
	_, err := hizov1.NewLeaseServiceClient(r.Conn).RetryFailed(r.Ctx,
		&hizov1.FailedLeasesRequest{Ids: []string{r.Get("id")}})
	return frame.Outcome{Message: "The revocation is being retried."}, err
}
