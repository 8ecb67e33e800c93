package api_test

import (
	"bufio"
	"strings"

	"connectrpc.com/connect"

	"github.com/hizo/hizo/api/hizov1"
)

// events opens a stream of server-sent events. The returned function skips to the next line with
// the given prefix, and returns the rest of that line.
func (w web) events(query string, headers ...string) func(prefix string) string {
	w.t.Helper()
	resp := w.open("GET", "/watch/events?"+query, nil, headers...)
	if resp.Header.Get("Content-Type") != "text/event-stream" || resp.Header.Get("X-Accel-Buffering") != "no" {
		w.t.Fatalf("%s: %v", resp.Status, resp.Header)
	}
	lines := bufio.NewScanner(resp.Body)
	return func(prefix string) string {
		w.t.Helper()
		for lines.Scan() {
			if rest, ok := strings.CutPrefix(lines.Text(), prefix); ok {
				return rest
			}
		}
		w.t.Fatalf("the events ended before %q: %v", prefix, lines.Err())
		return ""
	}
}

func httpEvents(w web, vault string) {
	w.token = w.c.Login("alice").Token
	live := w.events("prefix=" + vault)
	cursor := live("id: ")
	live(": heartbeat")
	live(": heartbeat")
	w.c.Put(vault, "db", "f", "x")
	for _, next := range []func(string) string{live, w.events("prefix="+vault, "Last-Event-ID", cursor)} {
		if data := next("data: "); !strings.Contains(data, `"put"`) {
			w.t.Errorf("after a put: %s", data)
		}
	}
	w.post(hizov1.AuthService_Logout_FullMethodName, "{}").is(200)
	live("event: error")
	if data := live("data: "); !strings.Contains(data, hizov1.ReasonUnauthenticated) {
		w.t.Errorf("after the logout: %s", data)
	}
	w.get("/watch/events?prefix=" + vault).is(401)
}

func httpPolls(w web, vault string) {
	w.c.Put(vault, "db", "f", "x")
	url := "/watch/poll?secret=" + vault + "/db"
	cursor := w.get(url).is(200, "position.secrets.0.version", "1").at("cursor")
	w.get(url+"&wait=1&cursor="+cursor).is(200, "events", "[]", "cursor", cursor)
	w.c.Put(vault, "db", "f", "y")
	cursor = w.get(url+"&cursor="+cursor).is(200, "events.0.version", "2").at("cursor")

	token := w.c.User(vault, "SecurityEngineer").Token
	open := func() int { return w.c.Server(w.c.Leader().ID).OpenWatches("user/" + vault) }
	request := "GET " + url + "&wait=300&cursor=" + cursor + " HTTP/1.1\r\nHost: a\r\nAuthorization: Bearer " +
		token + "\r\n\r\n"
	impatient, _ := w.raw(request)
	_, responses := w.raw(request)
	w.c.Await("two polls to wait", func() bool { return open() == 2 })
	w.must(impatient.Close())
	w.c.Await("a poll to end with its connection", func() bool { return open() == 1 })
	w.c.Put(vault, "db", "f", "z")
	w.next(responses).is(200, "events.0.version", "3")
	for _, wrong := range []string{"&curser=x", "&cursor=x", "&wait=301", "&wait=1&wait=2", "&prefix=a/%ff"} {
		w.get(url+wrong).is(400, reasonAt, hizov1.ReasonInvalid)
	}
}

// firstOfStream opens a stream with the connect-go client, and returns the first message.
func firstOfStream[Out, In any](w web, method string, in *In) (*Out, error) {
	req := connect.NewRequest(in)
	req.Header().Set("Authorization", "Bearer "+w.token)
	stream, err := connect.NewClient[In, Out](w.client(), "https://"+w.addr()+method,
		connect.WithProtoJSON()).CallServerStream(w.t.Context(), req)
	w.must(err)
	stream.Receive()
	return stream.Msg(), stream.Err()
}

func httpStreams(w web, vault string) {
	watch := &hizov1.WatchRequest{Filters: []*hizov1.WatchRequest_Filter{{Vault: vault, Path: "db"}}}
	if m, err := firstOfStream[hizov1.WatchResponse](w, hizov1.WatchService_Watch_FullMethodName,
		watch); m.GetCursor() == "" {
		w.t.Errorf("Watch: %v", err)
	}
	if m, err := firstOfStream[hizov1.AuditRecord](w, hizov1.AuditService_Tail_FullMethodName,
		&hizov1.TailRequest{Last: 1}); m.GetSequence() == 0 {
		w.t.Errorf("Tail: %v", err)
	}
	if m, err := firstOfStream[hizov1.ExportChunk](w, hizov1.AuditService_Export_FullMethodName,
		&hizov1.ExportRequest{}); len(m.GetData()) == 0 {
		w.t.Errorf("Export: %v", err)
	}
	w.token = ""
	if _, err := firstOfStream[hizov1.WatchResponse](w, hizov1.WatchService_Watch_FullMethodName,
		watch); connect.CodeOf(err) != connect.CodeUnauthenticated {
		w.t.Errorf("without a token: %v", err)
	}
}
