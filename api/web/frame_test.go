package web

import (
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/hizo/hizo/api/web/internal/frame"
)

// withoutNode is shared by all tests, because parsing the templates is slow.
var withoutNode = sync.OnceValue(func() http.Handler { return New(nil, Options{Name: "example.com"}) })

// responseTo sends a request to a web UI that has no cluster behind it. A request that gets as far
// as an RPC causes a panic.
func responseTo(method, address string, header ...string) *httptest.ResponseRecorder {
	w, r := httptest.NewRecorder(), httptest.NewRequest(method, address, nil)
	for pair := range slices.Chunk(header, 2) {
		r.Header.Set(pair[0], pair[1])
	}
	withoutNode().ServeHTTP(w, r)
	return w
}

func TestRequestsFromElsewhereReachNoService(t *testing.T) {
	from := func(site, mode, dest string, more ...string) []string {
		return append(more, "Sec-Fetch-Site", site, "Sec-Fetch-Mode", mode, "Sec-Fetch-Dest", dest)
	}
	for name, test := range map[string]struct {
		got  *httptest.ResponseRecorder
		want int
	}{
		"another host":          {responseTo("GET", "http://example.org/login"), 421},
		"another site's form":   {responseTo("POST", "/login", from("cross-site", "navigate", "document")...), 403},
		"an old browser's form": {responseTo("POST", "/login", "Origin", "https://example.org"), 403},
		"a neighbor's picture":  {responseTo("GET", "/login", from("same-site", "no-cors", "image")...), 403},
		"a frame":               {responseTo("GET", "/login", from("cross-site", "navigate", "iframe")...), 403},
		"a prefetch": {
			responseTo("GET", "/login", from("same-site", "navigate", "document", "Sec-Purpose", "prefetch")...), 403,
		},
		"a link from a chat": {responseTo("GET", "/account?user=a", from("cross-site", "navigate", "document")...), 200},
		"an action by GET":   {responseTo("GET", "/logout"), 404},
		"a file upload":      {responseTo("POST", "/login", "Content-Type", "multipart/form-data; boundary=x"), 400},
		"no session":         {responseTo("GET", "/"), 303},
	} {
		h := test.got.Header()
		if test.got.Code != test.want || !strings.HasPrefix(h.Get("Content-Security-Policy"), "default-src 'none'; script-src 'self'; style-src 'self';") ||
			h.Get("Content-Type") == "" ||
			h.Get("X-Content-Type-Options") != "nosniff" || h.Get("Cache-Control") != "no-store" {
			t.Errorf("%s: status %d, want %d; headers %v", name, test.got.Code, test.want, h)
		}
	}
}

func TestNoRouteServesAnotherSite(t *testing.T) {
	for _, route := range New(nil, Options{}).(*frame.Handler).Routes() {
		method, path, _ := strings.Cut(strings.TrimSuffix(route, "{$}"), " ")
		switch method {
		case "/": // matches all unknown paths
			continue
		case "DIALOG":
			method, path = "GET", "/?dialog="+path
		}
		for _, site := range []string{"cross-site", "same-site"} {
			if got := responseTo(method, path, "Sec-Fetch-Site", site, "Sec-Fetch-Mode", "cors"); got.Code != 403 {
				t.Errorf("%s by a script of a %s page: status %d", route, site, got.Code)
			}
			if strings.HasPrefix(path, "/assets/") || strings.HasPrefix(path, "/sso/") ||
				slices.Contains([]string{"GET /login", "GET /link"}, route) {
				continue // public
			}
			got := responseTo(method, path, "Sec-Fetch-Site", site, "Sec-Fetch-Mode", "navigate",
				"Sec-Fetch-Dest", "document", "Cookie", "__Host-hizo=session")
			if got.Code != 403 && !strings.Contains(got.Body.String(), "Open this screen?") {
				t.Errorf("%s by a link or form of a %s page: status %d", route, site, got.Code)
			}
		}
	}
}

func TestAssetsAreSmall(t *testing.T) {
	total := 0
	for _, route := range New(nil, Options{}).(*frame.Handler).Routes() {
		if path, found := strings.CutPrefix(route, "GET "); found && strings.HasPrefix(path, "/assets/") {
			got := responseTo("GET", path, "Accept-Encoding", "gzip")
			if total += got.Body.Len(); got.Code != http.StatusOK {
				t.Errorf("%s: status %d", path, got.Code)
			}
		}
	}
	if t.Logf("%d bytes, compressed", total); total == 0 || total >= 100_000 {
		t.Error("want less than 100,000")
	}
}

// sources returns the files of all areas that match a pattern.
func sources(t *testing.T, pattern string) map[string]string {
	texts := map[string]string{}
	for _, name := range ok(filepath.Glob("internal/*/" + pattern)) {
		texts[name] = string(ok(os.ReadFile(name)))
	}
	if len(texts) == 0 {
		t.Fatalf("no file matches %s", pattern)
	}
	return texts
}

func TestSourcesKeepTheRules(t *testing.T) {
	for _, rule := range [][3]string{
		{"*.html", `<(meta|script|link)[^>]*\{\{|<script[^>]*>[^<]`, "data in meta or script"},
		{"*.html", `<style|\s(style|on[a-z]+)="`, "an inline style or script"},
		{"*.html", `(href|src|action)="(\w+:|//)`, "an address elsewhere"},
		{
			"assets/*.js", `innerHTML|outerHTML|insertAdjacentHTML|DOMParser|setHTML|document\.write|\beval\(`,
			"parsing of HTML or code",
		},
		{
			"assets/*.js", `localStorage|sessionStorage|indexedDB|document\.cookie|serviceWorker|caches\.|console\.`,
			"storage",
		},
		{"*.css", `url\(|@import`, "a further download"},
	} {
		for name, text := range sources(t, rule[0]) {
			if found := regexp.MustCompile(rule[1]).FindString(text); found != "" {
				t.Errorf("%s has %s: %s", name, rule[2], found)
			}
		}
	}
}

// The page's script must know every HTML element that the templates use. An unknown element would
// vanish at the first live update.
func TestTheScriptKnowsEveryElement(t *testing.T) {
	known := []string{"noscript", "symbol"} // never part of an update
	script := sources(t, "assets/hizo.js")["internal/frame/assets/hizo.js"]
	for _, set := range regexp.MustCompile("TAGS = new Set\\(`([^`]*)").FindAllStringSubmatch(script, -1) {
		known = append(known, strings.Fields(set[1])...)
	}
	for name, text := range sources(t, "*.html") {
		if _, parts, whole := strings.Cut(text, "</html>"); whole {
			text = parts
		}
		for _, tag := range regexp.MustCompile(`<([a-z]\w*)`).FindAllStringSubmatch(text, -1) {
			if !slices.Contains(known, tag[1]) {
				t.Errorf("%s has <%s>", name, tag[1])
			}
		}
	}
}
