package api_test

import (
	"cmp"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/base64"
	"encoding/pem"
	"slices"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/dynamicpb"

	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cluster/lease"
)

// missingObjects lists requests for objects that do not exist. Each entry has the RPCs to call, the
// request, and the object that the NOT_FOUND error must name. The vault ml, the secret ml/db, the
// pipeline ml/train and the workload train do exist. The test fills in the $PLACEHOLDERS.
var missingObjects = []struct{ service, methods, request, want string }{
	{"Secret", "Reveal Versions Delete Undelete Purge", `"vault":"ml","path":"x"`, "secret ml/x"},
	{"Secret", "Destroy", `"vault":"ml","path":"x","versions":[1]`, "secret ml/x"},
	{"Secret", "Reveal", `"vault":"ml","path":"db","version":9`, "version of secret ml/db"},
	{"Secret", "Update", `"vault":"ml","path":"x","unset":["a"]`, "secret ml/x"},
	{"Secret", "PutMetadata", `"vault":"ml","path":"x","must_exist":true`, "secret ml/x"},
	{"Secret", "Fields", `"refs":[{"vault":"ml","path":"db"},{"vault":"ml","path":"x"}]`, "secret ml/x"},
	{"Secret", "Put", `"vault":"x","path":"db","allow_empty":true`, "vault x"},
	{"Secret", "List", `"vault":"x"`, "vault x"},
	{"Vault", "Delegate DeleteVault SetMaxAge", `"name":"x"`, "vault x"},
	{"Vault", "AddShare", `"resource":"ml/db","with":"x"`, "vault x"},
	{"Vault", "RemoveShare", `"resource":"ml/db","with":"x"`, "share of hizo://ml/db with x"},
	{"Identity", "CreateWorkload", `"name":"x/train"`, "vault x"},
	{"Identity", "GrantRole", `"name":"alice","role":"Writer","vault":"x"`, "vault x"},
	{"Identity", "DisableUser SetPassword", `"name":"x"`, "user x"},
	{"Identity", "GrantRole", `"name":"x","role":"Auditor"`, "user x"},
	{"Identity", "RevokeRole", `"name":"alice","role":"PipelineOwner"`, "role PipelineOwner of user/alice"},
	{"Identity", "DisableWorkload", `"name":"ml/x"`, "workload ml/x"},
	{"Identity", "CreateSecretID", `"workload":"ml/x"`, "workload ml/x"},
	{"Identity", "Get", `"principal":"user/x"`, "user/x"},
	{"Identity", "Stop", `"principal":"workload/ml/x"`, "workload ml/x"},
	{"Identity", "ListGrants", `"principal":"x"`, "user x"},
	{"Identity", "RevokeGrant", `"user":"alice","grant":"policy/x"`, "policy/x"},
	{"Identity", "IssueCertificate", `"principal":"workload/ml/x","csr":"$CSR"`, "workload ml/x"},
	{"Policy", "GetPolicy DeletePolicy", `"name":"x"`, "policy x"},
	{"Policy", "Who", `"resource":"ml/x"`, "secret ml/x"},
	{"Cluster", "Quarantine Remove Promote Demote TransferLeader", `"node":"x"`, "node x"},
	{"Cluster", "Approve", `"node":"x","key_fingerprint":"` + strings.Repeat("0", 64) + `"`, "node x"},
	{"Cluster", "Attest", `"node":"x","roots_pem":"$CA"`, "node x"},
	{"Issuer", "GetIssuer DeleteIssuer", `"name":"x"`, "issuer x"},
	{"Issuer", "GetBinding DeleteBinding TestBinding", `"name":"ml/x"`, "binding ml/x"},
	{
		"Issuer", "PutBinding", `"binding":{"name":"ml/b","issuer":"x","workload":"train","match":[{"name":"a"}]}`,
		"issuer x",
	},
	{"Key", "RotateVault", `"vault":"x"`, "vault x"},
	{"Key", "Rotate SetKeySchedule", `"subject":"vault/x"`, "vault x"},
	{"Lease", "GetRole DeleteRole", `"vault":"ml","name":"x"`, "lease role ml/x"},
	// A lease ID looks like an API key, so the error must not quote it.
	{"Lease", "Get Renew Revoke", `"id":"` + strings.Repeat("1", 32) + `"`, "lease not found"},
	{"Lease", "Issue", `"vault":"ml","role":"x","execution_key":"$KEY"`, "lease role ml/x"},
	{"Passkey", "CreateLink", `"user":"x","passkey":true,"code_hash":"` + strings.Repeat("A", 43) + `="`, "user x"},
	{"Passkey", "GetPasskeys", `"user":"x"`, "user x"},
	{"Passkey", "RevokePasskey", `"user":"alice","id":"x"`, "user/alice has no passkey"},
	{
		"Pipeline", "GetPipeline Check DeletePipeline SetOffline GetPipelineKey RotatePipelineKey",
		`"vault":"ml","name":"x"`, "pipeline ml/x",
	},
	{"Pipeline", "CreatePipeline", `"vault":"x","name":"p"`, "vault x"},
	{"Pipeline", "SetIdentities", `"vault":"ml","name":"train","add":["x"]`, "workload ml/x"},
	{"Pipeline", "SetUsers", `"vault":"ml","name":"train","users":["x"]`, "user/x"},
	{"Pipeline", "SetVariables", `"vault":"ml","name":"train","unset":["X"]`, "variable X"},
	{
		"Pipeline", "RevokeEncryptedVariable", `"vault":"ml","name":"x","id":"` + strings.Repeat("0", 47) + `1"`,
		"pipeline ml/x",
	},
	{
		"Pipeline", "Reencrypt", `"vault":"ml","name":"x","items":[{"variable":"A","encrypted":"$ENCRYPTED"}]`,
		"pipeline ml/x",
	},
	{"IDToken", "SetIDAudience", `"vault":"ml","pipeline":"train","audience":"x","remove":true`, "audience x"},
	{
		"Rotation", "Get Run Reset DryRun Pause Resume History Delete Follow", `"vault":"ml","path":"db"`,
		"rotation of secret ml/db",
	},
	{"Rotation", "Set DryRunSettings", `"vault":"x","path":"db"`, "vault x"},
	{"Sink", "DeleteSink Resend", `"name":"x"`, "sink x"},
	{"Sink", "ConfirmChange CancelChange", `"id":"1111111111111111"`, "change 1111"},
	{"SSO", "Unbind", `"user":"x"`, "single sign-on account of user/x"},
	{"Upstream", "GetUpstream DeleteUpstream", `"vault":"ml","name":"x"`, "upstream ml/x"},
	{"Upstream", "ReleaseUpstream AwaitUpstream RecordConnections", `"vault":"ml","name":"x"`, "upstream ml/x"},
	{"Upstream", "ListUpstreams", `"vault":"x"`, "vault x"},
	{"Watch", "ListConsumers", `"vault":"x"`, "vault x"},
	{"Watch", "RegisterConsumer", `"id":"c","uses":[{"vault":"ml","path":"x"}]`, "secret ml/x"},
	{"Watch", "RegisterConsumer", `"id":"c","uses":[{"vault":"ml","path":"db","version":9}]`, "version of secret ml/db"},
	{"Watch", "AckConsumer LeaveConsumer", `"id":"x"`, "consumer x"},
	{"Watch", "AckConsumer", `"id":"x","uses":[{"vault":"ml","path":"db","version":1}]`, "consumer x"},
}

// otherNamedMethods lists the RPCs that take a name but are not in missingObjects, grouped by the
// reason for the exception.
var otherNamedMethods = map[string]string{
	"logins do not disclose what exists": "Auth.Login Auth.LoginWorkload Auth.LoginToken Auth.LoginSPIFFE Auth.Enroll",
	"the name is that of a new object": `Vault.CreateVault Identity.CreateUser Policy.PutPolicy
		Cluster.Init Cluster.CreateJoinToken Lease.PutRole Upstream.PutUpstream`,
	"the name is a filter": `Audit.Search Audit.Who Audit.What Policy.Explain Identity.RevokeTokens Lease.ListRoles
		Pipeline.ListPipelines Rotation.List Vault.ListShares Identity.ListUsers Identity.ListWorkloads
		Identity.ListRoles Issuer.ListBindings Overview.GetOverview Overview.FindSecrets`,
}

// workloadMethods lists the RPCs in missingObjects that the test calls as the workload "train".
var workloadMethods = strings.Fields(`Lease.Issue Upstream.ReleaseUpstream Upstream.AwaitUpstream
	Upstream.RecordConnections Watch.RegisterConsumer Watch.AckConsumer Watch.LeaveConsumer`)

// invokeMethod calls an RPC and returns its error. For a stream, it reads the first response.
func invokeMethod(t *testing.T, as *apitest.Session, m protoreflect.MethodDescriptor, req proto.Message) error {
	path, resp := "/"+string(m.Parent().FullName())+"/"+string(m.Name()), dynamicpb.NewMessage(m.Output())
	if !m.IsStreamingServer() {
		return as.Invoke(t.Context(), path, req, resp)
	}
	stream, err := as.NewStream(t.Context(), &grpc.StreamDesc{ServerStreams: true}, path)
	if err != nil {
		return err
	}
	return cmp.Or(stream.SendMsg(req), stream.CloseSend(), stream.RecvMsg(resp))
}

func TestNotFoundNamesTheObject(t *testing.T) {
	c := apitest.StartAny(t, apitest.Options{
		Leases: func(string) *lease.Engine { return lease.New(lease.Config{}) },
	})
	c.Vault("ml")
	c.Put("ml", "db", "password", "value")
	job := c.Workload("ml/train", `permit (principal == Hizo::Workload::"ml/train", action in [Hizo::Action::"connect",
		Hizo::Action::"lease", Hizo::Action::"inject"], resource in Hizo::Vault::"ml");`)
	must(c.Engineer.Pipelines().CreatePipeline(t.Context(), &hizov1.CreatePipelineRequest{Vault: "ml", Name: "train"}))

	p := &pipelines{Cluster: c, t: t, owner: c.Engineer}
	signer := must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))
	template := &x509.Certificate{}
	root := must(x509.CreateCertificate(rand.Reader, template, template, signer.Public(), signer))
	encode := base64.StdEncoding.EncodeToString
	placeholders := strings.NewReplacer(
		"$CA", encode(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: root})),
		"$CSR", encode(must(x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{}, signer))),
		"$KEY", encode(p.key("train").Public),
		"$ENCRYPTED", p.encrypt("train", "A", "value"),
	)

	var covered []string
	for _, methods := range otherNamedMethods {
		covered = append(covered, strings.Fields(methods)...)
	}
	for _, row := range missingObjects {
		for method := range strings.FieldsSeq(row.methods) {
			covered = append(covered, row.service+"."+method)
			m := methodNamed(t, row.service+"Service."+method)
			var req proto.Message = dynamicpb.NewMessage(m.Input())
			if err := protojson.Unmarshal([]byte("{"+placeholders.Replace(row.request)+"}"), req); err != nil {
				t.Fatal(m.FullName(), err)
			}
			caller := c.Engineer
			if slices.Contains(workloadMethods, row.service+"."+method) {
				caller = job
			}
			err := invokeMethod(t, caller, m, req)
			if apitest.Reason(err) != hizov1.ReasonNotFound || !strings.Contains(err.Error(), row.want) {
				t.Errorf("%s: got %v, want NOT_FOUND that names %q", m.FullName(), err, row.want)
			}
		}
	}

	names := []protoreflect.Name{"vault", "path", "name", "node", "user", "principal", "workload", "id"}
	protoregistry.GlobalFiles.RangeFilesByPackage("hizo.v1", func(file protoreflect.FileDescriptor) bool {
		for i := range file.Services().Len() {
			service := file.Services().Get(i)
			for j := range service.Methods().Len() {
				m := service.Methods().Get(j)
				takesName := slices.ContainsFunc(names, func(n protoreflect.Name) bool {
					return m.Input().Fields().ByName(n) != nil
				})
				short := strings.TrimSuffix(string(service.Name()), "Service") + "." + string(m.Name())
				if takesName && !slices.Contains(covered, short) {
					t.Errorf("%s is in neither missingObjects nor otherNamedMethods", short)
				}
			}
		}
		return true
	})
}
