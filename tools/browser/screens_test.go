package browser

import (
	"cmp"
	"net/url"
	"slices"
	"strings"
	"testing"
)

// hostileMarkup would break out of an HTML attribute or element if it were not escaped. hostilePath
// is used for object names, which can't contain markup. The most dangerous valid name is one that
// looks like a link.
const (
	hostileMarkup = `"'></textarea></title><b data-planted>{{.}}&lt;</b><img src=x onerror=planted()>`
	hostilePath   = "javascript:planted=1,aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa"
)

func TestEveryScreen(t *testing.T) {
	c := Shared(t)
	screens := scene{
		"sweep", hostilePath, "sweep" + strings.Repeat("w", 59), "reason" + hostileMarkup, "claim" + hostileMarkup,
		"run" + hostileMarkup,
	}.stage(t, c)

	t.Run("hostile text, axe and widths", func(t *testing.T) {
		p := c.As(t, allRoles...)
		shows := map[string]string{"identity": "claim", "record of a reveal": "reason", "record of a run": "run"}
		for _, s := range screens {
			if status := s.visit(p); status != 200 {
				t.Errorf("%s: status %d", s.name, status)
			}
			sweepPage(p)
			if text := shows[s.name]; text != "" && !strings.Contains(p.Text(), text+hostileMarkup) {
				t.Errorf("%s does not show the %s as it was written:\n%s", s.name, text, p.Text())
			}
			for _, width := range []int{1600, 360} {
				var needs int
				p.SetViewport(width, "dark")
				if p.Eval("document.documentElement.scrollWidth", &needs); needs > width {
					t.Errorf("%s is %d pixels wide in a window of %d", s.name, needs, width)
				}
			}
			p.Axe()
		}
	})

	t.Run("every role", func(t *testing.T) {
		Full(t)
		for _, role := range append([]string{""}, allRoles...) {
			t.Run(cmp.Or(role, "none"), func(t *testing.T) {
				p := c.As(t, strings.Fields(role)...)
				p.Allow("status of 403")
				for _, s := range screens {
					want := 403
					if s.roles == "" || slices.Contains(strings.Fields(s.roles), role) {
						want = 200
					}
					if got := s.visit(p); got != want {
						t.Errorf("%s: status %d, want %d:\n%.400s", s.name, got, want, p.Text())
					}
					sweepPage(p)
					p.Axe()
				}
			})
		}
		p := c.Page(t)
		for _, s := range screens {
			if s.visit(p); s.name != "link" && p.URL() != c.URL+"/login" {
				t.Errorf("%s leads an unauthenticated client to %s", s.name, p.URL())
			}
		}
	})

	t.Run("hostile addresses", func(t *testing.T) {
		Full(t)
		p := c.As(t, allRoles...)
		p.Allow("status of 40")
		for _, path := range []string{
			"/", "/login?error=", "/find?q=", "/find?kind=", "/secret?name=sweep/", "/pipeline?name=",
			screens[3].path + "&ask=",
			"/identity?name=user/", "/log?principal=", "/log?resource=", "/log?action=", "/log/record?sequence=",
			"/account?user=", "/link#",
		} {
			p.Go(path + url.QueryEscape(hostileMarkup))
			p.Until(`document.querySelector("h1") && !document.querySelector("[aria-busy]")`)
			sweepPage(p)
		}
	})

	t.Run("keyboard", func(t *testing.T) {
		Full(t)
		p := c.As(t, allRoles...)
		for _, s := range screens {
			s.visit(p)
			sweepKeys(p)
		}
		p.Go("/")
		tabTo := func(selector string) {
			for range 100 {
				if p.Press("Tab"); p.read("String(document.activeElement.matches("+jsString(selector)+"))") == "true" {
					return
				}
			}
			t.Fatalf("Tab never reaches %s", selector)
		}
		tabTo("#q")
		p.Press("sweep/java")
		p.Press("Enter")
		tabTo(`main a[href^="/secret?"]`)
		p.Press("Enter")
		tabTo("#reveal [name=version]")
		p.Press("1")
		tabTo("#reveal [name=reason]")
		p.Press("keys")
		p.Press("Enter")
		p.Wait(sceneValue)
	})

	t.Run("without script", func(t *testing.T) {
		Full(t)
		p := c.Page(t)
		p.NoScript()
		p.Login(c.As(t, allRoles...).User, Password)
		for _, s := range screens {
			p.Go(s.path)
			p.Until(`document.querySelector("#screen").innerText && document.querySelector(".commands code").innerText.startsWith("hizo ")`)
			p.Until(`![...document.querySelectorAll("button[type=button]")].some(b => b.checkVisibility() && !b.disabled)`)
			sweepPage(p)
		}
		p.Type("q", "sweep/java")
		p.Press("Enter")
		p.Click(hostilePath)
		p.Click("Pause")
		p.Click("Back")
		p.Wait("Resume")
		p.Allow("status of 400")
		p.Type("css=#reveal [name=reason]", "no script")
		p.Press("Enter")
		p.Wait("passkeys need JavaScript")
		p.Click("Log out")
		p.Wait("Who are you?")
	})
}

const sweepOpen = `document.querySelectorAll("details").forEach(d => d.open = true);`

// sweepPage expands all sections of the page. It checks that no user-supplied text was rendered as
// markup or a link, and that no secret value is shown.
func sweepPage(p *Page) {
	p.t.Helper()
	var planted []string
	p.Eval(sweepOpen+
		`[...document.querySelectorAll("[data-planted], [onerror]"), ...[...document.links].filter(a => a.origin != location.origin)].map(e => e.outerHTML)`, &planted)
	if len(planted) > 0 {
		p.t.Errorf("%s has %q", p.URL(), planted)
	}
	if strings.Contains(p.HTML(), sceneValue) {
		p.t.Errorf("%s holds the value", p.URL())
	}
}

// sweepKeys checks that the Tab key reaches every control, and that each control shows a focus
// indicator.
func sweepKeys(p *Page) {
	p.t.Helper()
	var count int
	p.Eval(sweepOpen+`
		var unreached = new Set([...document.querySelectorAll("a, button, input, select, textarea, summary, [tabindex='0']")].filter(e => e.checkVisibility() && !e.disabled));
		addEventListener("focusin", e => getComputedStyle(e.target).outlineStyle != "none" && unreached.delete(e.target));
		unreached.size`, &count)
	for range count + 5 { // extra presses, because scrollable areas also take the focus
		p.CDP("Input.dispatchKeyEvent", object{"type": "rawKeyDown", "key": "Tab", "windowsVirtualKeyCode": 9}, nil)
	}
	var left []string
	if p.Eval("[...unreached].filter(e => e.isConnected).map(e => e.outerHTML.slice(0, 100))", &left); count == 0 ||
		len(left) > 0 {
		p.t.Errorf("%s: of %d controls, these never show the focus: %q", p.URL(), count, left)
	}
}
