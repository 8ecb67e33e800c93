package server_test

import (
	"cmp"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"flag"
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/dynamicpb"

	"github.com/hizo/hizo/api"
	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/auth"
	"github.com/hizo/hizo/api/auth/issuer"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/api/proxy"
	"github.com/hizo/hizo/cluster/lease"
	"github.com/hizo/hizo/cluster/rotate"
	"github.com/hizo/hizo/cluster/sink"
	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/cluster/target/generated"
	"github.com/hizo/hizo/cluster/target/redis"
	"github.com/hizo/hizo/crypto/hybrid"
	"github.com/hizo/hizo/crypto/testenv"
)

var update = flag.Bool("update", false, "rewrite docs/reference/http-methods.md")

type object = map[string]any

type schema struct {
	Ref        string `json:"$ref"`
	Required   []string
	Enum       []string
	Format     string
	Minimum    *int
	Items      *schema
	Properties map[string]*schema
}

type document struct {
	Paths      map[string]struct{ Post *struct{ Description string } }
	Components struct{ Schemas map[string]*schema }
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func readJSON[T any](t *testing.T, text []byte) (v T) {
	t.Helper()
	if err := json.Unmarshal(text, &v); err != nil {
		t.Fatal(err)
	}
	return v
}

// methods returns the paths of all RPCs, sorted.
func (d document) methods() []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(d.Paths)), func(p string) bool { return d.Paths[p].Post == nil })
}

// docs/reference/http-methods.md must show the first sentence of each method's comment.
func TestMethodsPage(t *testing.T) {
	doc := readJSON[document](t, must(os.ReadFile("openapi.json")))
	var page, previous string
	for _, path := range doc.methods() {
		service, method, _ := strings.Cut(strings.TrimPrefix(path, "/hizo.v1."), "/")
		if service != previous {
			page += "\n## " + service + "\n\n"
			previous = service
		}
		summary, ok := strings.CutPrefix(doc.Paths[path].Post.Description, method+" ")
		if !ok {
			t.Errorf("the comment of %s must start with the method's name", path)
		}
		summary, _, _ = strings.Cut(summary+" ", ". ")
		page += fmt.Sprintf("- `%s` %s.\n", method, summary)
	}
	testenv.CheckPage(t, "../../docs/reference/http-methods.md", page, *update)
}

// The enums in openapi.json must match the corresponding lists in the Go code, where such lists
// exist.
func TestEnumerationsAreComplete(t *testing.T) {
	doc := readJSON[document](t, must(os.ReadFile("openapi.json")))
	var actions, conditions []string
	for _, a := range policy.Actions() {
		actions = append(actions, string(a))
	}
	source := must(os.ReadFile("../hizov1/condition.go"))
	for _, match := range regexp.MustCompile(`Condition = "(.*)"`).FindAllSubmatch(source, -1) {
		conditions = append(conditions, string(match[1]))
	}
	for field, want := range map[string][]string{
		"RoleRequest/role": policy.Roles(), "ExplainRequest/action": actions, "Issuer/algorithms": issuer.Algorithms(),
		"PutUpstreamRequest/kind": proxy.Kinds(), "Sink/kind": slices.Collect(maps.Keys(sink.Kinds())),
		"GetOverviewResponse.Item/kind": conditions,
	} {
		message, name, _ := strings.Cut(field, "/")
		s := doc.Components.Schemas["hizo.v1."+message].Properties[name]
		got := slices.Sorted(slices.Values(cmp.Or(s.Items, s).Enum))
		if slices.Sort(want); !slices.Equal(got, want) {
			t.Errorf("%s: got %v, want %v", field, got, want)
		}
	}
}

// Every unsigned field in the OpenAPI schema must declare a minimum. Without one, schemathesis
// 4.32.5 was observed to send negative numbers, even for an unsigned format. TestRequestMarks_Slow
// checks the other constraints.
func TestUnsignedNumbersHaveAMinimum(t *testing.T) {
	unsigned := 0
	for message, m := range readJSON[document](t, must(os.ReadFile("openapi.json"))).Components.Schemas {
		for name, field := range m.Properties {
			if s := cmp.Or(field.Items, field); strings.HasPrefix(s.Format, "uint") {
				if unsigned++; s.Minimum == nil || *s.Minimum != 0 {
					t.Errorf("%s.%s has no minimum of 0", message, name)
				}
			}
		}
	}
	if unsigned == 0 {
		t.Error("no field is marked as unsigned")
	}
}

// marks is the content of testdata/requests.json.
type marks struct {
	// Values holds valid sample values for request fields, keyed by MESSAGE.FIELD or by FIELD.
	// String fields that are not listed get the value "x".
	Values object
	// Extra holds additional fields that a valid request needs, keyed by method. It covers rules
	// that the schema's annotations cannot express, such as "set one of these fields".
	Extra map[string]object
	// Skip lists the methods that this test cannot call, with the reason.
	Skip map[string]string
	// StillInvalid lists the methods that reject even a complete request in this test, with the reason.
	StillInvalid map[string]string
	// Reasons lists the schema violations that the server rejects with an error reason other than
	// INVALID.
	Reasons map[string]string

	schemas map[string]*schema
}

// sample returns a value for a field. For a message, it sets only the required fields.
func (m marks) sample(message, field string, s *schema) any {
	for _, key := range []string{strings.TrimPrefix(message, "hizo.v1.") + "." + field, field} {
		if v, ok := m.Values[key]; ok {
			return v
		}
	}
	switch {
	case s.Ref != "":
		name, o := strings.TrimPrefix(s.Ref, "#/components/schemas/"), object{}
		for _, required := range m.schemas[name].Required {
			o[required] = m.sample(name, required, m.schemas[name].Properties[required])
		}
		return o
	case s.Items != nil:
		return []any{m.sample("", "", s.Items)}
	case s.Enum != nil:
		return s.Enum[0]
	}
	return "x"
}

// violate breaks the schema constraints of a request and its nested messages, one at a time. For
// each constraint, it modifies `value` to violate the constraint and calls `check`.
func (m marks) violate(s *schema, value any, check func(violation string)) {
	if list, ok := value.([]any); ok {
		m.violate(s.Items, list[0], check)
	}
	o, ok := value.(object)
	if !ok || s.Ref == "" {
		return
	}
	message := m.schemas[strings.TrimPrefix(s.Ref, "#/components/schemas/")]
	for name, field := range message.Properties {
		original := o[name] // nil becomes null, which is the same as an unset field
		if slices.Contains(message.Required, name) {
			o[name] = nil
			check("without " + name)
		}
		if cmp.Or(field.Items, field).Enum != nil {
			if o[name] = "unlisted"; field.Items != nil {
				o[name] = []string{"unlisted"}
			}
			check("with an unlisted " + name)
		}
		o[name] = original
		m.violate(field, original, check)
	}
}

// For every method, a request with only the required fields must be valid. It must become invalid
// if a required field is removed, or if a value is outside its enumeration.
func TestRequestMarks_Slow(t *testing.T) {
	opts := apitest.Options{
		Leases: func(string) *lease.Engine {
			return lease.New(lease.Config{Users: map[string]target.Users{"redis": redis.NewUsers()}})
		},
		Configure: func(c *api.Config) {
			c.Rotations = rotate.New(rotate.Config{Targets: map[string]target.Target{"generated": generated.New()}})
			c.Sinks = sink.New(sink.Config{Kinds: sink.Kinds()})
		},
	}
	opts.Nodes = 1
	c := apitest.Start(t, opts)
	c.Vault("ml")
	c.Put("ml", "db", "password", "value")

	signer, template := must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader)), &x509.Certificate{}
	root := must(x509.CreateCertificate(rand.Reader, template, template, signer.Public(), signer))
	doc := readJSON[document](t, must(os.ReadFile("openapi.json")))
	m := readJSON[marks](t, must(os.ReadFile("testdata/requests.json")))
	m.schemas = doc.Components.Schemas
	maps.Copy(m.Values, object{
		"csr":          must(x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{}, signer)),
		"rootsPem":     pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: root}),
		"executionKey": must(hybrid.NewKey()).Public(),
		"secretId":     auth.NewToken(auth.SecretID).Reveal(),
		"code":         auth.NewToken(auth.LinkCode).Reveal(),

		"EnrollRequest.code": auth.NewToken(auth.EnrollmentCode).Reveal(),
	})

	for _, path := range doc.methods() {
		name := strings.ReplaceAll(path[1:], "/", ".")
		short := strings.Replace(strings.TrimPrefix(name, "hizo.v1."), "Service.", ".", 1)
		if m.Skip[short] != "" {
			continue
		}
		descriptor := must(protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(name)))
		method := descriptor.(protoreflect.MethodDescriptor)
		input := &schema{Ref: string(method.Input().FullName())}
		request := m.sample("", "", input).(object)
		maps.Copy(request, m.Extra[short])
		call := func() error {
			req, resp := dynamicpb.NewMessage(method.Input()), dynamicpb.NewMessage(method.Output())
			if err := protojson.Unmarshal(must(json.Marshal(request)), req); err != nil {
				t.Errorf("%s: %v", short, err)
			}
			if !method.IsStreamingServer() {
				return c.Engineer.Invoke(t.Context(), path, req, resp)
			}
			stream := must(c.Engineer.NewStream(t.Context(), &grpc.StreamDesc{ServerStreams: true}, path))
			return cmp.Or(stream.SendMsg(req), stream.CloseSend(), stream.RecvMsg(resp))
		}
		m.violate(input, request, func(violation string) {
			want := cmp.Or(m.Reasons[short+" "+violation], hizov1.ReasonInvalid)
			if err := call(); apitest.Reason(err) != want {
				t.Errorf("%s %s: got %s (%v), want %s", short, violation, apitest.Reason(err), err, want)
			}
		})
		if err := call(); (apitest.Reason(err) == hizov1.ReasonInvalid) != (m.StillInvalid[short] != "") {
			t.Errorf("%s with all required fields: %v", short, err)
		}
	}
}
