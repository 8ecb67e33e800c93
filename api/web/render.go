package web

import (
	"embed"
	"html/template"
	"io"
	"net/url"
	"reflect"
	"regexp"
	"strings"
	"time"
	"unicode"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/requestid"
)

//go:embed templates assets
var files embed.FS

func parseTemplates() *template.Template {
	return template.Must(template.New("").Funcs(template.FuncMap{
		"link": link, "command": command, "join": strings.Join, "errorMessage": errorMessage,
		"identityCommand": identityCommand,
		"requestID":       requestid.New,
		"unix":            func(n any) time.Time { return time.Unix(reflect.ValueOf(n).Int(), 0).UTC() },
		"quoted":          func(text string) []string { return strings.Split(text, "`") },
		"odd":             func(n int) bool { return n%2 == 1 },
	}).ParseFS(files, "templates/*.html"))
}

// render executes the named template. It is the only source of template.HTML in this package.
func (h *handler) render(name string, data any) (template.HTML, error) {
	var b strings.Builder
	err := h.templates.ExecuteTemplate(&b, name, data)
	return template.HTML(b.String()), err
}

// layoutView is the data of the layout that surrounds every screen.
type layoutView struct {
	Page  page
	Body  template.HTML
	Me    *hizov1.WhoAmIResponse
	Menu  []menuItem
	Query string // text in the search field
	Live  bool
	Now   int64 // current time in Unix milliseconds
}

type menuItem struct {
	Text, Address string
	Current       bool
}

// menu returns the navigation entries for the user's roles.
func (r *request) menu() (items []menuItem) {
	here := r.URL.Path
	if here == "/find" {
		here = "/" + r.get("kind")
	}
	add := func(text, address, screen string, shown bool) {
		if shown {
			items = append(items, menuItem{
				text, address, r.URL.Path == screen || screen != "/" && strings.HasPrefix(here, screen),
			})
		}
	}
	metadata := r.hasRoleAnywhere("SecurityEngineer", "Auditor")
	add("Now", "/", "/", true)
	add("Pipelines", link("/find", "kind", "pipeline"), "/pipeline", metadata || r.hasRoleAnywhere("PipelineOwner"))
	add("Secrets", link("/find", "kind", "secret"), "/secret", metadata || r.hasRoleAnywhere("PipelineOwner", "Writer"))
	add("Identities", link("/find", "kind", "identity"), "/identity", metadata)
	add("Log", "/log", "/log", r.hasRole("Auditor"))
	add("Cluster", "/cluster", "/cluster", r.hasRole("SecurityEngineer", "Operator", "Auditor"))
	return items
}

// writePage renders a page and writes it as the response. If it returns an error, nothing was
// written.
func (r *request) writePage(code int, name string, p page) error {
	body, err := r.h.render(name, p.Data)
	if err != nil {
		return err
	}
	s := r.h.screens[r.URL.Path]
	view := layoutView{
		Page: p, Body: body, Me: r.me, Menu: r.menu(), Live: s.live && s.template == name, Now: time.Now().UnixMilli(),
	}
	if name == "find" {
		view.Query = r.get("q")
	}
	whole, err := r.h.render("layout", view)
	if err != nil {
		return err
	}
	r.w.Header().Set("Content-Type", "text/html; charset=utf-8")
	r.w.WriteHeader(code)
	_, _ = io.WriteString(r.w, string(whole))
	return nil
}

// link returns a local URL. The path must be a constant. The remaining arguments are alternating
// names and values of query parameters. Parameters with empty values are omitted.
func link(path string, pairs ...string) string {
	query := url.Values{}
	for i := 0; i+1 < len(pairs); i += 2 {
		if pairs[i+1] != "" {
			query.Add(pairs[i], pairs[i+1])
		}
	}
	return path + queryOf(query)
}

// queryOf encodes a query but leaves slashes unescaped, so that names look as they do on the
// command line.
func queryOf(query url.Values) string {
	if len(query) == 0 {
		return ""
	}
	return "?" + strings.ReplaceAll(query.Encode(), "%2F", "/")
}

var plainWord = regexp.MustCompile(`^[\w@%+:,./-][\w@%+=:,./-]*$`)

// shellQuotes escapes text for use inside single quotes. Backslashes are escaped too, because the
// fish shell interprets them even inside single quotes.
var shellQuotes = strings.NewReplacer(`'`, `'\''`, `\`, `'\\'`)

// replaceInvisible maps a non-printing character to U+FFFD. Shell quoting is not enough for such
// characters, because a terminal treats a pasted control character as a keystroke.
func replaceInvisible(c rune) rune {
	if !unicode.IsGraphic(c) && c != '\n' {
		return unicode.ReplacementChar
	}
	return c
}

// command formats a command for users to paste into a POSIX shell. Arguments are quoted as needed,
// because they may come from untrusted stored text or from a link.
func command(start string, args ...string) string {
	words := []string{start}
	for _, arg := range args {
		if !plainWord.MatchString(arg) {
			arg = "'" + shellQuotes.Replace(strings.Map(replaceInvisible, arg)) + "'"
		}
		words = append(words, arg)
	}
	return strings.Join(words, " ")
}
