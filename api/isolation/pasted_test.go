package isolation

import (
	"bytes"
	"cmp"
	"flag"
	"regexp"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/auth/issuer/issuertest"
	"github.com/hizo/hizo/api/hizov1"
)

var pasteCanaries = flag.Bool("pasted", false, "paste a canary into every field of every request")

// recordedFields lists the fields that even a denied call records, as METHOD.FIELD or FIELD.
var recordedFields = strings.Fields(`reason execution
	Watch.RegisterConsumer.id Watch.AckConsumer.id Watch.LeaveConsumer.id`) // client libraries generate these IDs

// inVault matches the fields that name something inside a vault that another field names. They are
// recorded too: see unknownName in the package gate.
var inVault = regexp.MustCompile(`\.(path|refs\.field)$|` +
	`^(Lease|Upstream|Pipeline|IDToken)\.\w+\.(name|role|upstream)$|^IDToken\.\w+\.pipeline$`)

// storedFields lists the fields that are meant to be stored if the caller is allowed, as
// METHOD.FIELD. An entry includes the fields nested in it.
var storedFields = strings.Fields(`
	Vault.CreateVault.name Identity.CreateUser.name Policy.PutPolicy.name Cluster.CreateJoinToken.node
	Auth.Enroll.user Passkey.EnrollPasskey.label
	Secret.PutMetadata.custom Secret.PutMetadata.unset Secret.PutMetadata.owner Secret.PutMetadata.description
	Rotation.Set.options Lease.PutRole.config Upstream.PutUpstream.options
	Issuer.PutIssuer.issuer Issuer.PutBinding.binding.match Issuer.PutBinding.binding.carry
	SSO.PutProvider.provider Sink.PutSink.sink Sink.TestSink.sink.options`)

// forbidden is a user who has no role, and whom a policy forbids everything.
const forbidden role = "forbidden"

// textFields calls visit with the path of each string and bytes field in a message, and with a
// function that sets the field. It descends into messages, and into the first item of a list.
func textFields(d protoreflect.MessageDescriptor, visit func(path string, set func(protoreflect.Message, string))) {
	for i := range d.Fields().Len() {
		f := d.Fields().Get(i)
		path := string(f.Name())
		switch {
		case f.IsMap():
			visit(path+".key", func(m protoreflect.Message, text string) {
				value := m.Mutable(f).Map().NewValue()
				if isText(f.MapValue()) {
					value = textValue(f.MapValue(), "x")
				}
				m.Mutable(f).Map().Set(protoreflect.ValueOfString(text).MapKey(), value)
			})
			if isText(f.MapValue()) {
				visit(path+".value", func(m protoreflect.Message, text string) {
					key := "x"
					for k := range m.Get(f).Map().Range {
						key = min(key, k.String())
					}
					m.Mutable(f).Map().Set(protoreflect.ValueOfString(key).MapKey(), textValue(f.MapValue(), text))
				})
			}
		case f.Message() != nil:
			textFields(f.Message(), func(inner string, set func(protoreflect.Message, string)) {
				visit(path+"."+inner, func(m protoreflect.Message, text string) {
					switch {
					case !f.IsList():
						set(m.Mutable(f).Message(), text)
					case m.Get(f).List().Len() == 0:
						set(m.Mutable(f).List().AppendMutable().Message(), text)
					default:
						set(m.Mutable(f).List().Get(0).Message(), text)
					}
				})
			})
		case isText(f) && f.IsList():
			visit(path, func(m protoreflect.Message, text string) { m.Mutable(f).List().Append(textValue(f, text)) })
		case isText(f):
			visit(path, func(m protoreflect.Message, text string) { m.Set(f, textValue(f, text)) })
		}
	}
}

func isText(f protoreflect.FieldDescriptor) bool {
	return f.Kind() == protoreflect.StringKind || f.Kind() == protoreflect.BytesKind
}

func textValue(f protoreflect.FieldDescriptor, text string) protoreflect.Value {
	if f.Kind() == protoreflect.BytesKind {
		return protoreflect.ValueOfBytes([]byte(text))
	}
	return protoreflect.ValueOfString(text)
}

// TestPastedValuesAreNotStored takes the valid requests of every RPC, and pastes a canary into one
// field at a time, as an allowed and as a denied caller. It then searches the errors and everything
// that the node has written.
func TestPastedValuesAreNotStored(t *testing.T) {
	if !*pasteCanaries {
		t.Skip("makes thousands of calls: run make e2e SUITE=pasted")
	}
	simulate(t, func(t *testing.T, idp *issuertest.Provider) {
		canaries := apitest.NewCanaries(t)
		l := startLab(t, idp, func(o *apitest.Options) { withSinksAndBackups(t)(o); canaries.Configure(o) })
		l.setUp()
		l.setUpIDTokens()
		a := l.a
		a.populate()
		a.must(lead, "IDTokenService/SetIDAudience", `vault:"$v" pipeline:"p" audience:"$v.example"`)
		a.must(admin, "IdentityService/CreateUser", `name:"forbidden" password:"$Password"`)
		a.must(admin, "PolicyService/PutPolicy",
			`name:"forbidden" text:'forbid (principal == Hizo::User::"forbidden", action, resource);'`)

		type paste struct {
			field  string // METHOD.FIELD
			who    role
			reason string
		}
		var pastes []paste
		sweep := func(rows []row, entitled role, vars map[string]string) {
			for _, r := range rows {
				rpc, who := describe(pathOf(r.method)), cmp.Or(r.by, entitled)
				if rpc == nil || strings.HasPrefix(r.method, "/") || rpc.Name() == "Seal" {
					continue
				}
				r.prepare(a)
				valid := newMessage(rpc.Input())
				if err := prototext.Unmarshal([]byte(a.expand(r.request, nil, 0)), valid); err != nil {
					t.Fatal(r.method, err)
				}
				var took *response // the last call that took effect
				if rpc.Name() == "CreatePipeline" || rpc.Name() == "PutIssuer" {
					// Otherwise an object with a canary as its name takes the workload or the URL.
					took = a.must(who, r.method, r.request)
				}
				for _, who := range []role{forbidden, who} {
					textFields(rpc.Input(), func(path string, set func(protoreflect.Message, string)) {
						request := proto.Clone(valid)
						canary := canaries.New()
						set(request.ProtoReflect(), canary)
						got := a.send(call{who: who, method: r.method, request: prototext.Format(request)})
						field := strings.Replace(r.method, "Service/", ".", 1) + "." + path
						if got.reason == "" {
							took = got
						} else if bytes.Contains(bytes.Join(got.json, nil), []byte(canary[3:15])) {
							t.Errorf("%s as %s: the canary is in the error %s", field, who, got)
						}
						pastes = append(pastes, paste{field, who, got.reason})
					})
				}
				got := a.try(who, r.method, r.request)
				if got.reason != r.fails && took == nil {
					t.Errorf("not a valid request: %s {%s}: %s", r.method, r.request, got)
				} else if got.reason != r.fails {
					got = took
				}
				a.remember(r, got, vars)
				settleAfter(r)
			}
		}
		sweep(slices.Concat(vaultRows, selfRows, loginRows), lead, a.own)
		sweep(clusterRows, admin, l.vars)
		sweep(publicRows, anonymous, l.vars)
		sweep(lastClusterRows, admin, l.vars)
		settle() // the counts of rejected calls are recorded
		canaries.SearchCluster(l.Cluster)

		exceptions := slices.Concat(recordedFields, storedFields)
		unused := slices.Clone(exceptions)
		for i, p := range pastes {
			places := canaries.Places(i)
			if len(places) == 0 || inVault.MatchString(p.field) {
				continue
			}
			accepted := p.reason != hizov1.ReasonPermissionDenied && p.reason != hizov1.ReasonInvalid
			i := slices.IndexFunc(exceptions, func(e string) bool {
				return strings.Contains("."+p.field+".", "."+e+".") && (accepted || slices.Contains(recordedFields, e))
			})
			if i >= 0 {
				unused = slices.DeleteFunc(unused, func(e string) bool { return e == exceptions[i] })
				continue
			}
			t.Errorf("%s as %s (%s): the canary is in %s", p.field, p.who, cmp.Or(p.reason, "OK"),
				strings.Join(places, ", "))
		}
		if len(unused) > 0 {
			t.Errorf("no canary of %q was found: the search fails, or the exceptions are out of date", unused)
		}
	})
}
