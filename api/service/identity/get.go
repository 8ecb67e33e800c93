package identity

import (
	"context"
	"strconv"
	"strings"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/auditquery"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/fsm"
)

// maxListItems limits each list in the response of Get.
const maxListItems = 100

// Get returns a principal with its pipelines, policies, credentials and consumers.
func (s *Service) Get(ctx context.Context, req *hizov1.GetIdentityRequest) (*hizov1.GetIdentityResponse, error) {
	p, err := parsePrincipal(req.GetPrincipal())
	if err != nil {
		return nil, err
	}
	t, entity := gate.OnIdentity(policy.WorkloadList, p), "Workload::"
	if p.Kind == name.KindUser {
		t, entity = gate.OnSystem(policy.UserList), "User::"
	}
	call := &gate.Call{Subjects: []gate.Subject{t}, Detail: "what " + s.gate.KnownName(p.String()) + " holds"}
	return gate.Read(ctx, s.gate, call, func(res *gate.Result) (*hizov1.GetIdentityResponse, error) {
		if res.Store.Index(gate.ObjPrincipal(p)) == 0 {
			return nil, apierror.NotFound("%s not found: `hizo user list` and `hizo workload list` show the names", p)
		}
		a, err := s.gate.Recheck(ctx, res, call)
		if err != nil {
			return nil, err
		}
		out := &hizov1.GetIdentityResponse{Identity: identityToProto(res.Store, p), Credentials: credentialsOf(res, p)}
		if pipeline, ok := res.Store.PipelineOf(p.String()); ok {
			out.Pipelines = []string{pipeline.Vault + "/" + pipeline.Name}
		}
		out.Pipelines = append(out.Pipelines, res.Store.PipelinesRunBy(p.String())...)
		if may, _ := a.Allows(gate.OnSystem(policy.PolicyGet)); may {
			for _, stored := range res.Store.Policies() {
				if strings.Contains(stored.Text, entity+strconv.Quote(p.Name)) {
					out.Policies = append(out.Policies, stored.Name)
				}
			}
		}
		consumers := res.Store.ConsumersOf(p.String(), maxListItems+1)
		out.More = max(len(consumers), len(out.Credentials), len(out.Policies), len(out.Pipelines)) > maxListItems
		out.Credentials, out.Policies, out.Pipelines = truncateList(out.Credentials), truncateList(out.Policies),
			truncateList(out.Pipelines)
		for _, c := range truncateList(consumers) {
			if may, _ := a.Allows(gate.Subject{
				Action: policy.ConsumerList, Resource: policy.Vault(c.Vault), Name: c.Vault,
			}); may {
				out.Consumers = append(out.Consumers, &hizov1.GetIdentityResponse_Consumer{
					Id: c.ID, Secret: c.Vault + "/" + c.Path, Version: c.Version, SeenUnix: c.Seen / 1000,
				})
			}
		}
		logins := fsm.AuditQuery{
			Principals: []string{p.String()}, Actions: []string{"login"}, Where: auditquery.Succeeded,
		}
		for rec, err := range auditquery.FindRecords(ctx, res.Store, logins, 0, 0, 0) {
			out.LastLoginUnix = rec.Time / 1000
			return out, err
		}
		return out, nil
	})
}

func truncateList[T any](list []T) []T { return list[:min(len(list), maxListItems)] }

// credentialsOf lists a principal's valid certificates, secret ids and tokens.
func credentialsOf(res *gate.Result, p name.Principal) (out []*hizov1.GetIdentityResponse_Credential) {
	add := func(kind, detail string, expires int64) {
		out = append(out, &hizov1.GetIdentityResponse_Credential{
			Kind: kind, Detail: detail, ExpiresUnix: expires / 1000,
		})
	}
	for _, c := range res.Store.Certificates() {
		if c.Principal == p.String() && c.Expires > res.Now {
			add(grantCertificate, "serial "+c.Serial, c.Expires)
		}
	}
	for _, id := range res.Store.SecretIDs() {
		if left := max(id.Uses, 1) - id.Logins; fsm.ObjWorkload(id.Workload) == p.String() && id.Expires > res.Now &&
			!id.Used && left > 0 {
			add(grantSecretID, "logins left: "+strconv.Itoa(int(left)), id.Expires)
		}
	}
	for _, t := range res.Store.TokensOf(p.String(), res.Now, maxListItems+1) {
		detail := []string{"by " + t.Method}
		// Show claims only for tokens from an identity provider. The claims of other tokens hold
		// credential hashes.
		if t.Issuer != "" {
			detail = append(detail, "issuer "+t.Issuer)
			for _, c := range t.Claims {
				detail = append(detail, c.Name+"="+c.Value)
			}
		}
		add("login", strings.Join(detail, ", "), t.Expires)
	}
	return out
}
