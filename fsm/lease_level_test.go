package fsm

import "testing"

// An older node can't decode such a lease, and would refuse a revocation that the others apply.
func TestLeaseLoginsNeedTheirLevel(t *testing.T) {
	for body, want := range map[Body]uint32{
		&LeaseCreate{}:                         0,
		&LeaseCreate{Lease: Lease{Login: "l"}}: 4,
		&LeaseRevoke{Of: LeasesOfRole}:         0,
		&LeaseRevoke{Of: LeasesOfLogin}:        4,
		&LeaseRevoke{Of: LeasesOfClaim}:        4,
	} {
		if got := (&Command{Body: body}).Since(); got != want {
			t.Errorf("%+v needs level %d, want %d", body, got, want)
		}
	}
}
