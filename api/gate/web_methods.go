package gate

import (
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/policy"
)

// webRule says what a web session needs, in addition to the permission, in order to call a method.
// An example is a passkey signature.
type webRule int

const (
	webNever      webRule = iota // web sessions cannot call the method
	webCookieOnly                // the session cookie is enough
	webSigned                    // the user must give a justification and sign the request with a passkey
)

// webRuleOf returns the webRule for a gRPC method. By default, a mutating method needs a passkey
// signature. The switch below lists the exceptions.
func webRuleOf(method string) webRule {
	switch method {
	case hizov1.SecretService_Reveal_FullMethodName,
		// These methods are read-only, but need a signature because they connect to an address that
		// the caller chooses.
		hizov1.RotationService_DryRunSettings_FullMethodName,
		hizov1.SinkService_TestSink_FullMethodName:
		return webSigned

	// Web sessions cannot call these methods. They return either many secret values at once, or a
	// credential that would bypass the passkey requirement.
	case "", hizov1.SecretService_Inject_FullMethodName, hizov1.SecretService_Start_FullMethodName,
		hizov1.LeaseService_Issue_FullMethodName,
		hizov1.UpstreamService_ReleaseUpstream_FullMethodName,
		hizov1.PipelineService_Reencrypt_FullMethodName,
		hizov1.IdentityService_CreateSecretID_FullMethodName,
		hizov1.IdentityService_IssueCertificate_FullMethodName,
		hizov1.IDTokenService_IssueIDToken_FullMethodName,
		hizov1.IdentityService_SetPassword_FullMethodName,
		hizov1.KeyService_KeyHolderShares_FullMethodName,
		hizov1.KeyService_ConfirmKeyHolderShare_FullMethodName,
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

	// These methods need no passkey signature, because they return no secret value and grant no
	// permission.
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

// releasesValue reports whether t.Action discloses a secret value or information about a value. Web
// sessions may perform these actions only through the SecretService/Reveal RPC.
func releasesValue(t Subject) bool {
	return t.Action == policy.Reveal || t.Action == policy.Inject || t.Action == policy.Open ||
		t.Action == policy.Lease ||
		t.Action == policy.Connect || t.Action == policy.UpstreamCheck
}
