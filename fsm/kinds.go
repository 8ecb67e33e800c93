package fsm

import (
	"fmt"
	"reflect"
)

// Body is the operation that a command performs. There is one implementation for each type of
// command. The `kinds` table lists the other properties of each command type. See Kind.
type Body interface {
	// apply validates the command against the state in t, and stages the command's changes. The
	// changes take effect only if the result is CodeOK.
	apply(t *tx) outcome
}

// Kind describes one type of command.
type Kind struct {
	Number uint16 // identifies the command type in the Raft log; never changed or reused
	Body   Body   // example value of the body's type; nil if the command only writes audit records
	Since  uint32 // minimum cluster feature level for the command (see level.go); 0 if there is none

	Unaudited bool // the command is not audited, because it reveals no secret and grants no access
	NoDedup   bool // retries are not deduplicated, because the command is idempotent
	// NoReplay means that a retried request is applied again, instead of getting the stored result
	// of the original request. It is set for commands that return a token or password. The cluster
	// does not store these values, so it cannot return them a second time.
	NoReplay    bool
	WhileSealed bool // allowed while the cluster is sealed
	Keyless     bool // may be proposed by a sealed leader, which has no keys to compute or verify MACs
	// Routine marks a frequent command. Such a command does not immediately wake the background
	// tasks that wait on Store.Notable.
	Routine   bool
	OneRecord bool   // the command's audit records are merged into a single record
	Action    string // if set, Apply itself writes the audit record, using this reserved action name
}

// kinds is the table of commands. To add a command, define a type with an apply method and list it
// here.
var kinds = []Kind{
	{Number: 1, Body: nil, NoDedup: true, WhileSealed: true, Keyless: true},
	{Number: 2, Body: &Genesis{}, WhileSealed: true, Keyless: true, Action: ActionGenesis},
	{Number: 3, Body: &Tick{}, Unaudited: true, NoDedup: true, WhileSealed: true, Keyless: true},
	{Number: 4, Body: &ClockJump{}, NoDedup: true, WhileSealed: true, Keyless: true},
	{Number: 5, Body: &ClockCorrect{}, WhileSealed: true},

	{Number: 10, Body: &ReadVersions{}, Routine: true, NoDedup: true},
	{Number: 11, Body: &SecretPut{}, Routine: true},
	{Number: 12, Body: &SecretDelete{}},
	{Number: 13, Body: &SecretRestore{}},
	{Number: 14, Body: &SecretDestroy{}},
	{Number: 15, Body: &SecretPurge{}},
	{Number: 16, Body: &SecretPutOnce{}, Routine: true},
	{Number: 17, Body: &MetadataPut{}},
	{Number: 20, Body: &VaultCreate{}},
	{Number: 21, Body: &KeyAdd{}},
	{Number: 22, Body: &Delegation{}},
	{Number: 23, Body: &Share{}},
	{Number: 24, Body: &ShareRemove{}},
	{Number: 25, Body: &VaultDelete{}},
	{Number: 26, Body: &MaxAge{}},

	{Number: 30, Body: &UserPut{}},
	{Number: 31, Body: &PrincipalDisable{}},
	{Number: 32, Body: &RoleBinding{}},
	{Number: 33, Body: &RoleRevoke{}},
	{Number: 34, Body: &WorkloadPut{}},
	{Number: 35, Body: &SecretIDPut{}},
	{Number: 36, Body: &Login{}, NoReplay: true},
	{Number: 37, Body: &TokenRevoke{}},
	{Number: 38, Body: &TokenRenew{}},
	{Number: 39, Body: &Enroll{}, NoReplay: true},
	{Number: 40, Body: &EnrollmentPut{}},
	{Number: 41, Body: &Certificate{}},
	{Number: 42, Body: &CredentialRevoke{}},
	{Number: 43, Body: &AccessApprove{}, NoDedup: true},
	{Number: 50, Body: &PolicyPut{}},
	{Number: 51, Body: &PolicyDelete{}},

	{Number: 60, Body: &JoinTokenPut{}},
	{Number: 61, Body: &MemberJoin{}, Action: ActionJoin},
	{Number: 62, Body: &MemberApprove{}, Action: ActionApprove},
	{Number: 63, Body: &MemberUpdate{}, Unaudited: true, WhileSealed: true, Keyless: true},
	{Number: 64, Body: &MemberRemove{}, WhileSealed: true, Action: ActionRemove},
	{Number: 65, Body: &Quarantine{}, WhileSealed: true},
	{Number: 70, Body: &DealPropose{}, Unaudited: true},
	{Number: 71, Body: &DealCommit{}, Unaudited: true},
	{Number: 72, Body: &DealAbort{}, Unaudited: true, WhileSealed: true},
	{Number: 73, Body: &DealRetire{}, Unaudited: true},
	{Number: 74, Body: &ShareRelease{}, WhileSealed: true, Keyless: true},
	{Number: 75, Body: &SealFlag{}, WhileSealed: true},
	{Number: 76, Body: &Unsealed{}, WhileSealed: true, Keyless: true},
	{Number: 77, Body: &RootKeyRotate{}},
	{Number: 80, Body: &Checkpoint{}, Unaudited: true, WhileSealed: true, Keyless: true},

	{Number: 100, Body: &PipelinePut{}},
	{Number: 101, Body: &PipelineDelete{}},
	{Number: 102, Body: &EncryptedVariableRevocation{}},
	{Number: 103, Body: &Injection{}, Routine: true, NoDedup: true},
	{Number: 104, Body: &Delivery{}, Routine: true, NoDedup: true},
	{Number: 105, Body: &PipelineUsersSet{}},
	{Number: 106, Body: &Start{}, Routine: true, NoReplay: true, OneRecord: true},
	{Number: 110, Body: &IssuerPut{}},
	{Number: 111, Body: &IssuerDelete{}},
	{Number: 112, Body: &ClaimBindingPut{}},
	{Number: 113, Body: &ClaimBindingDelete{}},

	{Number: 120, Body: &RotationSet{}},
	{Number: 121, Body: &RotationDelete{}},
	{Number: 122, Body: &RotationPause{}},
	{Number: 123, Body: &RotationRun{}},
	{Number: 124, Body: &RotationBegin{}},
	{Number: 125, Body: &RotationStep{}},
	{Number: 126, Body: &RotationFail{}},
	{Number: 127, Body: &RotationUse{}},
	{Number: 128, Body: &RotationReset{}},
	{Number: 129, Body: &RotationTested{}, Unaudited: true},

	{Number: 130, Body: &ConsumerPut{}},
	{Number: 131, Body: &ConsumerAck{}},
	{Number: 132, Body: &ConsumerLeave{}},
	{Number: 133, Body: &ConsumerHeartbeats{}},
	{Number: 134, Body: &AccessReview{}},

	{Number: 140, Body: &LeaseRolePut{}},
	{Number: 141, Body: &LeaseRoleDelete{}},
	{Number: 142, Body: &LeaseCreate{}, NoReplay: true},
	{Number: 143, Body: &LeaseActivate{}},
	{Number: 144, Body: &LeaseRenew{}},
	{Number: 145, Body: &LeaseRevoke{}},
	{Number: 146, Body: &LeaseSweep{}, Unaudited: true},
	{Number: 147, Body: &LeaseOutcomes{}},
	{Number: 148, Body: &LeaseRetry{}},
	{Number: 149, Body: &LeaseForget{}},

	{Number: 150, Body: &KeySchedule{}},
	{Number: 151, Body: &KeyRotationBegin{}},
	{Number: 152, Body: &KeyRewrap{}, Unaudited: true},
	{Number: 153, Body: &KeyRetire{}},
	{Number: 154, Body: &KeyHoldersPropose{}},
	{Number: 155, Body: &KeyHoldersConfirm{}},
	{Number: 156, Body: &KeyHoldersCommit{}},
	{Number: 157, Body: &KeyHoldersAbort{}},

	{Number: 160, Body: &MemberVote{}},
	{Number: 161, Body: &MembershipSet{}},
	{Number: 170, Body: &LevelRaise{}},
	{Number: 171, Body: &Recovered{}, WhileSealed: true, Action: ActionRecover},
	{Number: 180, Body: &Backup{}, Action: ActionBackup},
	{Number: 181, Body: &BackupVerified{}, Unaudited: true},

	{Number: 195, Body: &SinkPropose{}},
	{Number: 196, Body: &SinkConfirm{}},
	{Number: 197, Body: &SinkCancel{}},
	{Number: 198, Body: &SinkEnact{}},
	{Number: 199, Body: &SinkEnactNow{}},
	{Number: 200, Body: &SinkAdvance{}, Unaudited: true, NoDedup: true, Routine: true},
	{Number: 201, Body: &SinkResend{}},
	{Number: 202, Body: &Retention{}},

	{Number: 205, Body: &ArchiveObject{}, Unaudited: true},
	{Number: 206, Body: &AuditPrune{}},

	{Number: 213, Body: &Link{}},
	{Number: 214, Body: &LinkApprove{}, NoDedup: true},
	{Number: 215, Body: &LinkLogin{}, NoDedup: true},
	{Number: 216, Body: &PasskeysSet{}},
	{Number: 217, Body: &PasskeyUse{}, Unaudited: true},

	{Number: 223, Body: &SSOProvider{}},
	{Number: 224, Body: &SSODelete{}},
	{Number: 225, Body: &SSOLogin{}, NoDedup: true},
	{Number: 226, Body: &SSOUnbind{}},

	{Number: 235, Body: &PrincipalStop{}},

	{Number: 240, Body: &Upstream{}},
	{Number: 241, Body: &UpstreamDelete{}},

	{Number: 250, Body: &IDProvider{}},
	{Number: 251, Body: &IDProviderDelete{}},
	{Number: 252, Body: &IDAudiences{}},
}

var kindByNumber, kindByBody = func() (map[uint16]*Kind, map[reflect.Type]*Kind) {
	numbers, bodies := make(map[uint16]*Kind, len(kinds)), make(map[reflect.Type]*Kind, len(kinds))
	for i := range kinds {
		k := &kinds[i]
		numbers[k.Number], bodies[reflect.TypeOf(k.Body)] = k, k
	}
	return numbers, bodies
}()

// Kind returns the command's entry in the kinds table. It panics if the table has no entry for the
// type of c.Body.
func (c *Command) Kind() *Kind {
	k := kindByBody[reflect.TypeOf(c.Body)]
	if k == nil {
		panic(fmt.Sprintf("fsm: %T has no line in the table of commands (kinds.go)", c.Body))
	}
	return k
}

// Since returns the feature level that the cluster must have for this command.
func (c *Command) Since() uint32 { return max(c.Kind().Since, bodySince(c.Body)) }

// newBody returns an empty body to decode into, or nil if this kind of command has no body.
func (k *Kind) newBody() Body {
	if k.Body == nil {
		return nil
	}
	return newLike(k.Body)
}
