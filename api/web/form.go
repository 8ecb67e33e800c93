package web

import (
	"encoding/json"
	"html/template"
	"net/http"
	"net/url"
	"time"
)

// action is what a form does. The browser may send a form many times, always with the same request id.
type action struct {
	do     func(*request) (outcome, error)
	public bool // needs no login
}

// outcome is what the person sees after an action.
type outcome struct {
	Message  string    // stands beside the form
	Go       string    // an address of our own to go to; never taken from the request
	Block    string    // a template to show beside the form
	Data     any       // for Block
	Value    string    // a secret; only the script gets it, and shows it for 30 seconds
	Ceremony *ceremony // the script uses a passkey, and sends the form again with the field "passkey"
}

// ceremony is one use of a passkey. It has one of the two options, in their JSON form (WebAuthn level 3, sections 5.1.8 and 5.1.9).
type ceremony struct {
	Get    any `json:"get,omitempty"`
	Create any `json:"create,omitempty"`
}

// reply is what the script gets, as an answer or as an event.
type reply struct {
	Message  string    `json:"message,omitempty"`
	Problem  string    `json:"problem,omitempty"`
	Reason   string    `json:"reason,omitempty"` // of the problem
	Again    bool      `json:"again,omitempty"`  // the problem will pass
	Go       string    `json:"go,omitempty"`
	Tree     []any     `json:"tree,omitempty"` // see treeOf
	Value    string    `json:"value,omitempty"`
	Ceremony *ceremony `json:"ceremony,omitempty"`
	Expires  int64     `json:"expires,omitempty"` // end of the session, in Unix seconds
	Now      int64     `json:"now"`               // the node's clock, in Unix milliseconds
}

// encode returns a reply as one line.
func (r *request) encode(out reply) []byte {
	out.Expires, out.Now = r.me.GetExpiresUnix(), time.Now().UnixMilli()
	b, _ := json.Marshal(out) // has only texts, numbers, lists and maps
	return b
}

// writeReply answers the script. A refusal is an answer too, so the status is 200.
func (r *request) writeReply(out reply) {
	r.w.Header().Set("Content-Type", "application/json")
	b := r.encode(out)
	_, _ = r.w.Write(b)
	clear(b)
}

// action adds the address of a form.
func (h *handler) action(path string, a action) {
	h.raw("POST "+path, func(_ http.ResponseWriter, r *request) error {
		r.unattended = a.public
		if err := r.identify(); err != nil && !a.public {
			return err
		}
		out, err := a.do(r)
		if err != nil {
			if out = (outcome{Ceremony: ceremonyOf(err)}); out.Ceremony == nil {
				return err
			}
		}
		if r.scripted() {
			return r.replyWith(out)
		}
		return r.showOutcome(out)
	})
}

func (r *request) replyWith(out outcome) error {
	answer := reply{Message: out.Message, Go: out.Go, Value: out.Value, Ceremony: out.Ceremony}
	if out.Block != "" {
		root, err := r.h.parsed(out.Block, out.Data)
		if err != nil {
			return err
		}
		answer.Tree = childrenOf(root)
	}
	r.writeReply(answer)
	return nil
}

// outcomeView is the page after a form that was sent without the script.
type outcomeView struct {
	Message  string
	Block    template.HTML
	Withheld bool // there is a secret, which must not stand in a page's source
	Back     string
}

func (r *request) showOutcome(out outcome) (err error) {
	switch {
	case out.Ceremony != nil:
		return invalid("This needs your passkey, and passkeys need JavaScript. Allow it for this page, or use the command line.")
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
