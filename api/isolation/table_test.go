package isolation

import (
	"net/url"
	"strings"
	"time"

	"filippo.io/age"

	"github.com/hizo/hizo/api/auth"
	"github.com/hizo/hizo/api/auth/issuer/issuertest"
	"github.com/hizo/hizo/api/hizov1"
)

// row is a valid request to an RPC or an HTTP route. Rows are grouped into tables by the scope of
// the method, such as vaultRows and clusterRows. The rows are sent in order, so a row can use
// objects that earlier rows have created.
type row struct {
	method string // SERVICE/METHOD in the package hizo.v1, or a URL path
	// request is a message in the protobuf text format, or the query of an HTTP route. Lowercase
	// variables, such as $v for the vault, stand for a team's names, IDs and cursors. The tests
	// also substitute another team's values for them. Uppercase variables stand for credentials and
	// other constants.
	request string
	by      role   // who is entitled; by default the team's lead, or the admin in clusterRows
	auditor bool   // the request succeeds for a user who is only an Auditor
	keep    string // VARIABLE=FIELD pairs: sets variables to fields of the response
	before  func(*team)
	// fails is the expected error reason for a request that is authorized but cannot succeed in
	// this test. Set it only if success would need more nodes, a TPM, a key holder or a wrong
	// clock.
	fails string
}

// Parts of requests.
const (
	login     = `text{key:"username" value:"app"} text{key:"password" value:"$Value"}`
	execution = `execution_key:"$ExecutionKey"`
	rotation  = `target:"postgresql" every_seconds:86400 options{key:"host" value:"$host"}
		options{key:"admin" value:"$v/root"}`
	leaseRole = `kind:"postgresql" config{key:"host" value:"$host"} admin:"$v/root"`
	upstream  = `kind:"postgresql" options{key:"host" value:"db.example"} options{key:"database" value:"iris"}`
)

// vaultRows act on a vault, or list the vaults of the caller.
var vaultRows = []row{
	{method: "VaultService/ListVaults", auditor: true},
	{method: "VaultService/ListVaults", request: `after:"$v"`, auditor: true},
	{method: "VaultService/SetMaxAge", request: `name:"$v" max_age_seconds:86400`},
	{method: "VaultService/AddShare", request: `resource:"hizo://$v/db" with:"team-c"`},
	{method: "VaultService/AddShare", request: `resource:"hizo-lease://$v/db" with:"team-c"`},
	{method: "VaultService/AddShare", request: `resource:"hizo-connect://$v/db" with:"team-c"`},
	{method: "VaultService/ListShares", auditor: true},
	{method: "VaultService/ListShares", request: `vault:"$v" after:"share/$v/"`, auditor: true},
	{method: "VaultService/RemoveShare", request: `resource:"hizo://$v/db" with:"team-c"`},

	{method: "SecretService/Put", request: `vault:"$v" path:"tmp" ` + login},
	{method: "SecretService/Put", request: `vault:"$v" path:"db" ` + login, by: writer},
	{method: "SecretService/Update", request: `vault:"$v" path:"tmp" text{key:"pin" value:"$Value"}`},
	{method: "SecretService/PutMetadata", request: `vault:"$v" path:"tmp" custom{key:"k" value:"v"} must_exist:true`},
	{method: "SecretService/PutMetadata", request: `vault:"$v" path:"tmp" owner:"$v" expires_unix{key:"pin" value:1}`},
	{method: "SecretService/Fields", request: `refs{vault:"$v" path:"db"} refs{vault:"$v" path:"tmp"}`, auditor: true},
	{method: "SecretService/Fields", request: `refs{vault:"$v" path:"db"} refs{vault:"$v" path:"tmp"} compare:true`},
	{method: "SecretService/Reveal", request: `vault:"$v" path:"db" with_metadata:true`},
	{method: "SecretService/List", request: `vault:"$v"`, auditor: true},
	{method: "SecretService/Versions", request: `vault:"$v" path:"tmp" with_metadata:true`, auditor: true},
	{method: "SecretService/Inject", request: `refs{vault:"$v" path:"db" field:"password"}
		refs{vault:"$v" path:"key" field:"password"} ` + execution, by: job},
	{method: "SecretService/Inject", request: `pipeline:true encrypted{name:"TOKEN" text:"$encrypted"} ` + execution,
		by: runner},
	{method: "SecretService/Inject", request: `whole{vault:"$v" path:"db"} ` + execution, by: job},
	{method: "SecretService/Inject", request: `whole{vault:"$v" path:"db" describe:true} ` + execution, by: job,
		auditor: true},
	{method: "SecretService/Inject", request: `whole{vault:"$v" describe:true} ` + execution, by: job},
	{method: "SecretService/ListInjectable", by: job, auditor: true},
	{method: "SecretService/ListInjectable", request: `after:"$v/db" limit:1`, by: job, auditor: true},
	{method: "SecretService/Delete", request: `vault:"$v" path:"tmp" versions:1`},
	{method: "SecretService/Undelete", request: `vault:"$v" path:"tmp" versions:1`},
	{method: "SecretService/Destroy", request: `vault:"$v" path:"tmp" versions:1`},

	{method: "WatchService/RegisterConsumer", request: `id:"tmp" uses{vault:"$v" path:"db" version:1}`, by: job},
	{method: "WatchService/AckConsumer", request: `id:"tmp" uses{vault:"$v" path:"db" version:2}`, by: job},
	{method: "WatchService/ListConsumers", request: `vault:"$v" path:"db" limit:1`, auditor: true,
		keep: "consumers=next"},
	{method: "WatchService/ListConsumers", request: `vault:"$v" prefix:true after:"$consumers"`, auditor: true},
	{method: "WatchService/Watch", request: `filters{vault:"$v" path:"db"}`, by: job, auditor: true,
		keep: "Cursor=cursor"},
	{method: "WatchService/Watch", request: `filters{vault:"$v" prefix:true} cursor:"$Cursor"`, auditor: true},
	{method: "WatchService/Watch", request: `pipeline:true`, by: runner, auditor: true},
	{method: "WatchService/Watch", request: `injectable:true`, by: job, auditor: true},
	{method: "/watch/events", request: `secret=$v/db&secret=$v/key`, auditor: true},
	{method: "/watch/poll", request: `prefix=$v/`, auditor: true},

	{method: "RotationService/Set", request: `vault:"$v" path:"tmp" ` + rotation},
	{method: "RotationService/DryRun", request: `vault:"$v" path:"key"`},
	{method: "RotationService/DryRunSettings", request: `vault:"$v" path:"key" ` + rotation},
	{method: "RotationService/DescribeTargets", auditor: true},
	{method: "RotationService/Run", request: `vault:"$v" path:"key"`},
	{method: "RotationService/Reset", request: `vault:"$v" path:"tmp"`},
	{method: "RotationService/Pause", request: `vault:"$v" path:"tmp"`},
	{method: "RotationService/List", auditor: true},
	{method: "RotationService/List", request: `vault:"$v" after:"$v/key"`, auditor: true},
	{method: "RotationService/Get", request: `vault:"$v" path:"key"`, auditor: true},
	{method: "RotationService/Follow", request: `vault:"$v" path:"key"`, auditor: true},
	{method: "RotationService/History", request: `vault:"$v" path:"key"`, auditor: true},
	{method: "OverviewService/GetOverview", auditor: true},
	{method: "RotationService/Resume", request: `vault:"$v" path:"tmp"`},
	{method: "RotationService/Delete", request: `vault:"$v" path:"tmp"`},
	{method: "SecretService/Purge", request: `vault:"$v" path:"tmp"`},

	{method: "LeaseService/PutRole", request: `vault:"$v" name:"tmp" ` + leaseRole},
	{method: "LeaseService/ListRoles", auditor: true},
	{method: "LeaseService/ListRoles", request: `vault:"$v" after:"$v/a"`, auditor: true},
	{method: "LeaseService/GetRole", request: `vault:"$v" name:"db"`, auditor: true},
	{method: "LeaseService/Issue", request: `vault:"$v" role:"db" ` + execution, by: job, keep: "lease=lease.id"},
	{method: "LeaseService/Issue", request: `vault:"$v" role:"db" ` + execution, by: runner, keep: "borrowed=lease.id"},
	{method: "LeaseService/Renew", request: `id:"$lease"`, by: job},
	{method: "LeaseService/Get", request: `id:"$lease"`, auditor: true},
	{method: "LeaseService/Get", request: `id:"$borrowed"`, auditor: true},
	{method: "LeaseService/List", request: `role:"$v/db" limit:1`, auditor: true, keep: "leases=next"},
	{method: "LeaseService/List", request: `role:"$v/db" after:"$leases"`, auditor: true},
	{method: "LeaseService/List", request: `limit:1`, auditor: true, keep: "allLeases=next"},
	{method: "LeaseService/List", request: `after:"$allLeases"`, auditor: true},
	{method: "LeaseService/List", request: `pipeline:"$v/p"`, auditor: true},
	{method: "LeaseService/List", request: `identity:"workload/$v/job"`, auditor: true},
	{method: "LeaseService/Revoke", request: `id:"$lease"`},
	{method: "LeaseService/Revoke", request: `identity:"workload/$v/job"`},
	{method: "LeaseService/Revoke", request: `pipeline:"$v/p"`},
	{method: "LeaseService/Revoke", request: `role:"$v/db"`},

	{method: "UpstreamService/PutUpstream", request: `vault:"$v" name:"tmp" lease_role:"$v/tmp" ` + upstream},
	{method: "UpstreamService/PutUpstream", request: `vault:"$v" name:"db" secret:"$v/db" ` + upstream},
	{method: "UpstreamService/ListUpstreams", request: `vault:"$v" after:"$v/a"`, auditor: true},
	{method: "UpstreamService/GetUpstream", request: `vault:"$v" name:"db"`, auditor: true},
	{method: "UpstreamService/ReleaseUpstream", request: `vault:"$v" name:"db" ` + execution, by: job},
	{method: "UpstreamService/ReleaseUpstream", request: `vault:"$v" name:"db" check:true ` + execution},
	{method: "UpstreamService/AwaitUpstream", request: `vault:"$v" name:"db"`, by: job},
	{method: "UpstreamService/RecordConnections", request: `vault:"$v" name:"db" connections:1`, by: job},
	{method: "LeaseService/Issue", request: `vault:"$v" role:"tmp" upstream:"tmp" ` + execution, by: job,
		keep: "proxied=lease.id"},
	{method: "LeaseService/Issue", request: `vault:"$v" role:"tmp" upstream:"tmp" check:true ` + execution},
	{method: "LeaseService/Renew", request: `id:"$proxied" upstream:"tmp"`, by: job},
	{method: "UpstreamService/DeleteUpstream", request: `vault:"$v" name:"tmp"`},
	{method: "LeaseService/DeleteRole", request: `vault:"$v" name:"tmp"`},

	{method: "IdentityService/CreateWorkload", request: `name:"$v/tmp"`},
	{method: "IdentityService/ListWorkloads", auditor: true},
	{method: "IdentityService/ListWorkloads", request: `vault:"$v" after:"$v/idle"`, auditor: true},
	{method: "IdentityService/CreateSecretID", request: `workload:"$v/tmp"`},
	{method: "IdentityService/IssueCertificate", request: `principal:"workload/$v/tmp" csr:"$CSR"`,
		before: func(t *team) { t.newCSR() }},
	{method: "IdentityService/Get", request: `principal:"workload/$v/job"`, auditor: true},
	{method: "IdentityService/GrantRole", request: `role:"SecurityEngineer" name:"guest" vault:"$v"`},
	{method: "IdentityService/GrantRole", request: `role:"Writer" name:"workload/$v/tmp" vault:"$v" path:"keys"`},
	{method: "IdentityService/ListRoles", auditor: true},
	{method: "IdentityService/ListRoles", request: `vault:"$v" after:"$v PipelineOwner"`, auditor: true},
	{method: "IdentityService/RevokeRole", request: `role:"Writer" name:"workload/$v/tmp" vault:"$v" path:"keys"`},

	{method: "IssuerService/ListIssuers", auditor: true},
	{method: "IssuerService/GetIssuer", request: `name:"ci"`, auditor: true},
	{method: "IssuerService/PutBinding", request: `binding{name:"$v/tmp" issuer:"ci" workload:"$v/tmp"
		match{name:"sub" value:"$v"} match{name:"repository" value:"org/model"}}`},
	{method: "IssuerService/ListBindings", auditor: true},
	{method: "IssuerService/ListBindings", request: `vault:"$v" after:"$v/job"`, auditor: true},
	{method: "IssuerService/GetBinding", request: `name:"$v/tmp"`, auditor: true},
	{method: "IssuerService/TestBinding", request: `name:"$v/tmp" token:"$JWT"`},
	{method: "IssuerService/DeleteBinding", request: `name:"$v/tmp"`},

	{method: "PipelineService/CreatePipeline", request: `vault:"$v" name:"tmp" identities:"$v/tmp"`},
	{method: "PipelineService/SetIdentities", request: `vault:"$v" name:"tmp" add:"$v/idle" remove:"$v/tmp"`},
	{method: "PipelineService/SetUsers", request: `vault:"$v" name:"tmp" users:"guest"`},
	{method: "PipelineService/SetVariables", request: `vault:"$v" name:"tmp"
		set{name:"A" reference:"hizo://$v/db#password"} set{name:"B" reference:"x{hizo://$v/db#password}"}
		set{name:"*" reference:"hizo://$v/key#*"} set{name:"C" reference:"hizo-lease://$v/db#password"}
		set{name:"D" reference:"hizo-connect://$v/db"}`},
	{method: "PipelineService/SetOffline", request: `vault:"$v" name:"tmp" seconds:60`},
	{method: "PipelineService/ListPipelines", auditor: true},
	{method: "PipelineService/ListPipelines", request: `vault:"$v" after:"$v/p"`, auditor: true},
	{method: "PipelineService/GetPipeline", request: `vault:"$v" name:"p"`, by: runner, auditor: true},
	{method: "PipelineService/Check", request: `vault:"$v" name:"p" with_runs:true`, auditor: true},
	{method: "PipelineService/GetPipelineKey", request: `vault:"$v" name:"p"`, by: owner},
	{method: "PipelineService/RotatePipelineKey", request: `vault:"$v" name:"p" keep_seconds:86400`, by: owner},
	{method: "PipelineService/Reencrypt", request: `vault:"$v" name:"p" items{variable:"TOKEN" encrypted:"$encrypted"}`},
	{method: "PipelineService/Reencrypt", request: `items{variable:"TOKEN" encrypted:"$encrypted"}
		items{variable:"TOKEN" encrypted:"$spare"}`, by: owner},
	{method: "PipelineService/SetVariables", request: `vault:"$v" name:"p" set{name:"STORED" encrypted:"$stored"}`,
		before: func(t *team) { t.own["stored"] = t.encrypt("STORED") }},
	{method: "PipelineService/RevokeEncryptedVariable", request: `vault:"$v" name:"p" encrypted:"$spare"`, by: owner},
	{method: "IDTokenService/SetIDAudience", request: `vault:"$v" pipeline:"tmp" audience:"$v.example"`},
	{method: "IDTokenService/IssueIDToken", request: `audience:"$v.example" ` + execution, by: job},

	{method: "PolicyService/Explain", request: `principal:"workload/$v/job" action:"inject"
		resource:"$v/db#password" pipeline:"$v/p"`, auditor: true},
	{method: "PolicyService/Explain", request: `principal:"user/$v-runner" action:"connect" resource:"$v/db"
		pipeline:"$v/p"`, auditor: true},
	{method: "PolicyService/Explain", request: `principal:"user/guest" action:"reveal" resource:"$v/db#password"`,
		auditor: true},
	{method: "PolicyService/Who", request: `resource:"$v/db#password"`, auditor: true},
	{method: "PolicyService/Who", request: `resource:"$v/"`, auditor: true},
	{method: "PolicyService/GetPermissions", request: `resources:["$v", "$v/db"]`, auditor: true},
	{method: "AuditService/Who", request: `resource:"$v/db" limit:1`, auditor: true,
		keep: "releases=continuation Before=next_before"},
	{method: "AuditService/Who", request: `resource:"$v/db" limit:1 before:$Before continuation:"$releases"`,
		auditor: true},
	{method: "AuditService/Who", request: `resource:"$v/db" principal:"workload/$v/job"`, auditor: true},
	{method: "AuditService/Who", request: `resource:"$v/p"`, auditor: true},
	{method: "AuditService/What", request: `principal:"workload/$v/job"`, auditor: true},
	{method: "OverviewService/GetOverview", request: `with_summary:true`, auditor: true},
	{method: "OverviewService/GetOverview", request: `vault:"$v" with_summary:true`, auditor: true},
	{method: "OverviewService/Find", auditor: true},
	{method: "OverviewService/Find", request: `text:"$v" after:"pipeline:$v/p"`, auditor: true},
	{method: "OverviewService/FindSecrets", auditor: true},
	{method: "OverviewService/FindSecrets", request: `vault:"$v" sort:"rotation"`, auditor: true},

	{method: "PipelineService/DeletePipeline", request: `vault:"$v" name:"tmp"`},
	{method: "IdentityService/RevokeRole", request: `role:"SecurityEngineer" name:"guest" vault:"$v"`},
	{method: "IdentityService/RevokeTokens", request: `principal:"workload/$v/tmp"`},
	{method: "IdentityService/Stop", request: `principal:"workload/$v/tmp" rotate:"$v/key"`},
	{method: "IdentityService/DisableWorkload", request: `name:"$v/tmp" enable:true`},
}

// selfRows act only on the caller, or read what all teams have in common.
var selfRows = []row{
	{method: "AuthService/WhoAmI", auditor: true},
	{method: "AuthService/Renew", auditor: true},
	{method: "ClusterService/Status", auditor: true},
	{method: "PasskeyService/GetPasskeys", auditor: true},
	{method: "IDTokenService/GetIDProvider", auditor: true},
	{method: "LeaseService/Revoke", request: `own_login:true`, by: job, auditor: true},
	{method: "WatchService/LeaveConsumer", request: `id:"last"`, by: job, before: func(t *team) {
		t.try(job, "WatchService/RegisterConsumer", `id:"last" uses{vault:"$v" path:"db" version:1}`)
	}},
	{method: "AuthService/Logout", by: writer, auditor: true},
}

// loginRows are requests that need no token. Each exchanges a credential that belongs to one vault
// for a token or for secret values.
var loginRows = []row{
	{method: "AuthService/LoginToken", request: `token:"$JWT" workload:"$v/job" client_key:"$ClientKey"`, by: anonymous},
	{method: "AuthService/LoginToken", request: `token:"$JWT" workload:"$v" client_key:"$ClientKey"`, by: anonymous},
	{method: "AuthService/LoginWorkload", request: `workload:"$v/idle" secret_id:"$SecretID" client_key:"$ClientKey"`,
		by: anonymous, before: func(t *team) {
			t.own["SecretID"] = t.must(lead, "IdentityService/CreateSecretID", `workload:"$v/idle"`).field("secret_id")
		}},
	{method: "SecretService/Start", request: `jwt{token:"$JWT" workload:"$v/job" client_key:"$ClientKey"}
		inject{refs{vault:"$v" path:"db" field:"password"} pipeline:true ` + execution + `}`, by: anonymous},
	{method: "AuthService/LoginCertificate", by: certificate, before: (*team).connectWithCertificates},
	{method: "AuthService/LoginSPIFFE", request: `workload:"$v/idle"`, by: svid},
}

// clusterRows need a cluster-wide role.
var clusterRows = []row{
	{method: "VaultService/CreateVault", request: `name:"other"`},
	{method: "VaultService/DeleteVault", request: `name:"other"`},
	{method: "VaultService/Delegate", request: `name:"$v" quota_percent:30 allow:"10.1.0.0/16"`},
	{method: "KeyService/RotateVault", request: `vault:"$v"`},

	{method: "IdentityService/CreateUser", request: `name:"carol"`},
	{method: "IdentityService/ListUsers", auditor: true},
	{method: "IdentityService/Get", request: `principal:"user/guest"`, auditor: true},
	{method: "IdentityService/SetPassword", request: `name:"carol" password:"$Password"`},
	{method: "IdentityService/IssueCertificate", request: `principal:"user/carol" csr:"$CSR"`,
		before: func(t *team) { t.newCSR() }},
	{method: "IdentityService/GrantRole", request: `role:"PipelineOwner" name:"carol"`},
	{method: "IdentityService/RevokeRole", request: `role:"PipelineOwner" name:"carol"`},
	{method: "IdentityService/ListGrants", request: `principal:"user/alice"`, auditor: true},
	{method: "IdentityService/RevokeGrant", request: `user:"alice" grant:"$Grant"`, before: findRevocableGrant},
	{method: "IdentityService/RevokeTokens", request: `principal:"user/carol"`},
	{method: "IdentityService/Stop", request: `principal:"user/carol"`},
	{method: "IdentityService/DisableUser", request: `name:"carol" enable:true`},
	{method: "PasskeyService/CreateLink", request: `user:"guest" code_hash:"$LinkHash" passkey:true account:true
		login:true`, before: newLink},
	{method: "PasskeyService/GetPasskeys", request: `user:"guest"`, auditor: true},

	{method: "PolicyService/PutPolicy", request: `name:"tmp"
		text:'forbid (principal == Hizo::User::"carol", action == Hizo::Action::"reveal", resource);'`},
	{method: "PolicyService/ListPolicies", auditor: true},
	{method: "PolicyService/GetPolicy", request: `name:"tmp"`, auditor: true},
	{method: "PolicyService/Who", request: `resource:"$v/db" draft_name:"tmp"`, auditor: true},
	{method: "PolicyService/Explain", request: `principal:"user/guest" action:"policy.put"`, auditor: true},
	{method: "PolicyService/DeletePolicy", request: `name:"tmp"`},

	{method: "IssuerService/PutIssuer", request: `issuer{name:"tmp" url:"https://ci.example" keys:"$JWKS"}`},
	{method: "IssuerService/DeleteIssuer", request: `name:"tmp"`},
	{method: "IDTokenService/PutIDProvider", request: `url:"https://id.example"`},
	{method: "IDTokenService/RotateIDKey"},
	{method: "IDTokenService/PublishIDKeys"},
	{method: "IDTokenService/DeleteIDProvider"},
	{method: "SSOService/PutProvider", request: `provider{url:"$Issuer" client_id:"$ClientID" ca:"$IssuerCA"
		allow_local:true device_code:true} client_secret:"$Value"`, before: replyDeviceCode},
	{method: "SSOService/GetProvider", auditor: true},
	{method: "SSOService/ListAccounts", auditor: true},

	{method: "LeaseService/List", request: `claim:"repository=org/model"`, auditor: true},
	{method: "LeaseService/Revoke", request: `claim:"repository=org/model"`},
	{method: "LeaseService/Revoke", request: `identity:"user/guest"`},
	{method: "LeaseService/ListFailed", auditor: true},
	{method: "LeaseService/RetryFailed", request: `all:true`},
	{method: "LeaseService/ClearFailed", request: `all:true`},

	{method: "AuditService/Tail", request: `last:20`, auditor: true},
	{method: "AuditService/Search", request: `resource:"$v/db"`, auditor: true},
	{method: "AuditService/Export", request: `from:1 to:20`, auditor: true},
	{method: "AuditService/Prove", request: `sequence:1`, auditor: true},
	{method: "AuditService/LatestCheckpoint", auditor: true},
	{method: "SinkService/TestSink", request: `sink{name:"tmp" kind:"discard"}`, by: auditor, auditor: true},
	{method: "SinkService/PutSink", request: `sink{name:"tmp" kind:"discard"} credential:"$Value" now:true`,
		by: auditor, auditor: true},
	{method: "SinkService/GetSinks", auditor: true},
	{method: "SinkService/Resend", request: `name:"tmp" from:1 to:2`, by: auditor, auditor: true},
	{method: "SinkService/DeleteSink", request: `name:"tmp"`, by: auditor, auditor: true, keep: "Change=id"},
	{method: "SinkService/ConfirmChange", request: `id:"$Change"`},
	{method: "SinkService/CancelChange", request: `id:"$Change"`, by: auditor, auditor: true},
	{method: "SinkService/SetRetention", request: `keep_seconds:31536000`, by: auditor, auditor: true},
	{method: "BackupService/CreateBackup"},
	{method: "BackupService/ListBackups", auditor: true},

	{method: "KeyService/SetKeySchedule", request: `subject:"vault/$v" schedule{every_seconds:864000}`},
	{method: "KeyService/Rotate", request: `subject:"vault/$v"`},
	{method: "KeyService/ListKeyRotations", auditor: true},
	{method: "KeyService/Rotate", request: `subject:"key-holder-shares" key_holders:"$KeyHolder" threshold:1`,
		before: newKeyHolder},
	{method: "KeyService/KeyHolderShares"},
	{method: "KeyService/ConfirmKeyHolderShare", request: `key_holder:1 code:"$ClientKey"`, fails: hizov1.ReasonNotFound},
	{method: "KeyService/AbortKeyHolderShares"},

	{method: "ClusterService/Members", auditor: true, keep: "Fingerprint=members.key_fingerprint"},
	{method: "ClusterService/CreateJoinToken", request: `node:"n2" key_fingerprint:"` + otherFingerprint + `"`},
	{method: "ClusterService/Attest", request: `node:"n1" roots_pem:"$IssuerCA"`, fails: hizov1.ReasonConflict},
	{method: "ClusterService/Approve", request: `node:"n1" key_fingerprint:"$Fingerprint"`},
	{method: "ClusterService/Quarantine", request: `node:"n1" lift:true`},
	{method: "ClusterService/Promote", request: `node:"n1"`},
	{method: "ClusterService/Demote", request: `node:"n1"`, fails: hizov1.ReasonConflict},
	{method: "ClusterService/Remove", request: `node:"n1"`, fails: hizov1.ReasonConflict},
	{method: "ClusterService/TransferLeader", request: `node:"n1"`},
	{method: "ClusterService/GetMembership", auditor: true},
	{method: "ClusterService/SetMembership", request: `stabilize_ms:1000`},
	{method: "ClusterService/CorrectTime", request: `reason:"test"`, fails: hizov1.ReasonConflict},
}

const otherFingerprint = "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef"

// publicRows are requests that need no role. They refer to nothing in a vault, and behave the same
// with or without a team's token.
var publicRows = []row{
	{method: "/openapi.json"},
	{method: "/grpc.health.v1.Health/Check"},
	{method: "/grpc.health.v1.Health/List", fails: "Unimplemented"},
	{method: "/grpc.health.v1.Health/Watch"},
	{method: "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo", request: `list_services:""`},
	{method: "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo", request: `list_services:""`},
	{method: "AuthService/Login", request: `user:"guest" password:"$Password"`},
	{method: "PasskeyService/GetLink", request: `code:"$Link"`},
	{method: "PasskeyService/LoginLink", request: `code:"$Link"`, by: browser, keep: "Session=token"},
	{method: "PasskeyService/Session", by: browser},
	{method: "PasskeyService/EnrollPasskey", request: `code:"$Link"`, by: browser, keep: "Passkey=passkeys.id"},
	{method: "SSOService/GetSSOStatus"},
	{method: "SSOService/BeginDevice", request: `link_code:"$Link"`, before: replyDeviceCode, keep: "Ticket=ticket"},
	{method: "SSOService/LoginDevice", request: `ticket:"$Ticket"`, before: replyToken},
	{method: "SSOService/BeginBrowser", by: browser, keep: "Ticket=ticket State=state URL=url"},
	{method: "SSOService/LoginBrowser", request: `ticket:"$Ticket" state:"$State" code:"x"`, by: browser,
		before: replyToken},
	{method: "ClusterService/Init", fails: hizov1.ReasonAlreadyInitialized},
	{method: "ClusterService/ApproveAccess", request: `code_hash:"$CodeHash" share:"$Share1"`, before: newEnrollment},
	{method: "ClusterService/ApproveAccess", request: `code_hash:"$CodeHash" share:"$Share2"`},
	{method: "AuthService/Enroll", request: `code:"$Code" user:"dave" password:"$Password" client_key:"$ClientKey"`},
	{method: "ClusterService/Unseal", request: `share:"$Share1"`},
}

// lastClusterRows are like clusterRows, but must be sent after publicRows, because they remove
// state that publicRows need.
var lastClusterRows = []row{
	{method: "PasskeyService/RevokePasskey", request: `user:"guest" id:"$Passkey"`},
	{method: "SSOService/Unbind", request: `user:"guest"`},
	{method: "SSOService/DeleteProvider"},
	{method: "ClusterService/Seal"},
}

func findRevocableGrant(t *team) {
	list := t.must(admin, "IdentityService/ListGrants", `principal:"user/alice"`).messages[0]
	for _, g := range list.(*hizov1.ListGrantsResponse).GetGrants() {
		if strings.HasPrefix(g.GetName(), "certificate/") {
			t.vars["Grant"] = g.GetName()
		}
	}
}

func newLink(t *team) {
	code := auth.NewToken(auth.LinkCode)
	hash := code.Hash()
	t.vars["Link"], t.vars["LinkHash"] = code.Reveal(), string(hash[:])
}

func newEnrollment(t *team) {
	code := auth.NewToken(auth.EnrollmentCode)
	hash := code.Hash()
	t.vars["Code"], t.vars["CodeHash"] = code.Reveal(), string(hash[:])
	t.vars["Share1"], t.vars["Share2"] = must(t.Shares[0].Text()), must(t.Shares[1].Text())
}

func newKeyHolder(t *team) {
	t.vars["KeyHolder"] = must(age.GenerateHybridIdentity()).Recipient().String()
}

func replyDeviceCode(t *team) {
	t.vars["ClientID"], t.vars["IssuerCA"] = issuertest.ClientID, string(t.idp.CA)
	t.idp.ReplyDeviceCode(300)
}

func replyToken(t *team) {
	time.Sleep(5 * time.Second) // the poll interval of a device code
	t.idp.ReplyToken(map[string]any{"sub": "guest", "nonce": must(url.Parse(t.vars["URL"])).Query().Get("nonce")})
}
