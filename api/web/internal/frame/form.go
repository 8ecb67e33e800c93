package frame

import (
	"encoding/json"
	"html/template"
	"maps"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/hizo/hizo/api/name"
)

// Action handles the submission of a form. The browser may retry a submission, and then sends the
// same request ID.
type Action struct {
	Do     func(*Request) (Outcome, error)
	Public bool // accessible without a login
}

// Outcome is what the user sees after an action.
type Outcome struct {
	// Message says what was changed. The screen is loaded again. If there is no Block or Value, the
	// form's dialog closes.
	Message string
	Go      string // local path that the browser navigates to next; never taken from the request
	Block   string // a template to render in the form; without a Message, the form keeps its input
	Data    any    // data for the Block template
	Into    string // ID of the element that shows Block, or of the table cell that shows Value; default: in the form
	Value   string // secret value; sent only to the page's script, which shows it for 30 seconds

	// ceremony is a passkey prompt that the page's script must run before it resubmits the form.
	ceremony *ceremony
}

// Choice is one possible answer to a question that Ask shows.
type Choice struct{ Value, Label string }

const answerPrefix = "answer."

// Ask returns an outcome that shows a question in the form, with a button for each choice. A button
// submits the form again, and Answer(key) then returns the choice's value. The answers to earlier
// questions are kept until the user edits the form.
func (r *Request) Ask(key, question string, choices ...Choice) Outcome {
	earlier := maps.Clone(r.PostForm)
	maps.DeleteFunc(earlier, func(name string, _ []string) bool {
		return !strings.HasPrefix(name, answerPrefix) || name == answerPrefix+key
	})
	return Outcome{Block: "question", Data: struct {
		Name, Text string
		Choices    []Choice
		Earlier    url.Values
	}{answerPrefix + key, question, choices, earlier}}
}

// Answer returns the user's answer to a question of Ask, or "" if there is none yet.
func (r *Request) Answer(key string) string { return r.PostForm.Get(answerPrefix + key) }

// ceremony is a WebAuthn operation for the browser to run. Either Get or Create holds the
// operation's options in JSON form (WebAuthn Level 3, sections 5.1.8 and 5.1.9).
type ceremony struct {
	Get    any    `json:"get,omitempty"`
	Create any    `json:"create,omitempty"`
	Field  string `json:"field"` // form field in which to send the result
}

// reply is the JSON that the page's script receives, in a response or a server-sent event.
type reply struct {
	Message  string    `json:"message,omitempty"`
	Problem  string    `json:"problem,omitempty"`
	Field    string    `json:"field,omitempty"`  // form field that the problem is about
	Into     string    `json:"into,omitempty"`   // ID of the element that shows Tree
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
func (r *Request) encode(out reply) []byte {
	out.Expires, out.Now = r.Me.GetExpiresUnix(), time.Now().UnixMilli()
	b, _ := json.Marshal(out) // cannot fail: only strings, numbers, slices and maps
	return b
}

// writeReply sends a JSON reply to the page's script. The HTTP status is always 200, because errors
// are reported in the body.
func (r *Request) writeReply(out reply) {
	r.Writer.Header().Set("Content-Type", "application/json")
	b := r.encode(out)
	_, _ = r.Writer.Write(b)
	clear(b)
}

// Action registers `a` as the handler for POST requests that submit a form to path.
func (h *Handler) Action(path string, a Action) {
	h.Raw("POST "+path, func(_ http.ResponseWriter, r *Request) error {
		r.unattended = a.Public
		if err := r.Authenticate(); err != nil && !a.Public {
			return err
		}
		out, err := a.Do(r)
		if err != nil {
			if out = (Outcome{ceremony: ceremonyOf(err)}); out.ceremony == nil {
				return err
			}
			out.ceremony.Field = r.passkeyField()
		}
		if r.wantsJSON() {
			return r.replyWith(out)
		}
		return r.showOutcome(out)
	})
}

func (r *Request) replyWith(out Outcome) error {
	resp := reply{Message: out.Message, Go: out.Go, Value: out.Value, Into: out.Into, Ceremony: out.ceremony}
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

func (r *Request) showOutcome(out Outcome) (err error) {
	switch {
	case out.ceremony != nil, out.Block == "question":
		return Invalid(
			"This needs your passkey, and passkeys need JavaScript. Allow it for this page, or use the command line.")
	case out.Go != "":
		http.Redirect(r.Writer, r.Request, out.Go, http.StatusSeeOther)
		return nil
	}
	view := outcomeView{Message: out.Message, Withheld: out.Value != "", Back: r.With()}
	if out.Block != "" {
		if view.Block, err = r.h.render(out.Block, out.Data); err != nil {
			return err
		}
	}
	return r.writePage(http.StatusOK, "outcome", Page{Title: "Result", Data: view})
}

// OnSecret returns an action on the secret in the form field "name".
func OnSecret(do func(*Request, name.Resource) (Outcome, error)) Action {
	return Action{Do: func(r *Request) (Outcome, error) {
		of, err := name.ParseResource(r.Get("name"))
		if err != nil {
			return Outcome{}, err
		}
		return do(r, of)
	}}
}
