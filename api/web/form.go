package web

import (
	"encoding/json"
	"html/template"
	"net/http"
	"net/url"
	"time"
)

// action handles the submission of a form. The browser may retry a submission, and then sends the
// same request ID.
type action struct {
	do     func(*request) (outcome, error)
	public bool // accessible without a login
}

// outcome is what the user sees after an action.
type outcome struct {
	Message string // text to show next to the form
	Go      string // local path that the browser navigates to next; never taken from the request
	Block   string // a template to render next to the form
	Data    any    // data for the Block template
	Value   string // secret value; sent only to the page's script, which shows it for 30 seconds
	// Ceremony is a passkey prompt that the page's script must run before it resubmits the form.
	Ceremony *ceremony
}

// ceremony is a WebAuthn operation for the browser to run. Exactly one field is set. It holds the
// operation's options in JSON form (WebAuthn Level 3, sections 5.1.8 and 5.1.9).
type ceremony struct {
	Get    any `json:"get,omitempty"`
	Create any `json:"create,omitempty"`
}

// reply is the JSON that the page's script receives, in a response or a server-sent event.
type reply struct {
	Message  string    `json:"message,omitempty"`
	Problem  string    `json:"problem,omitempty"`
	Reason   string    `json:"reason,omitempty"` // reason code of the error
	Again    bool      `json:"again,omitempty"`  // the error is transient, so a retry may succeed
	Go       string    `json:"go,omitempty"`
	Tree     []any     `json:"tree,omitempty"` // HTML to show, in the JSON form that treeOf produces
	Value    string    `json:"value,omitempty"`
	Ceremony *ceremony `json:"ceremony,omitempty"`
	Expires  int64     `json:"expires,omitempty"` // session expiry, in Unix seconds
	Now      int64     `json:"now"`               // the node's clock, in Unix milliseconds
}

// encode returns a reply as one line of JSON.
func (r *request) encode(out reply) []byte {
	out.Expires, out.Now = r.me.GetExpiresUnix(), time.Now().UnixMilli()
	b, _ := json.Marshal(out) // cannot fail: only strings, numbers, slices and maps
	return b
}

// writeReply sends a JSON reply to the page's script. The HTTP status is always 200, because errors
// are reported in the body.
func (r *request) writeReply(out reply) {
	r.w.Header().Set("Content-Type", "application/json")
	b := r.encode(out)
	_, _ = r.w.Write(b)
	clear(b)
}

// action registers `a` as the handler for POST requests that submit a form to path.
func (h *handler) action(path string, a action) {
	h.handleRaw("POST "+path, func(_ http.ResponseWriter, r *request) error {
		r.unattended = a.public
		if err := r.authenticate(); err != nil && !a.public {
			return err
		}
		out, err := a.do(r)
		if err != nil {
			if out = (outcome{Ceremony: ceremonyOf(err)}); out.Ceremony == nil {
				return err
			}
		}
		if r.wantsJSON() {
			return r.replyWith(out)
		}
		return r.showOutcome(out)
	})
}

func (r *request) replyWith(out outcome) error {
	resp := reply{Message: out.Message, Go: out.Go, Value: out.Value, Ceremony: out.Ceremony}
	if out.Block != "" {
		root, err := r.h.renderTree(out.Block, out.Data)
		if err != nil {
			return err
		}
		resp.Tree = childrenOf(root)
	}
	r.writeReply(resp)
	return nil
}

// outcomeView is the result page of a form that was submitted without JavaScript.
type outcomeView struct {
	Message string
	Block   template.HTML
	// Withheld is true if the result is a secret, which must not appear in the page source.
	Withheld bool
	Back     string
}

func (r *request) showOutcome(out outcome) (err error) {
	switch {
	case out.Ceremony != nil:
		return invalid(
			"This needs your passkey, and passkeys need JavaScript. Allow it for this page, or use the command line.")
	case out.Go != "":
		http.Redirect(r.w, r.Request, out.Go, http.StatusSeeOther)
		return nil
	}
	view := outcomeView{Message: out.Message, Withheld: out.Value != "", Back: "/"}
	if from, err := url.Parse(r.Referer()); err == nil && r.h.screens[from.Path].load != nil {
		view.Back = from.Path + queryOf(from.Query())
	}
	if out.Block != "" {
		if view.Block, err = r.h.render(out.Block, out.Data); err != nil {
			return err
		}
	}
	return r.writePage(http.StatusOK, "outcome", page{Title: "Result", Data: view})
}
