package fsm_test

import (
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/fsm/fsmtest"
)

// Every kind of command must be classified for a full disk. When you add a command, decide whether
// it must work while all disks are full. If so, add it to MayUseReserve. Otherwise add it to
// needSpace below.
func TestWhoMayUseTheReserve(t *testing.T) {
	needSpace := strings.Fields(`Genesis SecretPut SecretRestore SecretPutOnce MetadataPut VaultCreate KeyAdd
		Delegation Share UserPut RoleBinding WorkloadPut SecretIDPut Enroll EnrollmentPut Certificate PolicyPut
		PipelinePut Injection Delivery Start IssuerPut ClaimBindingPut RotationSet RotationRun RotationBegin
		RotationReset ConsumerPut ConsumerAck ConsumerLeave LeaseRolePut LeaseCreate LeaseActivate
		LeaseRenew KeySchedule KeyRotationBegin KeyRewrap KeyRetire KeyHoldersPropose KeyHoldersConfirm
		KeyHoldersCommit KeyHoldersAbort MembershipSet LevelRaise Backup BackupVerified SSOProvider Upstream
		IDProvider IDAudiences RotationTested MaxAge`)
	byKeyHolders := []string{"AccessApprove", "LinkApprove"}
	s, err := fsm.Open(fsm.Options{Dir: "state", FS: vfs.NewMem()})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	var b fsmtest.Builder
	s.Apply(b.Entry(b.Genesis()))
	s.Apply(b.Entry(b.Enroll("admin", "token")))
	may := func(principal string, body fsm.Body) bool {
		return s.MayUseReserve(&fsm.Command{Principal: principal, Body: body})
	}
	for _, k := range fsm.Kinds() {
		name := "audit records"
		if k.Body != nil {
			name = reflect.TypeOf(k.Body).Elem().Name()
		}
		denied := slices.Contains(needSpace, name)
		if may("node/n1", k.Body) == denied || denied && may("user/admin", k.Body) {
			t.Errorf("%s: listed as needing space: %v, but MayUseReserve disagrees", name, denied)
		}
		for _, other := range []string{"anonymous", "user/nobody", "workload/ml/job"} {
			if may(other, k.Body) != slices.Contains(byKeyHolders, name) {
				t.Errorf("%s by %s: may use the reserve: %v", name, other, may(other, k.Body))
			}
		}
	}
	for _, body := range []fsm.Body{
		nil, &fsm.Login{}, &fsm.SSOLogin{}, &fsm.LinkLogin{}, &fsm.PasskeyUse{}, &fsm.SecretDestroy{},
		&fsm.SecretPurge{}, &fsm.Retention{}, &fsm.SinkConfirm{}, &fsm.PrincipalDisable{}, &fsm.TokenRevoke{},
	} {
		if !may("user/admin", body) {
			t.Errorf("an administrator cannot propose %T", body)
		}
	}
	if may("user/admin", &fsm.ReadVersions{}) {
		t.Error("revealing a value uses the reserve")
	}
}
