package isolation

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing/synctest"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/hizo/hizo/api/auth/passkey/passkeytest"
	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/server"
)

const webOrigin = "https://hizo.test"

// call is one request, sent by a member of a team.
type call struct {
	who      role
	method   string // as in row
	request  string // as in row, but without variables
	pipeline string // the pipeline that the caller claims to run; a runner names its own by default
	http     bool   // send an RPC with the Connect protocol instead of gRPC
}

var longText = regexp.MustCompile(`:"(\\.|[^"]){120,}"`)

func (c call) String() string {
	text := fmt.Sprintf("%s sends %s {%s}", c.who, c.method,
		longText.ReplaceAllString(strings.Join(strings.Fields(c.request), " "), `:"…"`))
	if c.pipeline != "" {
		text += " as " + c.pipeline
	}
	if c.http {
		text += " over HTTP"
	}
	return text
}

// response is all that a caller learns from a call.
type response struct {
	reason   string // "" if the call has succeeded
	err      *status.Status
	messages []proto.Message // only for gRPC
	json     [][]byte        // the messages, the error and the notice
}

var variable = regexp.MustCompile(`\$\w+`)

// foreignNames returns the number of variables in a request that stand for a team's names, such as
// $v. A test can replace each of them with another team's name.
func foreignNames(request string) (n int) {
	for _, v := range variable.FindAllString(request, -1) {
		if isName(v[1:]) {
			n++
		}
	}
	return n
}

func isName(variable string) bool { return variable[0] >= 'a' }

// expand substitutes the variables in a request with t's values. The `foreign` argument is a bit
// mask: if bit i is set, the i-th name variable gets its value from `other` instead.
func (t *team) expand(request string, other *team, foreign uint) string {
	return variable.ReplaceAllStringFunc(request, func(v string) string {
		from := t
		if isName(v[1:]) {
			if foreign&1 != 0 {
				from = other
			}
			foreign >>= 1
		}
		quoted := strconv.Quote(cmp.Or(from.own[v[1:]], t.vars[v[1:]]))
		// A random key can contain a dollar sign, and some requests are expanded twice.
		return strings.ReplaceAll(quoted[1:len(quoted)-1], "$", `\044`)
	})
}

// try sends a request with the team's own names.
func (t *team) try(who role, method, request string) *response {
	return t.send(call{who: who, method: method, request: t.expand(request, nil, 0)})
}

// must is like try, but ends the test unless the call succeeds.
func (t *team) must(who role, method, request string) *response {
	t.t.Helper()
	r := t.try(who, method, request)
	if r.reason != "" {
		t.t.Fatalf("%s: %s: %s", t.vault, call{who: who, method: method, request: request}, r)
	}
	return r
}

// account returns the key under which lab.tokens stores the token of `who`. For a user, the key is
// the user's name.
func (t *team) account(who role) string {
	if slices.Contains(members, who) {
		return t.vault + "-" + string(who)
	}
	return string(who)
}

// token returns a caller's token, after logging in if necessary.
func (t *team) token(who role) string {
	account := t.account(who)
	switch {
	case who == browser:
		return t.vars["Session"]
	case who == anonymous, who == certificate, who == svid, t.tokens[account] != "":
	case who == job:
		t.tokens[account] = t.must(anonymous, "AuthService/LoginToken",
			`token:"$JWT" workload:"$v/job" client_key:"$ClientKey"`).field("token")
	default:
		t.tokens[account] = t.must(anonymous, "AuthService/Login",
			`user:"`+account+`" password:"$Password"`).field("token")
	}
	return t.tokens[account]
}

// pathOf returns the URL path for a method that is written as in the field row.method.
func pathOf(method string) string {
	if strings.HasPrefix(method, "/") {
		return method
	}
	return "/hizo.v1." + method
}

// describe returns the RPC with the given path, or nil for a route that is only served over HTTP.
func describe(path string) protoreflect.MethodDescriptor {
	d, _ := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(strings.ReplaceAll(path[1:], "/", ".")))
	method, _ := d.(protoreflect.MethodDescriptor)
	return method
}

func newMessage(d protoreflect.MessageDescriptor) proto.Message {
	return must(protoregistry.GlobalTypes.FindMessageByName(d.FullName())).New().Interface()
}

// send makes a call. It ends a stream as soon as the stream is idle.
func (t *team) send(c call) *response {
	if rpc := describe(pathOf(c.method)); rpc == nil || rpc.IsStreamingServer() {
		finish := t.open(c)
		time.Sleep(time.Millisecond)
		synctest.Wait()
		return finish()
	}
	r := t.exchange(t.context(c), c)
	if c.method == "AuthService/Logout" && r.reason == "" {
		delete(t.tokens, t.account(c.who))
	}
	return r
}

// open starts a call. The returned function ends the call, and returns everything that the call
// received.
func (t *team) open(c call) (finish func() *response) {
	ctx, cancel := context.WithCancel(t.context(c))
	done := make(chan *response, 1)
	go func() { done <- t.exchange(ctx, c) }()
	return func() *response {
		cancel()
		return <-done
	}
}

func (t *team) context(c call) context.Context {
	md := metadata.Pairs(hizov1.MetaRequestID, client.NewRequestID())
	if token := t.token(c.who); token != "" {
		md.Set(hizov1.MetaAuthorization, "Bearer "+token)
	}
	if c.who == runner || c.pipeline != "" {
		md.Set(hizov1.MetaPipeline, cmp.Or(c.pipeline, t.vault+"/p"))
	}
	return metadata.NewOutgoingContext(t.t.Context(), md)
}

func (t *team) exchange(ctx context.Context, c call) *response {
	path := pathOf(c.method)
	rpc := describe(path)
	if rpc == nil {
		return t.exchangeHTTP(ctx, http.MethodGet, path+"?"+c.request, "", nil)
	}
	in := newMessage(rpc.Input())
	if err := prototext.Unmarshal([]byte(c.request), in); err != nil {
		panic(fmt.Sprintf("%s: %v", c, err))
	}
	if c.http {
		body, contentType := must(protojson.Marshal(in)), "application/json"
		if rpc.IsStreamingServer() {
			body = append(binary.BigEndian.AppendUint32([]byte{0}, uint32(len(body))), body...)
			contentType = "application/connect+json"
		}
		return t.exchangeHTTP(ctx, http.MethodPost, path, contentType, body)
	}
	r := &response{}
	if c.who == browser {
		out := newMessage(rpc.Output())
		r.add(out, t.callAsBrowser(ctx, path, in, out))
		return r
	}
	stream := must(cmp.Or(t.certs[c.who], t.conn).NewStream(ctx, &grpc.StreamDesc{ServerStreams: true}, path))
	_ = stream.SendMsg(in) // RecvMsg returns the error
	for {
		out := newMessage(rpc.Output())
		err := stream.RecvMsg(out)
		if errors.Is(err, io.EOF) || status.Code(err) == codes.Canceled {
			break
		}
		if r.add(out, err); err != nil {
			break
		}
	}
	if header, _ := stream.Header(); len(header[hizov1.MetaNotice]) > 0 {
		r.json = append(r.json, must(json.Marshal(map[string]any{"notice": header[hizov1.MetaNotice]})))
	}
	return r
}

// callAsBrowser makes a call in the same way as the web UI. If the server asks for a passkey, it
// responds with a newly created one.
func (t *team) callAsBrowser(ctx context.Context, path string, in, out proto.Message) error {
	hooks := server.HooksForTest(t.Server(t.Nodes[0].ID).Server.Server)
	err := hooks.InvokeAsPage(ctx, webOrigin, path, in, out)
	if info := errorInfo(status.Convert(err)); info.GetReason() == hizov1.ReasonPasskeyNeeded {
		credential := passkeytest.New(t.t, webOrigin).Respond(info.GetMetadata()[hizov1.InfoPasskey])
		return hooks.InvokeAsPage(metadata.AppendToOutgoingContext(ctx, hizov1.MetaPasskey, credential),
			webOrigin, path, in, out)
	}
	return err
}

func (t *team) exchangeHTTP(ctx context.Context, verb, path, contentType string, body []byte) *response {
	req := must(http.NewRequestWithContext(ctx, verb, "https://"+t.Addrs()[0]+path, bytes.NewReader(body)))
	md, _ := metadata.FromOutgoingContext(ctx)
	for key, values := range md {
		req.Header.Set(key, values[0])
	}
	req.Header.Set("Content-Type", contentType)
	resp, err := t.http.Do(req)
	if err != nil {
		return &response{reason: err.Error()}
	}
	defer resp.Body.Close()
	r := &response{}
	if resp.StatusCode != http.StatusOK {
		r.reason = resp.Status
	}
	// Extract the JSON objects from the body, and skip any stream framing around them.
	for rest, _ := io.ReadAll(resp.Body); len(rest) > 0; {
		var object json.RawMessage
		if bytes.HasPrefix(rest, []byte(`{"`)) && json.NewDecoder(bytes.NewReader(rest)).Decode(&object) == nil {
			r.json = append(r.json, object)
		}
		rest = rest[max(1, len(object)):]
	}
	return r
}

func errorInfo(s *status.Status) *errdetails.ErrorInfo {
	for _, detail := range s.Details() {
		if info, ok := detail.(*errdetails.ErrorInfo); ok {
			return info
		}
	}
	return nil
}

func (r *response) add(m proto.Message, err error) {
	if err != nil {
		r.err = status.Convert(err)
		r.reason, m = cmp.Or(errorInfo(r.err).GetReason(), r.err.Code().String()), r.err.Proto()
	} else {
		r.messages = append(r.messages, m)
	}
	r.json = append(r.json, must(protojson.Marshal(m)))
}

// field returns the value at a path, such as "lease.id", in the response's first message. If the
// path passes through a list, it uses the list's first item.
func (r *response) field(path string) string {
	v := protoreflect.ValueOfMessage(r.messages[0].ProtoReflect())
	for name := range strings.SplitSeq(path, ".") {
		d := v.Message().Descriptor().Fields().ByName(protoreflect.Name(name))
		if v = v.Message().Get(d); d.IsList() {
			if v.List().Len() == 0 {
				return ""
			}
			v = v.List().Get(0)
		}
	}
	if b, ok := v.Interface().([]byte); ok {
		return string(b)
	}
	return v.String()
}

var (
	// fields that hold a position in the log, or something that is derived from one
	positions = regexp.MustCompile(`^(cursor|continuation|revision|nextBefore|(auditS|s)equence|(last|applied)Index|term)$`)
	// fields that hold random bytes; their lengths are compared
	ciphertexts = regexp.MustCompile(`^(sealed.*|responseKey|secretId|token)$`)
	// fields that hold a public key or a signature
	signatures = regexp.MustCompile(`^(chainPem|file|jwks)$`)
	randomIDs  = regexp.MustCompile(`[0-9a-f]{16,}|hizo_[a-z2-7]{26}|hizo:v1:[\w=+/-]+|^[\w-]{43}$`)
)

// String returns the response without log positions and random IDs.
func (r *response) String() string { return r.without("") }

// without is like String, but also omits the list items that contain the given text.
func (r *response) without(text string) string {
	var mask func(key string, v any) any
	mask = func(key string, v any) any {
		switch v := v.(type) {
		case map[string]any:
			for k := range v {
				if ciphertexts.MatchString(key) {
					v[k] = mask(key, v[k])
				} else if v[k] = mask(k, v[k]); v[k] == nil {
					delete(v, k)
				}
			}
		case []any:
			var items []any
			for _, item := range v {
				if item = mask(key, item); text == "" || !strings.Contains(fmt.Sprint(item), text) {
					items = append(items, item)
				}
			}
			if items == nil {
				return nil
			}
			if key == "credentials" { // ordered by their random hashes
				slices.SortFunc(items, func(a, b any) int { return strings.Compare(fmt.Sprint(a), fmt.Sprint(b)) })
			}
			return items
		case string:
			switch {
			case positions.MatchString(key), signatures.MatchString(key):
				return nil
			case ciphertexts.MatchString(key):
				return len(v)
			case strings.HasSuffix(key, "UnixMs"):
				return v[:max(0, len(v)-3)]
			}
			return randomIDs.ReplaceAllString(v, "ID")
		}
		return v
	}
	out := r.reason
	for _, data := range r.json {
		var object map[string]any
		_ = json.Unmarshal(data, &object)
		mask("", object)
		// A watch may batch its events into messages in any way, and some messages have only a
		// cursor. So compare the individual events rather than the messages.
		events, _ := object["events"].([]any)
		delete(object, "events")
		if len(object) > 0 {
			events = append(events, object)
		}
		for _, item := range events {
			out += " " + string(must(json.Marshal(item)))
		}
	}
	return out
}
