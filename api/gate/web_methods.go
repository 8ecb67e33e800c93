package gate

import (
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/policy"
)

// webRule is what a web session needs for a method, in addition to the permission.
type webRule int

const (
	webNever      webRule = iota // no web session may call it
	webCookieOnly                // the cookie is enough
	webSigned                    // a reason, and a passkey's signature of the request
)

// webRuleOf returns the rule of a method. A method that changes something needs a signature unless
// it is named here.
func webRuleOf(method string) webRule {
	switch method {
	case hizov1.SecretService_Reveal_FullMethodName,
		hizov1.SinkService_TestSink_FullMethodName: // connects to an address that the caller chooses
		return webSigned

	// These would release many values, or a credential for a port that requires no passkey.
	case "", hizov1.SecretService_Inject_FullMethodName,
		hizov1.LeaseService_Issue_FullMethodName,
		hizov1.UpstreamService_ReleaseUpstream_FullMethodName,
		hizov1.PipelineService_Reencrypt_FullMethodName,
		hizov1.IdentityService_CreateSecretID_FullMethodName,
		hizov1.IdentityService_IssueCertificate_FullMethodName,
		hizov1.IDTokenService_IssueIDToken_FullMethodName,
		hizov1.IdentityService_SetPassword_FullMethodName,
		hizov1.KeyService_OperatorShares_FullMethodName,
		hizov1.KeyService_ConfirmOperatorShare_FullMethodName,
		// These are for programs. A web session is extended by PasskeyService/Session.
		hizov1.AuthService_Renew_FullMethodName,
		hizov1.ClusterService_Attest_FullMethodName,
		hizov1.UpstreamService_AwaitUpstream_FullMethodName,
		hizov1.UpstreamService_RecordConnections_FullMethodName,
		hizov1.WatchService_RegisterConsumer_FullMethodName,
		hizov1.WatchService_AckConsumer_FullMethodName,
		hizov1.WatchService_LeaveConsumer_FullMethodName:
		return webNever

	// These release no value and grant no permission.
	case hizov1.AuthService_Logout_FullMethodName,
		hizov1.RotationService_Run_FullMethodName,
		hizov1.RotationService_Pause_FullMethodName,
		hizov1.RotationService_Resume_FullMethodName,
		hizov1.LeaseService_Revoke_FullMethodName,
		hizov1.LeaseService_RetryFailed_FullMethodName,
		hizov1.ClusterService_TransferLeader_FullMethodName,
		hizov1.BackupService_CreateBackup_FullMethodName,
		hizov1.PasskeyService_EnrollPasskey_FullMethodName: // takes a one-time link instead
		return webCookieOnly
	}
	if hizov1.Repeatable(method) {
		return webCookieOnly
	}
	return webSigned
}

// releasesValue reports whether a subject gives the caller a value, or tells something about one. A
// web session has such a subject in SecretService/Reveal only, whatever the rule of another method
// says.
func releasesValue(t Subject) bool {
	return t.Action == policy.Reveal || t.Action == policy.Inject || t.Action == policy.Open ||
		t.Action == policy.Lease ||
		t.Action == policy.Connect || t.Action == policy.UpstreamCheck
}
