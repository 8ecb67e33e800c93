// Package dotenv reads and writes environment files.
//
//	# a comment
//	PLAIN=value               # spaces around the value are removed; " #" begins a comment
//	export ALSO=value
//	SINGLE='nothing is expanded; may span
//	several lines'
//	DOUBLE="${PLAIN} and ${OTHER:-default} are expanded, as without quotes; \n \" \\ \$ are escapes"
//
// The format has no standard. Where python-dotenv, Docker Compose and bash agree on a file's
// values, this package returns those values. Where they differ, it returns a warning, and normally
// the value on which two of them agree. A differential test checks both rules, also for the Python
// package's copy of this reader (api/python/src/hizo/_dotenv.py).
//
// Errors and warnings name lines and variables, but never quote a value.
package dotenv

import (
	"fmt"
	"runtime"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"
)

// Limits of an environment file.
const (
	MaxFile      = 1 << 20 // maximum file size, in bytes
	MaxVariables = 4096
	maxExpanded  = 4 << 20 // maximum size of all values after expansion, in bytes
	maxNesting   = 8       // maximum depth of ${A:-${B:-…}}
)

// Variable is one assignment in an environment file.
type Variable struct {
	// Name consists of ASCII letters, digits, '_', '-' and '.'. It does not have to satisfy
	// ValidName.
	Name, Value string
	Line        int
	// Literal is like Value, except that each nonempty expansion of another variable is replaced by
	// a NUL byte. So it contains only the text that the file's author wrote in this assignment.
	Literal string
	// Inherits reports whether the value depends on the environment, directly or through an earlier
	// line, even on a variable that is not set.
	Inherits bool
	// Err is set if the value requires a variable that is missing, as in ${NAME:?}.
	Err error
	// Start and End are the byte offsets of the value in the file, including its quotes.
	Start, End int
}

// File is a parsed environment file.
type File struct {
	// Variables lists all assignments in file order. If a name is assigned more than once, the last
	// assignment wins.
	Variables []Variable
	Warnings  []string
	Inherited []string // names that were expanded from the environment
}

// Error is a mistake in a file, with its line number.
type Error struct {
	Line   int
	Reason string
}

func (e *Error) Error() string { return fmt.Sprintf("line %d: %s", e.Line, e.Reason) }

// ValidName reports whether s is a valid variable name in all shells.
func ValidName(s string) bool { return s != "" && nameAtStart(s) == s }

// nameAtStart returns the longest prefix of s that is a ValidName, or "".
func nameAtStart(s string) string {
	for i, c := range []byte(s) {
		if !('A' <= c && c <= 'Z' || 'a' <= c && c <= 'z' || c == '_' || '0' <= c && c <= '9' && i > 0) {
			return s[:i]
		}
	}
	return s
}

// Environ converts NAME=VALUE entries to the environment that Parse takes.
func Environ(entries []string) map[string]string {
	env := map[string]string{}
	for _, entry := range entries {
		name, value, _ := strings.Cut(entry, "=")
		if env[name] = value; runtime.GOOS == "windows" {
			env[strings.ToUpper(name)] = value // files spell Path as ${PATH}
		}
	}
	return env
}

// Parse parses the text of an environment file. ${NAME} expands to the variable of an earlier line,
// or else to env[NAME].
//
// Parse calls resolve for each assignment. The result is the value that later lines expand, and an
// error ends the parsing. If resolve is nil, Parse uses the variable's Value and Err.
func Parse(text string, env map[string]string, resolve func(Variable) (string, error)) (File, error) {
	switch {
	case len(text) > MaxFile:
		return File{}, &Error{Line: 1, Reason: fmt.Sprintf("the file is larger than %d bytes", MaxFile)}
	case !utf8.ValidString(text):
		return File{}, &Error{Line: 1, Reason: "the file is not UTF-8"}
	case strings.ContainsRune(text, 0):
		return File{}, &Error{Line: 1, Reason: "the file has a NUL byte, which no variable can hold"}
	case resolve == nil:
		resolve = func(v Variable) (string, error) { return v.Value, v.Err }
	}
	p := &parser{
		line: 1, env: env, set: map[string]string{}, inherits: map[string]bool{}, places: map[warning][]place{},
	}
	if strings.HasPrefix(text, "\ufeff") || strings.Contains(text, "\r") {
		p.file.Warnings = []string{string(warnWindows)}
	}
	p.text = strings.ReplaceAll(strings.TrimPrefix(text, "\ufeff"), "\r\n", "\n")
	p.size = len(p.text)
	offsets := offsetMapper{text: text, at: len(text) - len(strings.TrimPrefix(text, "\ufeff"))}
	for p.text != "" {
		p.v = Variable{Line: p.line}
		if reason := p.statement(); reason != "" {
			return File{}, &Error{Line: p.v.Line, Reason: reason}
		}
		if p.v.Name == "" {
			continue
		}
		p.v.Start = offsets.original(p.v.Start)
		p.v.End = offsets.original(p.v.End)
		if _, twice := p.set[p.v.Name]; twice {
			p.warn(warnTwice)
		}
		value, err := resolve(p.v)
		if err != nil {
			return File{}, fmt.Errorf("line %d: %w", p.v.Line, err)
		}
		p.set[p.v.Name], p.inherits[p.v.Name] = value, p.v.Inherits
		if p.file.Variables = append(p.file.Variables, p.v); len(p.file.Variables) > MaxVariables {
			return File{}, &Error{Line: p.v.Line, Reason: fmt.Sprintf("more than %d variables", MaxVariables)}
		}
	}
	for _, w := range p.warned {
		p.file.Warnings = append(p.file.Warnings, describe(p.places[w])+": "+string(w))
	}
	return p.file, nil
}

// offsetMapper converts offsets in the parser's input, which has no byte order mark and no CRLF, to
// offsets in the original text.
type offsetMapper struct {
	text       string
	at, parsed int // the same position in text and in the parser's input
}

// original converts an offset, which must not be less than that of the previous call.
func (m *offsetMapper) original(offset int) int {
	for ; m.parsed < offset; m.parsed++ {
		if strings.HasPrefix(m.text[m.at:], "\r\n") {
			m.at++
		}
		m.at++
	}
	return m.at
}

// A warning is a message about a line that other programs parse differently. It says how they
// differ, what Hizo does, or how to rewrite the line.
type warning string

const (
	warnWindows warning = "the file has carriage returns or a byte order mark, which bash reads as text: " +
		"save it with Unix line endings"
	warnTwice    warning = "the name is set a second time, and the last value counts"
	warnNoValue  warning = "the line has no '=' and is skipped"
	warnName     warning = "bash cannot set a variable of this name"
	warnSpace    warning = "bash or Docker Compose reads the white space here differently: write NAME='VALUE'"
	warnUnquoted warning = "the value is read as written, but bash interprets some of its characters: put it in quotes"
	warnEscape   warning = "python-dotenv, Docker Compose and bash differ on a backslash, quote or backtick here: " +
		"check the value"
	warnDollar warning = "a '$' is kept as text, but python-dotenv, Docker Compose or bash expands it: " +
		"write ${NAME} for a variable, or use single quotes for text"
	warnSingle warning = "${…} in single quotes is kept as text, but python-dotenv expands it"
	warnForm   warning = "a variable is expanded, but python-dotenv, Docker Compose and bash differ on this form: " +
		"write ${NAME}, or use single quotes for text"
	warnBash   warning = "the value uses a variable that bash sets itself, so bash reads it differently"
	warnUnset  warning = "the value uses a variable that is not set, which expands to nothing"
	warnShadow warning = "the value uses a variable from an earlier line, " +
		"but python-dotenv and Docker Compose would use the different one in the environment"
)

type parser struct {
	text     string // remaining input
	size     int    // length of the whole input
	line     int
	env, set map[string]string // variables of the environment, and of the lines so far
	inherits map[string]bool   // Variable.Inherits of the lines so far
	file     File
	warned   []warning
	places   map[warning][]place

	v              Variable // the assignment that is being read
	value, literal []byte   // v.Value and v.Literal so far
	missing        string   // a variable that v requires, and that is not set
	expanded       int      // size of all values so far, in bytes
}

// place is a line that a warning is about, and the line's variable, if any.
type place struct {
	line int
	name string
}

const maxPlaces = 5 // that one warning lists

// warn records a warning for the current line. It formats nothing, because a line can have a long
// name and cause a call for each of its bytes.
func (p *parser) warn(w warning) {
	here, places := place{p.v.Line, p.v.Name}, p.places[w]
	if len(places) == 0 {
		p.warned = append(p.warned, w)
	}
	if len(places) <= maxPlaces && !slices.Contains(places, here) {
		p.places[w] = append(places, here)
	}
}

func describe(places []place) string {
	var list []string
	for i, at := range places {
		switch {
		case i == maxPlaces:
			list = append(list, "and more")
		case at.name == "":
			list = append(list, fmt.Sprint("line ", at.line))
		default:
			list = append(list, fmt.Sprintf("line %d (%s)", at.line, at.name))
		}
	}
	return strings.Join(list, ", ")
}

// offset returns the number of bytes that were consumed.
func (p *parser) offset() int { return p.size - len(p.text) }

// take removes and returns the next n bytes.
func (p *parser) take(n int) string {
	s := p.text[:n]
	p.line += strings.Count(s, "\n")
	p.text = p.text[n:]
	return s
}

// takeWhile removes and returns the characters at the start of the line for which f is true.
func (p *parser) takeWhile(f func(rune) bool) string {
	return p.take(len(p.text) - len(strings.TrimLeftFunc(p.text, func(r rune) bool { return r != '\n' && f(r) })))
}

// restOfLine consumes the rest of the line, including the newline. It returns the text without the
// newline.
func (p *parser) restOfLine() string {
	rest := p.takeWhile(func(rune) bool { return true })
	p.take(min(1, len(p.text)))
	return rest
}

// space consumes and returns white space within the current line. It warns about any character
// other than a space or a tab, because bash does not treat those as white space.
func (p *parser) space() string {
	s := p.takeWhile(unicode.IsSpace)
	if strings.Trim(s, " \t") != "" {
		p.warn(warnSpace)
	}
	return s
}

// endsLine reports whether s has only white space and a comment before the end of its first line.
func endsLine(s string) bool {
	s = strings.TrimLeftFunc(s, func(r rune) bool { return r != '\n' && unicode.IsSpace(r) })
	return s == "" || s[0] == '\n' || s[0] == '#'
}

// statement parses one line, or several lines if a quoted value spans them. If the line is an
// assignment, statement stores it in p.v. It returns an error message if the line is invalid, and
// "" otherwise.
func (p *parser) statement() string {
	if p.space(); endsLine(p.text) {
		p.restOfLine()
		return ""
	}
	rest, exported := strings.CutPrefix(p.text, "export")
	if exported = exported && (strings.HasPrefix(rest, " ") || strings.HasPrefix(rest, "\t")); exported {
		p.take(len("export"))
		p.space()
	}
	name := p.takeWhile(func(r rune) bool {
		return unicode.IsLetter(r) || unicode.IsNumber(r) || strings.ContainsRune("_-.[]", r)
	})
	before := p.space()
	switch {
	case endsLine(p.text):
		p.warn(warnNoValue) // without the name, which may be the rest of a wrapped value
		p.restOfLine()
		return ""
	case p.text[0] != '=':
		return "this is not NAME=VALUE"
	case name == "" || strings.ContainsFunc(name, func(r rune) bool { return r > 'z' || r == '[' || r == ']' }):
		return "the name before '=' is not made of ASCII letters, digits, '_', '-' and '.'"
	}
	if p.v.Name = name; !ValidName(name) || setByBash(name) {
		p.warn(warnName)
	}
	p.take(1)
	after := p.space()
	if before != "" || after != "" && p.text != "" && p.text[0] != '\n' {
		p.warn(warnSpace)
	}
	p.value, p.literal, p.missing = nil, nil, ""
	p.v.Start, p.v.End = p.offset(), p.offset()
	var reason string
	switch {
	case after != "" && endsLine(p.text):
		p.restOfLine()
	case strings.HasPrefix(p.text, "'"), strings.HasPrefix(p.text, `"`):
		reason = p.quoted()
	default:
		reason = p.unquoted(exported)
	}
	p.v.Value, p.v.Literal = string(p.value), string(p.literal)
	if p.missing != "" {
		p.v.Err = fmt.Errorf("%s requires the variable %s: set it", name, p.missing)
	}
	return reason
}

// setByBash reports whether bash controls the variable's value itself, regardless of what a file
// assigns to it.
func setByBash(name string) bool {
	switch name {
	case "_", "UID", "EUID", "PPID", "GROUPS", "RANDOM", "SRANDOM", "SECONDS", "LINENO", "SHELLOPTS", "BASHOPTS",
		"BASHPID", "EPOCHSECONDS", "EPOCHREALTIME", "HISTCMD", "DIRSTACK", "PIPESTATUS":
		return true
	}
	return false
}

// defaultInBash reports whether bash gives the variable a default value when it is otherwise unset
// ("Shell Variables" in the bash manual).
func defaultInBash(name string) bool {
	switch name {
	case "BASH", "COMP_WORDBREAKS", "HOSTNAME", "HOSTTYPE", "IFS", "MACHTYPE", "OPTERR", "OPTIND", "OSTYPE", "PATH",
		"PS4", "PWD", "SHELL", "SHLVL", "TERM":
		return true
	}
	return strings.HasPrefix(name, "BASH_")
}

// unquoted reads a value up to a comment or the end of the line. A '#' starts a comment only after
// white space.
func (p *parser) unquoted(exported bool) string {
	line := p.restOfLine()
	for i, r := range line {
		if unicode.IsSpace(r) && strings.HasPrefix(line[i+utf8.RuneLen(r):], "#") {
			if line = line[:i]; r != ' ' {
				p.warn(warnSpace)
			}
			break
		}
	}
	if line = strings.TrimRight(line, " \t"); line != strings.TrimRightFunc(line, unicode.IsSpace) {
		p.warn(warnSpace)
	}
	line = strings.TrimRightFunc(line, unicode.IsSpace)
	p.v.End = p.v.Start + len(line)
	if strings.ContainsFunc(line, func(r rune) bool { return unicode.IsSpace(r) || unicode.IsControl(r) }) ||
		strings.ContainsAny(line, "\\'\"`;&|<>()") || strings.Contains(":"+line, ":~") ||
		exported && strings.Contains(line, "{") && (strings.Contains(line, ",") || strings.Contains(line, "..")) {
		p.warn(warnUnquoted)
	}
	return p.expand(line, false, 0)
}

// quoted reads a value in single or double quotes, and the rest of the line on which it ends. As in
// python-dotenv and Docker Compose, a quote that follows a backslash does not end the value. That
// holds for single quotes too.
func (p *parser) quoted() (reason string) {
	quote, end := p.text[0], 1
	for ; end < len(p.text) && p.text[end] != quote; end++ {
		if p.text[end] == '\\' {
			end++
		}
	}
	switch {
	case end < len(p.text) && endsLine(p.text[end+1:]):
		body := p.take(end + 1)[1:end]
		if quote == '"' {
			reason = p.expand(body, true, 0)
			break
		}
		if strings.Contains(body, `\\`) || strings.Contains(body, `\'`) {
			p.warn(warnEscape)
		}
		if strings.Contains(body, "${") {
			p.warn(warnSingle)
		}
		p.add(strings.ReplaceAll(body, `\'`, "'"))
	case p.shellQuoted():
		p.warn(warnEscape)
	case end < len(p.text):
		return "there is text after the closing quote"
	default:
		return "a quote is not closed"
	}
	p.v.End = p.offset()
	if p.space() == "" && strings.HasPrefix(p.text, "#") {
		p.warn(warnSpace)
	}
	p.restOfLine()
	return reason
}

// shellQuoted reads a single-quoted value that only a shell can parse. Programs generate such
// values when they quote text for a shell. The value either ends with a backslash, or consists of
// several single-quoted parts that are joined by \', \\ or "'".
func (p *parser) shellQuoted() bool {
	for s := p.text; ; {
		switch {
		case endsLine(s):
			p.take(len(p.text) - len(s))
			return true
		case strings.HasPrefix(s, `\'`), strings.HasPrefix(s, `\\`):
			p.add(s[1:2])
			s = s[2:]
		case strings.HasPrefix(s, `"'"`):
			p.add("'")
			s = s[3:]
		default:
			text, rest, closed := strings.Cut(s[1:], "'")
			if s[0] != '\'' || !closed {
				return false
			}
			p.add(text)
			s = rest
		}
	}
}
