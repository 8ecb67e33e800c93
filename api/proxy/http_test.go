package proxy

import (
	"bufio"
	"cmp"
	"context"
	"crypto/rand"
	"encoding/base64"
	"encoding/pem"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/cgi"
	"net/http/httptest"
	"net/url"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/hizo/hizo/api/proxy/internal/redact"

	"github.com/hizo/hizo/crypto/testenv"
)

// startAPI starts an HTTPS server that requires the canary secret as its API key, and returns the
// upstream options for that server. The server also accepts every request that has an X-Any header.
func startAPI(t *testing.T, http2 bool, handle http.HandlerFunc) map[string]string {
	s := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if user, password, _ := r.BasicAuth(); user+":"+password != "job:"+canary &&
			r.Header.Get("Authorization") != "Bearer "+canary && r.Header.Get("X-Own") != canary &&
			r.Header["X-Any"] == nil {
			http.Error(w, "the server rejects this key", http.StatusUnauthorized)
			return
		}
		handle(w, r)
	}))
	s.EnableHTTP2, s.Config.ErrorLog = http2, log.New(io.Discard, "", 0)
	s.StartTLS()
	t.Cleanup(s.Close)
	return map[string]string{
		"url": s.URL + "/v1", "allow": "GET /models/**, POST /echo",
		"ca": string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: s.Certificate().Raw})),
	}
}

func fetch(ctx context.Context, method, url, body string) (string, error) {
	r, err := http.NewRequestWithContext(ctx, method, url, strings.NewReader(body))
	if err != nil {
		return "", err
	}
	response, err := http.DefaultClient.Do(r)
	if err != nil {
		return "", err
	}
	defer response.Body.Close()
	got, err := io.ReadAll(response.Body)
	if response.StatusCode != http.StatusOK {
		err = fmt.Errorf("%s: %s", response.Status, got)
	}
	return string(got), err
}

// raw sends a request verbatim, with a false Host, and returns all bytes of the response.
func raw(t *testing.T, b *broker, line string, headers ...string) string {
	got, err := io.ReadAll(dial(t, b.address,
		line+" HTTP/1.1\r\n"+strings.Join(append(headers, "Host: evil.test", "Connection: close", "\r\n"), "\r\n")))
	must(t, err)
	return string(got)
}

const bearer = "Authorization: Bearer " + pass

func httpSubject(t *testing.T) subject {
	return subject{
		options: startAPI(t, true, func(w http.ResponseWriter, r *http.Request) {
			body, _ := io.ReadAll(r.Body)
			w.Write(body)
			if r.URL.Path == "/v1/models/stream" {
				io.WriteString(w, "data: first\n\n")
				w.(http.Flusher).Flush()
				<-r.Context().Done()
			}
		}),
		at:    func(address string) []string { return []string{"url", "https://" + address} },
		plain: "HTTP/1.1 401 Unauthorized\r\n\r\n",
		echo: func(ctx context.Context, url, text string) (string, error) {
			return fetch(ctx, "POST", url+"/echo", text)
		},
		hang: func(t *testing.T, url string) func() error {
			response, err := (&http.Client{Timeout: 2 * patience}).Get(url + "/models/stream")
			must(t, err)
			event, _ := bufio.NewReader(response.Body).ReadString('\n')
			equal(t, "the event of an open stream", event, "data: first\n")
			return func() error { defer response.Body.Close(); _, err := io.ReadAll(response.Body); return err }
		},
		outside: func(ctx context.Context, url string) error {
			_, err := fetch(ctx, "DELETE", url+"/echo", "")
			return err
		},
	}
}

func TestHTTPDestination(t *testing.T) {
	other := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprint(w, "other ", r.Header)
	}))
	defer other.Close()
	options := startAPI(t, false, func(w http.ResponseWriter, r *http.Request) {
		if seen := fmt.Sprint(r.Host, r.URL, r.Header); strings.Contains(seen, "evil") || strings.Contains(seen, pass) {
			t.Errorf("the server got %s", seen)
		}
		if to := r.FormValue("to"); to != "" {
			http.Redirect(w, r, to, http.StatusFound)
		}
		w.Header().Set("Link", "<https://"+r.Host+"/v1/models?page=2>")
		fmt.Fprint(w, "served ", r.RequestURI)
	})
	b := startBroker(t, build(t, "http", options, "allow", "* /models/**, GET /runs/*/log", "auth", "header:x-own"),
		login("job", canary))
	for _, line := range []string{
		"GET " + other.URL + "/models", "CONNECT evil.test:443", "OPTIONS *", "TRACE /models", "GET //evil.test/models",
		"GET /modelsx", "GET /runs/1", "GET /runs/1/log/x",
		"POST /runs/1/log", "GET /runs/1%2F2/log", "GET /models/../keys", "GET /models/%2e%2e/keys",
		"GET /models/..%2Fkeys", "GET /models/%252e%252e/keys",
		"GET /models/..;/keys", "GET /models/..%5Ckeys", "GET /models/%00", "GET /models?_method=DELETE",
		"GET /" + pass + "@evil.test/models",
	} {
		if got := raw(t, b, line, bearer); !strings.HasPrefix(got, "HTTP/1.1 40") {
			t.Errorf("%s: %s", line, got)
		}
	}
	equal(t, "credentials", b.acquired.Load(), 0)

	for _, shown := range []string{
		bearer, "X-Api-Key: " + pass, "X-Own: " + pass,
		"Authorization: Basic " + base64.StdEncoding.EncodeToString([]byte("git:"+pass)),
	} {
		says(t, raw(t, b, "GET /runs/1/log?a=%2F", shown), "/v1/runs/1/log?a=%2F")
	}
	got := raw(t, b, "GET /"+pass+"/models/refs%2Fpr", "Authorization: evil", "X-Own: evil", "X_Api_Key: evil",
		"Cookie: evil", "Connection: X-Own",
		"X-Forwarded-Host: evil", "Referer: "+b.url)
	says(t, got, "/v1/models/refs%2Fpr")
	says(t, got, "/"+pass+"/models?page=2>")

	says(t, raw(t, b, "GET /models?to="+other.URL, bearer), "Location: "+other.URL)
	for to, want := range map[string]string{
		other.URL: "other", "/v1/models/a": "served /v1/models/a", options["url"] + "/models/b": "served /v1/models/b",
		"/v1/keys": "does not allow",
	} {
		got, _ := fetch(t.Context(), "GET", b.url+"/models?to="+to, "")
		says(t, got, want)
		noCanary(t, []byte(got))
	}
}

func TestHTTPEchoes(t *testing.T) {
	options := startAPI(t, false, func(w http.ResponseWriter, r *http.Request) {
		key := r.Header.Get("Authorization")
		switch path.Base(r.URL.Path) {
		case "headers":
			w.Header().Set("X-Seen", key)
			w.WriteHeader(http.StatusEarlyHints)
			w.Header().Set("Set-Cookie", "session="+canary[:12])
			w.Header().Set(http.TrailerPrefix+"X-Late", key)
		case "malformed":
			conn, _, _ := w.(http.Hijacker).Hijack()
			fmt.Fprintf(conn, "HTTP/1.1 200 OK\r\n%s\r\n\r\n", key)
			conn.Close()
		case "encoded":
			fmt.Fprintf(w, "%x %s %s %s", key, url.QueryEscape(key), base64.StdEncoding.EncodeToString([]byte(key)),
				strings.ReplaceAll(key, "/", `\/`))
		default:
			io.WriteString(w, key)
		}
	})
	for _, auth := range []string{"bearer", "basic"} {
		p := build(t, "http", options, "auth", auth, "allow", "* /models/**")
		b := startBroker(t, p, login("job", canary))
		for _, way := range []string{"body", "headers"} {
			says(t, raw(t, b, "POST /models/"+way, bearer, "TE: trailers"), "*************")
			says(t, b.reports(), "masked")
		}
		says(t, raw(t, b, "POST /models/malformed", bearer), ": the response is not valid HTTP\n") // quotes nothing
		got, err := fetch(t.Context(), "POST", b.url+"/models/encoded", "")
		must(t, err)
		for form := range strings.FieldsSeq(got) {
			equal(t, auth+" is hidden in "+form, len(form) < 8 || strings.Contains(form, "********"), true)
		}
		says(t, warnings(t, p, login("job", canary)), "repeats the key")
	}
}

func TestScrubbingTellsNothingAboutAGuess(t *testing.T) {
	passed := func(text string) string {
		var out strings.Builder
		from := io.MultiReader(iotest.OneByteReader(strings.NewReader(text)), iotest.ErrReader(io.ErrUnexpectedEOF))
		equal(t, "error", redact.New([]byte(canary)).Copy(&out, from, func(redact.Match) error { return nil }),
			io.ErrUnexpectedEOF)
		return out.String()
	}
	lead := strings.Repeat(".", 400)
	equal(t, "a value in single bytes", passed(lead+canary+canary+"\n"), lead+strings.Repeat("*", 2*len(canary))+"\n")
	equal(t, "what arrives of a right and a wrong guess", passed(lead+canary[:5]), passed(lead+"wrong"))
}

// requests.post of 20 MB streams its body, so after a change of the key it gets 503. openai 3.76.1
// repeats an upload on that status (observed).
func TestStreamedBodyIsNotSentTwice(t *testing.T) {
	options := startAPI(t, true, func(http.ResponseWriter, *http.Request) { t.Error("the request was repeated") })
	b := startBroker(t, build(t, "http", options), login("job", "stale"), login("job", canary))
	got, _ := io.ReadAll(dial(t, b.address,
		"POST /"+pass+"/echo HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n0\r\n\r\n"))
	says(t, string(got), "503 Service")
}

func TestHTTPCheck(t *testing.T) {
	options := startAPI(t, true, func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/v1/models" {
			http.NotFound(w, r)
		}
	})
	equal(t, "warnings", warnings(t, build(t, "http", options), login("job", canary+"\n")), "")
	for want, change := range map[string][]string{
		"not proven": {"check", "/none"}, "also allows": {"allow", "GET /**"},
		"By its name": {"allow", "POST /app/*/access_tokens"},
	} {
		says(t, warnings(t, build(t, "http", options, change...), login("job", canary)), want)
	}
	for _, change := range [][]string{
		{"url", "http://a"}, {"url", "https://u:p@a"}, {"url", "https://a?k"}, {"allow", ""}, {"allow", "TRACE /a"},
		{"allow", "GET /**/a"}, {"allow", "GET /a*"}, {"auth", "header:"}, {"auth", "header:Host"},
		{"auth", "query:a&b"}, {"auth", "bearer:a"}, {"links", "a"}, {"links", "/**/a"},
	} {
		_, err := New("http", with(options, change...))
		says(t, err, "option "+change[0])
	}
}

func TestGit(t *testing.T) {
	dir := t.TempDir()
	program := testenv.Programs(t, "git")
	git := func(args ...string) (string, error) {
		cmd := exec.Command(program, append([]string{"-c", "user.name=a", "-c", "user.email=a@test"}, args...)...)
		cmd.Dir, cmd.Env = dir, []string{"HOME=" + dir, "PATH=" + os.Getenv("PATH"), "GIT_TERMINAL_PROMPT=0"}
		out, err := cmd.CombinedOutput()
		return string(out), err
	}
	backend := &cgi.Handler{Path: program, Args: []string{"http-backend"}, Root: "/v1", Env: []string{
		"GIT_PROJECT_ROOT=" + dir, "GIT_HTTP_EXPORT_ALL=1", "REMOTE_USER=job",
	}}
	options := with(startAPI(t, true, backend.ServeHTTP), "auth", "basic")
	const read = "GET /*/info/refs, POST /*/git-upload-pack"
	reader := startBroker(t, build(t, "http", options, "allow", read), login("job", canary))
	writer := startBroker(t, build(t, "http", options, "allow", read+", POST /*/git-receive-pack"),
		login("job", canary))
	data := make([]byte, 1500<<10) // git uses chunked encoding above 1 MiB
	rand.Read(data)
	must(t, os.WriteFile(filepath.Join(dir, "data"), data, 0o600))
	for _, line := range []string{
		"init --bare -b main r.git", "init -b main", "add data", "commit -m first",
		"push " + writer.url + "/r.git main",
		"-c url." + reader.url + "/.insteadOf=https://git.test/ clone https://git.test/r.git copy",
		"ls-remote http://git:" + pass + "@" + reader.address + "/r.git",
	} {
		if out, err := git(strings.Fields(line)...); err != nil {
			t.Fatalf("git %s: %s", line, out)
		}
	}
	got, err := os.ReadFile(filepath.Join(dir, "copy", "data"))
	must(t, err)
	equal(t, "the clone has the file", string(got) == string(data), true)
	out, _ := git("push", reader.url+"/r.git", "main:other")
	says(t, out, "403")
}

func FuzzHTTPPath(f *testing.F) {
	f.Add("/models/a%2Fb")
	f.Add("/models/%2e./keys")
	h := build(f, "http", map[string]string{"url": "https://api.test/v1", "allow": "GET /models/**"}).(*httpAPI)
	f.Fuzz(func(t *testing.T, escaped string) {
		u, err := url.Parse(h.base.String() + escaped)
		if err == nil && h.allows("GET", cmp.Or(escaped, "/")) &&
			(u.Host != "api.test" || !strings.HasPrefix(path.Clean(u.Path)+"/", "/v1/models/")) {
			t.Errorf("allowed: %s", u)
		}
	})
}
