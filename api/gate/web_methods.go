package gate

import (
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/policy"
)

// webRule is what a web session must provide to call a method, in addition to having the
// permission.
type webRule int

const (
	webNever      webRule = iota // web sessions cannot call the method
	webCookieOnly                // the session cookie is enough
	webSigned                    // requires a reason and a passkey signature of the request
)

// webRuleOf returns the webRule for a gRPC method. A mutating method needs a passkey signature
// unless it is listed here.
func webRuleOf(method string) webRule {
	switch method {
	case hizov1.SecretService_Reveal_FullMethodName,
		hizov1.SinkService_TestSink_FullMethodName: // this method connects to an address that the caller chooses
		return webSigned

	// These methods would release many secret values, or a credential for a port that requires no
	// passkey.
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
		// These methods are for non-browser clients. A web session is extended by
		// PasskeyService/Session.
		hizov1.AuthService_Renew_FullMethodName,
		hizov1.ClusterService_Attest_FullMethodName,
		hizov1.UpstreamService_AwaitUpstream_FullMethodName,
		hizov1.UpstreamService_RecordConnections_FullMethodName,
		hizov1.WatchService_RegisterConsumer_FullMethodName,
		hizov1.WatchService_AckConsumer_FullMethodName,
		hizov1.WatchService_LeaveConsumer_FullMethodName:
		return webNever

	// These methods release no secret value and grant no permission.
	case hizov1.AuthService_Logout_FullMethodName,
		hizov1.RotationService_Run_FullMethodName,
		hizov1.RotationService_Pause_FullMethodName,
		hizov1.RotationService_Resume_FullMethodName,
		hizov1.LeaseService_Revoke_FullMethodName,
		hizov1.LeaseService_RetryFailed_FullMethodName,
		hizov1.ClusterService_TransferLeader_FullMethodName,
		hizov1.BackupService_CreateBackup_FullMethodName,
		hizov1.PasskeyService_EnrollPasskey_FullMethodName: // authorized by a one-time link instead of a signature
		return webCookieOnly
	}
	if hizov1.Repeatable(method) {
		return webCookieOnly
	}
	return webSigned
}

// releasesValue reports whether a subject gives the caller a secret value, or information about
// one. Web sessions may use such a subject only in SecretService/Reveal, regardless of webRuleOf.
func releasesValue(t Subject) bool {
	return t.Action == policy.Reveal || t.Action == policy.Inject || t.Action == policy.Open ||
		t.Action == policy.Lease ||
		t.Action == policy.Connect || t.Action == policy.UpstreamCheck
}
