package frame

import (
	"embed"
	"html/template"
	"io/fs"
	"net/url"
	"reflect"
	"strings"
	"text/template/parse"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/hizo/hizo/api/display"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/requestid"
)

//go:embed *.html *.css assets
var files embed.FS

// functions are available in all templates.
var functions = template.FuncMap{
	"url": URL, "command": Command, "join": strings.Join, "errorMessage": ErrorMessage, "capitalize": Capitalize,
	"plural":    display.Plural,
	"requestID": requestid.New,
	"unix":      func(n any) time.Time { return time.Unix(reflect.ValueOf(n).Int(), 0).UTC() },
	"quoted":    func(text string) []string { return strings.Split(text, "`") },
	"odd":       func(n int) bool { return n%2 == 1 },
}

// Templates parses the *.html files in the root of fsys, and adds its *.css files to the style
// sheet. All templates and functions share one namespace. It panics if a template is invalid or its
// name is taken.
func (h *Handler) Templates(fsys fs.FS, funcs template.FuncMap) {
	before := map[string]*parse.Tree{}
	for _, t := range h.templates.Templates() {
		before[t.Name()] = t.Tree
	}
	template.Must(h.templates.Funcs(funcs).ParseFS(fsys, "*.html"))
	for name, tree := range before {
		if h.templates.Lookup(name).Tree != tree && !strings.HasSuffix(name, ".html") {
			panic("web: two templates are named " + name)
		}
	}
	names, _ := fs.Glob(fsys, "*.css") // cannot fail: the pattern is valid
	for _, name := range names {
		b, _ := fs.ReadFile(fsys, name) // cannot fail: the file is embedded
		h.styles = append(h.styles, b...)
	}
}

// Capitalize returns text with its first letter in upper case.
func Capitalize(text string) string {
	first, size := utf8.DecodeRuneInString(text)
	if size == 0 {
		return ""
	}
	return string(unicode.ToUpper(first)) + text[size:]
}

// render executes the named template. It is the only source of template.HTML in this package.
func (h *Handler) render(name string, data any) (template.HTML, error) {
	var b strings.Builder
	err := h.templates.ExecuteTemplate(&b, name, data)
	return template.HTML(b.String()), err
}

// URL returns a local URL. The path must be a constant. The remaining arguments are alternating
// names and values of query parameters. Parameters with empty values are omitted.
func URL(path string, pairs ...string) string {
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

// Command formats a command for users to paste into a POSIX shell. Arguments are quoted as needed,
// because they may come from untrusted stored text or from a link.
func Command(start string, args ...string) string {
	words := []string{start}
	for _, arg := range args {
		words = append(words, name.ShellWord(arg))
	}
	return strings.Join(words, " ")
}
