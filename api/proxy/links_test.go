package proxy

import (
	"net/http"
	"strings"
	"testing"
)

// In the cases, UP is the server's origin and LOCAL is the proxy's URL. The base URL is UP/v1.
//   - pypiserver 2.4.3 links to /packages/NAME (pypiserver/_app.py).
//   - anthropic 2.25.0 requests a batch's absolute results_url (resources/messages/batches.py).
//   - git-lfs 3.7.1 requests the absolute href of each action, including verify
//     (Git LFS Batch API).
//   - pip 26.3.1 follows absolute links past a proxy (jwbron/egg#3458).
func TestLinks(t *testing.T) {
	const page, pip = `<a href="UP/v1/a">`, "Accept: application/vnd.pypi.simple.v1+json, text/html"
	long := strings.Repeat("x", 70_000)
	cases := []struct{ request, header, media, responseHeader, body, want string }{
		{"GET /simple/iris/", "", "text/html; charset=UTF-8", "Accept-Ranges: bytes",
			`<A data-requires-python=">=3" HREF='/v1/packages/a.whl#sha256=0'>/v1/a</A> <a href=UP/v1/b?c&amp;d>`,
			`<A data-requires-python=">=3" HREF='/PASS/packages/a.whl#sha256=0'>/v1/a</A> <a href=LOCAL/b?c&amp;d>`},
		{"GET /wheels/index.html", pip, "text/html", "", long + ">" + page, long + `><a href="LOCAL/a">`},
		{"GET /simple/", "", "text/html", "",
			`<a href="/v1x"> <a href="UP/v2"> <a href="../a"> <a href="UP.evil/v1/a">`,
			`<a href="UP/v1x"> <a href="UP/v2"> <a href="../a"> <a href="UP.evil/v1/a">`},
		{"GET /any", "", "application/vnd.pypi.simple.v1+json", "",
			`{"url" : "\/v1\/a", "path": "/v1/a", "n": 1.0}`, `{"url" : "/PASS/a", "path": "/v1/a", "n": 1.0}`},
		{"GET /messages/batches/b1", "", "application/json", "",
			`{"results_url":"UP/v1/messages/batches/b1/results"}`,
			`{"results_url":"LOCAL/messages/batches/b1/results"}`},
		{"POST /r.git/info/lfs/objects/batch", "", "application/vnd.git-lfs+json", "",
			`{"upload":{"href":"UP/v1/o"},"verify":{"href":"UP/v1/v"},"download":{"href":"https://cdn.test/v1/o"}}`,
			`{"upload":{"href":"LOCAL/o"},"verify":{"href":"LOCAL/v"},"download":{"href":"https://cdn.test/v1/o"}}`},
		{"GET /listed/a", "", "application/json", "",
			`["` + long + `", "UP/v1/a{?b}&c", "see UP/v1/a", "\"UP/v1/a\"", "\\", "UP/v1"]`,
			`["` + long + `", "LOCAL/a{?b}&c", "see UP/v1/a", "\"UP/v1/a\"", "\\", "LOCAL"]`},
		{"GET /index.json", "", "application/json", "", `"UP/v1/a"`, `"LOCAL/a"`},
		{"GET /pypi/demo/json", "", "application/json", "Accept-Ranges: bytes", `"UP/v1/a"`, `"LOCAL/a"`},
		{"GET /pypi/demo/1.0/json", "", "application/json", "", `"UP/v1/a"`, `"LOCAL/a"`},
		{"GET /simple/d", "", "text/html", "", page, `<a href="LOCAL/a">`},
		{"GET /simple/inline/", "", "text/html", "Content-Disposition: Inline; filename=a", page, `<a href="LOCAL/a">`},
		{"GET /simple/gzip/", "", "text/html", "Content-Encoding: gzip", page, `<a href="LOCAL/a">`},
		{"GET /simple/br/", "", "text/html", "Content-Encoding: br", page, `<a href="LOCAL/a">`},

		// Stored files and model output do not change.
		{"GET /resolve/main/config", "", "application/json", "", `"UP/v1/a"`, ""},
		{"POST /messages", "", "application/json", "", `"UP/v1/a"`, ""},
		{"GET /messages/batches/b1/results", "", "application/json", "", `"UP/v1/a"`, ""},
		{"GET /artifacts/report", "", "text/html", "", page, ""},
		{"GET /artifacts/simple/report.html", "", "text/html", "", page, ""},
		{"GET /listed/report.html", "", "text/html", "", page, ""},
		{"GET /listed/a", "", "text/html", "Content-Disposition: attachment", page, ""},
		{"GET /listed/a", "", "text/html", "Accept-Ranges: bytes", page, ""},
		{"GET /artifacts/simple/config", "", "application/json", "", `"UP/v1/a"`, ""},
		{"GET /listed/a", "", "text/html", "Content-Disposition: inline; filename=a", page, ""},
		{"GET /listed/a", "", "text/plain", "", page, ""},
	}
	options := startAPI(t, true, func(w http.ResponseWriter, r *http.Request) {
		c := cases[len(r.URL.RawQuery)]
		w.Header().Set("Content-Type", c.media)
		w.Header().Set("Operation-Location", "https://"+r.Host+"/v1/operations/1")
		w.Header().Set("Link", `</v1/a>; rel="next", <https://cdn.test/v1/a>`)
		if name, value, ok := strings.Cut(c.responseHeader, ": "); ok {
			w.Header().Set(name, value)
		}
		body := []byte(strings.ReplaceAll(c.body, "UP", "https://"+r.Host))
		if coding := w.Header().Get("Content-Encoding"); coding != "" {
			_, body = compress(coding, body)
		}
		w.Write(body)
	})
	b := startBroker(t, build(t, "http", options, "allow", "* /**", "links", "/listed/**, /index.json"),
		login("job", canary))
	expand := strings.NewReplacer("UP", strings.TrimSuffix(options["url"], "/v1"), "LOCAL", b.url, "PASS", pass).Replace
	for n, c := range cases {
		method, path, _ := strings.Cut(c.request, " ")
		url, header := b.url, []string{"Accept", strings.TrimPrefix(c.header, "Accept: ")}
		if strings.Contains(path, "lfs") { // git-lfs gets the pass in the link, however it has sent it
			url, header = "http://"+b.address, []string{"Authorization", "Bearer " + pass}
		}
		got, body, err := request(t, method, url+path+"?"+strings.Repeat("n", n), header...)
		must(t, err)
		if c.want == "" {
			c.want = c.body
		}
		equal(t, c.request, strings.ReplaceAll(string(body), long, "..."),
			strings.ReplaceAll(expand(c.want), long, "..."))
		equal(t, "Content-Encoding", got.Get("Content-Encoding"), "")
		equal(t, "Operation-Location", got.Get("Operation-Location"), url+"/operations/1")
		equal(t, "Link", got.Get("Link"),
			"<"+strings.TrimPrefix(url, "http://"+b.address)+`/a>; rel="next", <https://cdn.test/v1/a>`)
	}
}
