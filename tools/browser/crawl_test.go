package browser

import (
	"maps"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// kindOf returns what a local URL shows, regardless of the object: "/secrets", "/secret?tab=access" or
// "dialog invite".
func kindOf(address string) string {
	u, _ := url.Parse(address)
	switch query := u.Query(); {
	case query.Has("dialog"):
		return "dialog " + query.Get("dialog")
	case query.Has("tab"):
		return u.Path + "?tab=" + query.Get("tab")
	}
	return u.Path
}

// registered returns the kinds of all screens and dialogs in the source code of the web UI.
func registered(t *testing.T) (kinds []string) {
	files, err := filepath.Glob("../../api/web/internal/*/*.go")
	must(t, err)
	for _, file := range files {
		source, err := os.ReadFile(file)
		must(t, err)
		for _, m := range regexp.MustCompile(`"([\w/-]+)"(?:, frame\.(?:Screen|Dialog)|:\s+)\{\s*Template:`).
			FindAllStringSubmatch(string(source), -1) {
			if !strings.HasPrefix(m[1], "/") {
				m[1] = "dialog " + m[1]
			}
			kinds = append(kinds, m[1])
		}
	}
	return kinds
}

// visit loads a page, waits for the first event of its live updates, and returns its HTTP status.
func visit(p *Page, address string) (status int) {
	p.t.Helper()
	p.Go(address)
	p.Until(`(document.documentElement.dataset.live ?? "open") == "open"`)
	p.Eval(`performance.getEntriesByType("navigation")[0].responseStatus`, &status)
	return status
}

// crawl follows the links from the start pages, and calls check on one page of each kind, and on each
// start page. It returns the URL of each kind. No link may lead to an error, because the web UI offers
// only what the user can do.
func crawl(p *Page, start []string, check func()) map[string]string {
	p.t.Helper()
	found, fetched := map[string]string{}, map[string]bool{}
	for _, address := range slices.Backward(start) {
		found[kindOf(address)] = address
	}
	for queue := slices.Clone(start); len(queue) > 0; queue = queue[1:] {
		status := visit(p, queue[0])
		if problem := p.read(`document.querySelector("dialog > .stack > .note.bad")?.innerText ?? ""`); status != 200 ||
			problem != "" {
			p.t.Errorf("%s: status %d: %s\n%.400s", queue[0], status, problem, p.read(`main.innerText`))
			continue
		}
		var links []string
		p.Eval(`[...document.querySelectorAll("a[href^='/']:not([download])")].map(a => a.getAttribute("href"))`, &links)
		check()
		for _, link := range links {
			if kind := kindOf(link); found[kind] == "" {
				found[kind], queue = link, append(queue, link)
			} else if !fetched[link] && !strings.HasPrefix(kind, "/audit") && !strings.HasPrefix(kind, "dialog ") {
				// Other objects, orders and filters are only loaded. The audit log is left out: it grows with every load.
				fetched[link] = true
				if problem := p.read(`fetch(` + jsString(link) + `, {headers: {Accept: "application/json"}}).
					then(r => r.json()).then(reply => reply.problem ?? "")`); problem != "" {
					p.t.Errorf("%s links to %s: %s", queue[0], link, problem)
				}
			}
		}
	}
	return found
}

// sorted returns the URLs that crawl has found.
func sorted(found map[string]string) []string { return slices.Sorted(maps.Values(found)) }

const openDetails = `document.querySelectorAll("details").forEach(d => d.open = true);`

// checkText checks that no user-supplied text was rendered as markup or a link, and that the page holds no
// secret value.
func checkText(p *Page) {
	p.t.Helper()
	var planted []string
	p.Eval(openDetails+`[...document.querySelectorAll("[data-planted], [onerror]"),
		...[...document.querySelectorAll("a[href]")].filter(a => new URL(a.getAttribute("href"), location).origin != location.origin),
	].map(e => e.outerHTML)`, &planted)
	if len(planted) > 0 {
		p.t.Errorf("%s has %q", p.URL(), planted)
	}
	if strings.Contains(p.HTML(), sceneValue) {
		p.t.Errorf("%s holds the value", p.URL())
	}
}

// checkWidths checks that neither the page nor its dialog scrolls sideways. It leaves the tab narrow and dark.
func checkWidths(p *Page) {
	p.t.Helper()
	for _, width := range []int{1600, 1280, 1000, 760, 360} {
		var excess int
		p.SetViewport(width, "dark")
		p.Eval(`Math.max(...[...document.querySelectorAll("html, dialog")].map(e => e.scrollWidth - e.clientWidth))`, &excess)
		if excess > 0 {
			p.t.Errorf("%s is %d pixels too wide for a window of %d", p.URL(), excess, width)
		}
	}
}

// checkCommands checks that the page offers an equivalent CLI command, and that the CLI knows the command and its
// flags. The map `checked` holds the commands of earlier calls.
func checkCommands(p *Page, checked map[string]bool) {
	p.t.Helper()
	var commands []string
	p.Eval(`[...(document.querySelector("dialog") ?? document).querySelectorAll(":is(header, details) .cli pre")].
		map(e => e.textContent)`,
		&commands)
	if len(commands) == 0 {
		p.t.Errorf("%s shows no CLI command", p.URL())
	}
	for _, text := range commands {
		if checked[text] {
			continue
		}
		checked[text] = true
		// The shell only splits the words. With --help, the CLI parses its arguments and runs nothing.
		command := regexp.MustCompile(`\bhizo (?:'[^']*'|\\.|[^'|<>#\n])*`).FindString(text)
		command = strings.NewReplacer("VAULT/ROLE", "a/b", "VAULT/NAME", "a/b", "VAULT/PATH", "a/b", "DATE", "90d").
			Replace(command)
		words, err := exec.Command("bash", "-fc", `hizo() { printf '%s\0' "$@"; }; `+command).Output()
		if err == nil {
			_, err = p.c.Try("", append([]string{"--help"}, strings.Split(strings.TrimSuffix(string(words), "\x00"), "\x00")...)...)
		}
		if err != nil || command == "" {
			p.t.Errorf("%s shows the command %q: %v", p.URL(), text, err)
		}
	}
}

// checkKeyboard checks that the Tab key reaches every control, and that each control shows a focus indicator.
func checkKeyboard(p *Page) {
	p.t.Helper()
	var count int
	p.Eval(openDetails+`
		var unreached = new Set([...(document.querySelector("dialog") ?? document).
			querySelectorAll("a[href], button, input, select, textarea, summary, [tabindex='0']")].
			filter(e => e.checkVisibility() && !e.matches(":disabled, [type=radio]:not(:checked), [tabindex='-1']")));
		addEventListener("focusin", e => getComputedStyle(e.target).outlineStyle != "none" && unreached.delete(e.target));
		unreached.size + 8 * document.querySelectorAll("[type^=date], [type=time]").length`, &count)
	for range count + 5 { // extra presses, because scrollable areas also take the focus
		p.CDP("Input.dispatchKeyEvent", object{"type": "rawKeyDown", "key": "Tab", "windowsVirtualKeyCode": 9}, nil)
	}
	var left []string
	if p.Eval("[...unreached].filter(e => e.isConnected).map(e => e.outerHTML.slice(0, 100))", &left); count == 0 ||
		len(left) > 0 {
		p.t.Errorf("%s: of %d controls, these never show the focus: %q", p.URL(), count, left)
	}
}
