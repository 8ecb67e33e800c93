package browser

import (
	"context"
	_ "embed"
	"encoding/json"
	"errors"
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	cdppage "github.com/chromedp/cdproto/page"
	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"
)

// chromium starts the browser that all tests share, and returns its context.
var chromium = sync.OnceValues(func() (context.Context, error) {
	ctx, end := chromedp.NewExecAllocator(context.Background(), append(chromedp.DefaultExecAllocatorOptions[:],
		chromedp.NoSandbox, chromedp.DisableGPU, chromedp.StartTimeout(4*waitTimeout),
		chromedp.UserDataDir(work+"/chromium"),
		chromedp.Flag("no-proxy-server", true), chromedp.Flag("lang", "en-GB"),
		// Disable the features that start extra processes to draw each window's address bar. Those
		// processes cost more than the tested page itself.
		chromedp.Flag("disable-features",
			"Translate,WebUIOmniboxPopup,WebUIOmniboxAimPopup,WebUIOmniboxFullPopup,InitialWebUI,WebUIReloadButton,"+
				"PreloadTopChromeWebUI,SpareRendererForSitePerProcess"),
		chromedp.Flag("process-per-site", true),
		chromedp.ModifyCmdFunc(func(cmd *exec.Cmd) {
			cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
			// Drop CAP_SYS_NICE, so that Chromium cannot raise its own priority when run as root.
			// On a busy machine, a high-priority Chromium would starve the Hizo nodes of CPU time.
			if drop := exec.Command("setpriv", "--bounding-set", "-sys_nice", "true"); drop.Run() == nil {
				cmd.Path, cmd.Args = drop.Path, append(drop.Args[:3], cmd.Args...)
			}
		}),
		chromedp.IgnoreCertErrors, // the test identity providers have untrusted certificates
	)...)
	onExit(end)
	ctx, _ = chromedp.NewContext(ctx)
	return ctx, chromedp.Do(ctx)
})

type object = map[string]any

// Page is a browser tab. Its methods fail the test on error. Errors in the browser console also
// fail the test; that includes Content Security Policy violations.
type Page struct {
	User          string // logged-in user; set only by Cluster.As
	Authenticator string // ID of the tab's virtual WebAuthn authenticator

	t       testing.TB
	c       *Cluster
	ctx     context.Context
	clicks  int
	loading atomic.Bool

	mu              sync.Mutex
	errors, allowed []string
}

// Page opens an empty tab that shares no cookies with other tabs.
func (c *Cluster) Page(t testing.TB) *Page {
	t.Helper()
	ctx, err := chromium()
	must(t, err)
	return c.open(ctx, t, chromedp.WithNewBrowserContext())
}

// Tab opens an empty tab that shares p's cookies, but not its passkeys.
func (p *Page) Tab() *Page {
	p.t.Helper()
	return p.c.open(p.ctx, p.t)
}

func (c *Cluster) open(parent context.Context, t testing.TB, opts ...chromedp.ContextOption) *Page {
	t.Helper()
	ctx, end := chromedp.NewContext(parent, opts...)
	p := &Page{t: t, c: c, ctx: ctx}
	must(t, chromedp.Do(ctx))
	var reading sync.WaitGroup
	console := chromedp.Console(ctx)
	reading.Go(func() {
		for m := range console {
			if m.Type == chromedp.ConsoleError || m.Type == chromedp.ConsoleException {
				p.mu.Lock()
				p.errors = append(p.errors, m.Text+" at "+m.URL)
				p.mu.Unlock()
			}
		}
	})
	t.Cleanup(func() {
		_ = p.eval("0", nil) // a round trip ensures that all earlier console messages have arrived
		end()
		reading.Wait()
		for _, text := range p.errors {
			if !slices.ContainsFunc(p.allowed, func(part string) bool { return strings.Contains(text, part) }) {
				t.Errorf("in the browser's console: %s", text)
			}
		}
	})
	must(t, chromedp.Listen(ctx, func(event any) {
		switch event.(type) {
		case *cdppage.EventFrameRequestedNavigation, *cdppage.EventFrameStartedLoading:
			p.loading.Store(true)
		case *cdppage.EventFrameStoppedLoading:
			p.loading.Store(false)
		}
	}))
	p.SetViewport(1280, "light")
	p.CDP("Emulation.setFocusEmulationEnabled", object{"enabled": true}, nil)
	p.CDP("WebAuthn.enable", nil, nil)
	var made struct{ AuthenticatorID string }
	p.CDP("WebAuthn.addVirtualAuthenticator", object{"options": object{
		"protocol": "ctap2", "transport": "internal", "hasResidentKey": true, "hasUserVerification": true,
		"isUserVerified": true,
	}}, &made)
	p.Authenticator = made.AuthenticatorID
	return p
}

// Allow ignores console errors that contain one of the given texts. Chromium logs a console error
// for each HTTP status of 400 or above ("status of 403") and each failed connection ("net::ERR_").
func (p *Page) Allow(texts ...string) { p.allowed = append(p.allowed, texts...) }

func (p *Page) call(method string, params, out any) error {
	ctx, cancel := context.WithTimeout(p.ctx, 2*waitTimeout)
	defer cancel()
	var response json.RawMessage
	if err := chromedp.FromContext(ctx).Target.Call(ctx, method, params, &response); err != nil {
		return fmt.Errorf("%s: %w", method, err)
	}
	return json.Unmarshal(response, &out)
}

// CDP sends a Chrome DevTools Protocol command. The `params` and `out` arguments may be nil.
func (p *Page) CDP(method string, params, out any) {
	p.t.Helper()
	must(p.t, p.call(method, params, out))
}

func (p *Page) eval(js string, out any) error {
	var got struct {
		Result           struct{ Value json.RawMessage }
		ExceptionDetails *struct{ Exception struct{ Description string } }
	}
	if err := p.call("Runtime.evaluate", object{"expression": js, "awaitPromise": true, "returnByValue": out != nil},
		&got); err != nil {
		return err
	}
	if got.ExceptionDetails != nil {
		return errors.New(got.ExceptionDetails.Exception.Description)
	}
	if got.Result.Value == nil {
		return nil
	}
	return json.Unmarshal(got.Result.Value, &out)
}

// Eval evaluates JavaScript and stores the result in the `out` argument, which may be nil. If the
// result is a promise, Eval waits for its value.
func (p *Page) Eval(js string, out any) {
	p.t.Helper()
	must(p.t, p.eval(js, out))
}

// await calls the given function until it succeeds, even across page loads. On timeout, it fails
// the test and prints the page.
func (p *Page) await(try func() error) {
	p.t.Helper()
	if err := retry(waitTimeout, try); err != nil {
		var shown string
		_ = p.eval(`location.href + "\n" + document.body.innerText.slice(0, 3000)`, &shown)
		p.t.Fatalf("%v\nat %s", err, shown)
	}
}

// Until waits until the page has loaded and a JavaScript expression is true.
func (p *Page) Until(js string) {
	p.t.Helper()
	p.await(func() error {
		var ok bool
		if err := p.eval(`document.readyState == "complete" && !!(`+js+`)`, &ok); !ok {
			return errors.Join(fmt.Errorf("never true: %s", js), err)
		}
		return nil
	})
}

func jsString(text string) string {
	b, _ := json.Marshal(text) // can't fail for a string
	return string(b)
}

// Wait waits until the page shows the given text.
func (p *Page) Wait(text string) {
	p.t.Helper()
	p.Until("document.body.innerText.includes(" + jsString(text) + ")")
}

// WaitGone waits until the page no longer shows the given text.
func (p *Page) WaitGone(text string) {
	p.t.Helper()
	p.Until("!document.body.innerText.includes(" + jsString(text) + ")")
}

func (p *Page) read(js string) (text string) {
	p.t.Helper()
	p.await(func() error { return p.eval(js, &text) })
	return text
}

// Text returns the visible text of the page.
func (p *Page) Text() string { return p.read("document.body.innerText") }

// HTML returns the current HTML of the document.
func (p *Page) HTML() string { return p.read("document.documentElement.outerHTML") }

// URL returns the tab's current URL.
func (p *Page) URL() string { return p.read("location.href") }

// waitForLoad waits until the page has finished loading, if the last click, key press or navigation
// started a page load.
func (p *Page) waitForLoad() {
	p.t.Helper()
	p.await(func() error {
		if err := p.eval("0", nil); err != nil || !p.loading.Load() {
			return err
		}
		return errors.New("the page is still loading")
	})
}

// Go navigates to a URL. A URL that starts with a slash is relative to the cluster's web UI.
func (p *Page) Go(to string) {
	p.t.Helper()
	if strings.HasPrefix(to, "/") {
		to = p.c.URL + to
	}
	p.CDP("Page.navigate", object{"url": to}, nil)
	p.waitForLoad()
}

// Back presses the browser's back button.
func (p *Page) Back() {
	p.t.Helper()
	var history struct {
		CurrentIndex int
		Entries      []struct{ ID int }
	}
	p.CDP("Page.getNavigationHistory", nil, &history)
	p.CDP("Page.navigateToHistoryEntry", object{"entryId": history.Entries[history.CurrentIndex-1].ID}, nil)
	p.waitForLoad()
}

// NoScript disables JavaScript in the tab. Eval still works, but timers do not.
func (p *Page) NoScript() { p.CDP("Emulation.setScriptExecutionDisabled", object{"value": true}, nil) }

//go:embed locate.js
var locateJS string

// locate returns a JavaScript expression that finds an element by its visible name. The `kinds`
// argument is a CSS selector for the element types to search.
func locate(kinds, name string) string {
	return fmt.Sprintf("(%s)(%q, %s)", locateJS, kinds, jsString(name))
}

// Click waits for a link, button, summary or label element, and clicks it with the mouse. The name
// is the element's text, or "css=SELECTOR".
func (p *Page) Click(name string) {
	p.t.Helper()
	var at struct{ X, Y float64 }
	p.await(func() error {
		return p.eval(`{
			const e = `+locate("a, button, summary, label", name)+`;
			// A menu follows its button only in the frame after a scroll, so its position would be wrong.
			if (!e.closest(".actions:popover-open")) e.scrollIntoView({block: "center", behavior: "instant"});
			const r = e.getClientRects()[0], x = r.x + r.width / 2, y = r.y + r.height / 2;
			if (!e.contains(document.elementFromPoint(x, y))) throw Error("another element covers " + e.outerHTML);
			({x, y});
		}`, &at)
	})
	for _, kind := range []string{"mousePressed", "mouseReleased"} {
		p.CDP("Input.dispatchMouseEvent", object{
			"type": kind, "x": at.X, "y": at.Y, "button": "left", "clickCount": 1,
		}, nil)
	}
	p.clicks++
	p.waitForLoad()
}

// AtMostClicks fails the test if the page got more than `most` clicks. Clicks are counted since the
// login, or since the previous call of AtMostClicks.
func (p *Page) AtMostClicks(most int) {
	p.t.Helper()
	if p.clicks > most {
		p.t.Errorf("this took %d clicks, and may take %d", p.clicks, most)
	}
	p.clicks = 0
}

// Type replaces the text of an input field, or selects an option in a drop-down list. It finds the
// field by its label, its name or "css=SELECTOR".
func (p *Page) Type(name, text string) {
	p.t.Helper()
	var list bool
	p.await(func() error {
		return p.eval(`{
			const e = `+locate("input, textarea, select", name)+`, text = `+jsString(text)+`;
			e.focus();
			e.value = e.options ? [...e.options].find(o => o.value == text || o.text == text).value : "";
			if (e.options) e.dispatchEvent(new Event("change", {bubbles: true}));
			!!e.options;
		}`, &list)
	})
	if !list {
		p.CDP("Input.insertText", object{"text": text}, nil)
	}
}

// Upload selects a file in the named file input.
func (p *Page) Upload(name, file string) {
	p.t.Helper()
	p.Until(locate("input", name))
	var got struct{ Result struct{ ObjectID string } }
	p.CDP("Runtime.evaluate", object{"expression": locate("input", name)}, &got)
	p.CDP("DOM.setFileInputFiles", object{"objectId": got.Result.ObjectID, "files": []string{file}}, nil)
}

// Press presses the key "Enter", "Tab" or "Escape". Any other string is typed as text.
func (p *Page) Press(key string) {
	p.t.Helper()
	if named, ok := map[string]string{"Enter": kb.Enter, "Tab": kb.Tab, "Escape": kb.Escape}[key]; ok {
		key = named
	}
	must(p.t, chromedp.Do(p.ctx, chromedp.KeyEvent(key)))
	p.waitForLoad()
}
