// Package docs_test checks the documentation: its size, its links, its navigation and its wording.
package docs_test

import (
	"go/scanner"
	"go/token"
	"io/fs"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"
)

var root = os.DirFS("../..")

// read returns the text of all source files whose path matches the pattern, by path.
func read(t *testing.T, pattern string) map[string]string {
	t.Helper()
	files, match := map[string]string{}, regexp.MustCompile(pattern)
	err := fs.WalkDir(root, ".", func(name string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case d.IsDir() && name != "." && (d.Name()[0] == '.' ||
			slices.Contains([]string{"bin", "build", "hizo-dev", "node_modules", "testdata"}, d.Name())):
			return fs.SkipDir
		case !d.IsDir() && match.MatchString(name):
			text, err := fs.ReadFile(root, name)
			files[name] = string(text)
			return err
		}
		return nil
	})
	if err != nil || len(files) == 0 {
		t.Fatalf("no files match %s: %v", pattern, err)
	}
	return files
}

var (
	fence    = regexp.MustCompile("(?ms)^ *```.*?^ *```")
	comment  = regexp.MustCompile(`(?s)<!--.*?-->`)
	codeSpan = regexp.MustCompile("`[^`\n]*`")
	link     = regexp.MustCompile(`\]\(([^)\s]+)\)`)
	heading  = regexp.MustCompile(`(?m)^#+ (.*)$`)
)

// prose returns a page without its code blocks and comments.
func prose(page string) string { return comment.ReplaceAllString(fence.ReplaceAllString(page, ""), "") }

func TestWordBudgets(t *testing.T) {
	total := 0
	for name, page := range read(t, `\.md$`) {
		words := len(strings.Fields(page))
		total += words
		for prefix, most := range map[string]int{"docs/guides/": 1200, "docs/concepts/threat-model.md": 4000} {
			if strings.HasPrefix(name, prefix) && words > most {
				t.Errorf("%s has %d words, want at most %d", name, words, most)
			}
		}
	}
	if total > 100_000 {
		t.Errorf("all Markdown has %d words, want at most 100,000", total)
	}
}

func TestEveryPageIsInTheNavigationAndTheIndex(t *testing.T) {
	config, pages := read(t, `^zensical\.toml$`)["zensical.toml"], read(t, `^docs/.*\.md$`)
	for name := range pages {
		name = strings.TrimPrefix(name, "docs/")
		if !strings.Contains(config, `"`+name+`"`) {
			t.Errorf("%s is not in zensical.toml", name)
		}
		if name != "index.md" && !strings.Contains(pages["docs/index.md"], "]("+name+")") {
			t.Errorf("%s is not in docs/index.md", name)
		}
	}
}

var notInAnchor = regexp.MustCompile(`[^\pL\pN _-]`)

// hasAnchor reports whether a page has a heading with the given anchor. It derives anchors from
// headings in the same way as code hosting sites do.
func hasAnchor(page, anchor string) bool {
	return slices.ContainsFunc(heading.FindAllStringSubmatch(prose(page), -1), func(h []string) bool {
		return strings.ReplaceAll(notInAnchor.ReplaceAllString(strings.ToLower(h[1]), ""), " ", "-") == anchor
	})
}

func TestLinks(t *testing.T) {
	pages := read(t, `\.md$`)
	for name, page := range pages {
		for _, m := range link.FindAllStringSubmatch(codeSpan.ReplaceAllString(prose(page), "x"), -1) {
			if strings.Contains(m[1], ":") { // another site
				continue
			}
			file, anchor, _ := strings.Cut(m[1], "#")
			target := name
			if file != "" {
				target = path.Join(path.Dir(name), file)
			}
			if _, err := fs.Stat(root, target); err != nil || anchor != "" && !hasAnchor(pages[target], anchor) {
				t.Errorf("%s: broken link %s", name, m[1])
			}
		}
	}
}

// Every documentation page that is mentioned in a message, a comment or a script must exist.
func TestNamedPagesExist(t *testing.T) {
	named := regexp.MustCompile(`\bdocs/[a-z/-]+\.md\b`)
	for name, text := range read(t, `\.(go|py|sh|mk|md|proto|html|yaml|service|conf)$|^Makefile$`) {
		for _, page := range named.FindAllString(link.ReplaceAllString(text, ""), -1) {
			if _, err := fs.Stat(root, page); err != nil {
				t.Errorf("%s names %s, which does not exist", name, page)
			}
		}
	}
}

func TestSearchTermsAreProminent(t *testing.T) {
	var prominent strings.Builder // headings and first paragraphs
	for _, page := range read(t, `^docs/.*\.md$`) {
		page = prose(page)
		prominent.WriteString(strings.Join(heading.FindAllString(page, -1), "\n") + "\n")
		if paragraphs := regexp.MustCompile(`\n\s*\n`).Split(page, 3); len(paragraphs) > 1 {
			prominent.WriteString(paragraphs[1] + "\n")
		}
	}
	for _, term := range []string{
		"DoS", "dynamic secrets", "RBAC", "access control", "auto-unseal", "break-glass", "MFA", "HA",
		"high availability", "disaster recovery", "tamper-evident", "key rotation", "grace period", "CPU", "throughput",
		"quick start", "troubleshooting", "rate limit", "quorum", "Shamir", "SIEM",
	} {
		if !regexp.MustCompile(`(?i)\b` + term + `s?\b`).MatchString(prominent.String()) {
			t.Errorf("%q is in no heading or first paragraph", term)
		}
	}
}

// standardTerms maps nonstandard words, which the documentation must avoid, to the standard terms
// that readers would search for. The keys are regular expressions.
var standardTerms = map[string]string{
	`strangers?`: "unauthenticated client", `crowds?`: "flood", `doors?`: "login page", `makers?`: "vendor, creator",
	`on record`: "audited", `for good`: "permanently", `may not`: "is not allowed to", `the lead`: "leadership",
	`landscapes?`: "topology", `web page`: "web UI", `sealed values?`: "encrypted variable", `end date`: "expiry",
	`somebody|whoever`: "a user, anyone who", `refus(e|es|ed|ing|al|als)`: "deny, reject", `processors?`: "CPU",
	`answer(s|ed)?`: "response, respond", `rights`: "permissions", `dealt?|deals|dealer`: "reshare",
	`(older|earlier) releases?`: "nothing: docs describe the present",
}

// foreignPhrases matches text that is exempt from standardTerms, because it comes from other
// systems: "connection refused", and the targets of Markdown links.
var foreignPhrases = regexp.MustCompile(`(?i)connection refused|\]\([^)]*\)`)

// userTexts returns all user-facing text, keyed by file. This covers the documentation pages and
// the web UI. It also covers the multi-word string literals in hizo, hizod and the Python package.
func userTexts(t *testing.T) map[string]string {
	// Each kind of file has its own call of read, which fails if the files have moved.
	texts := read(t, `\.md$`)
	delete(texts, "deploy/demo/data/LICENSE.md")
	markup, phrase := regexp.MustCompile(`(?s)\{\{.*?\}\}|<[^>]*>`), regexp.MustCompile(`"[^"\n]* [^"\n]*"`)
	for name, text := range texts {
		texts[name] = markup.ReplaceAllString(codeSpan.ReplaceAllString(prose(text), ""), " ")
	}
	for name, source := range read(t, `^(api|cluster)/.*\.html$`) {
		// The quoted phrases are labels in attributes, and the arguments of templates.
		texts[name] = markup.ReplaceAllString(source, " ") + strings.Join(phrase.FindAllString(source, -1), "\n")
	}
	for _, pattern := range []string{`^api/python/src/.*\.py$`, `^api/web/.*\.js$`} {
		for name, source := range read(t, pattern) {
			texts[name] = strings.Join(phrase.FindAllString(source, -1), "\n")
		}
	}
	testCode := regexp.MustCompile(`_test\.go$|\.pb\.go$|test/[^/]*$`)
	for name, source := range read(t, `^(api|cluster|cmd|crypto|fsm|transport)/.*\.go$`) {
		if testCode.MatchString(name) {
			continue
		}
		var s scanner.Scanner
		s.Init(token.NewFileSet().AddFile(name, -1, len(source)), []byte(source), nil, 0)
		for _, kind, text := s.Scan(); kind != token.EOF; _, kind, text = s.Scan() {
			if kind == token.STRING && strings.Contains(text, " ") {
				texts[name] += text + "\n"
			}
		}
	}
	return texts
}

func TestStandardTerms(t *testing.T) {
	texts := userTexts(t)
	for word, instead := range standardTerms {
		pattern := regexp.MustCompile(`(?i)\b(` + word + `)\b`)
		for name, text := range texts {
			for _, found := range pattern.FindAllString(foreignPhrases.ReplaceAllString(text, ""), -1) {
				t.Errorf("%s: instead of %q, write: %s", name, found, instead)
			}
		}
	}
}

func TestTroubleshootingQuotesRealMessages(t *testing.T) {
	var messages strings.Builder
	for name, text := range userTexts(t) {
		if strings.HasSuffix(name, ".go") {
			messages.WriteString(text)
		}
	}
	const name = "docs/operate/troubleshooting.md"
	for _, h := range regexp.MustCompile(`(?m)^### (.*)$`).FindAllStringSubmatch(read(t, name)[name], -1) {
		// Exempt one message that is not in this repository, because it comes from Go's standard
		// library.
		if !strings.Contains(messages.String(), h[1]) && h[1] != "certificate signed by unknown authority" {
			t.Errorf("no message contains %q", h[1])
		}
	}
}

func TestNoDevelopmentNotesInUserPages(t *testing.T) {
	note := regexp.MustCompile(`\bTest[A-Z][a-z]+[A-Z]\w+|\b[0-9a-f]{7}\b`) // a test's name or a commit
	for name, page := range read(t, `^(README|CHANGELOG|docs/(start|guides|operate|concepts|reference)/.*)\.md$`) {
		for _, found := range note.FindAllString(link.ReplaceAllString(prose(page), ""), -1) {
			if strings.Trim(found, "0123456789") != "" && found != "ed25519" {
				t.Errorf("%s mentions %s", name, found)
			}
		}
	}
}

// Hizo cannot change these behaviors of other software, so a line of the documentation must say
// what to do. All of them were observed with the named version.
func TestWorkaroundsAreDocumented(t *testing.T) {
	pages := read(t, `^docs/.*\.md$`)
	for _, c := range []struct{ page, line string }{
		// Optuna 5.1.0 does not reconnect to PostgreSQL by default.
		{"guides/credential-proxy.md", `pool_pre_ping=True.*Optuna`},
		// MLflow 3.18.2 and wandb 0.32.0 print links that contain the proxy's port and pass.
		{"reference/proxy-protocols.md", `MLflow and wandb.*expire`},
		// llama.cpp b9222 streams text, of which the proxy delays the last word.
		{"reference/proxy-protocols.md", `stream.*delayed.*at most`},
		// Spring Vault 4.1.2 sends no X-Vault-Request header, and asks for missing secrets.
		{"guides/agent.md", `denied_as_missing.*\n.*require_request_header.*\n.*Spring Cloud Vault \| Both`},
		// vault-java-driver 6.2.1 uses TLS 1.2 if it gets a CA file (SslConfig).
		{"reference/vault-api.md", `vault-java-driver.*javax.net.ssl.trustStore`},
		// Keycloak 26.7.3 adds the audience "account" to a service account's tokens.
		{"concepts/workload-identity.md", `Keycloak.*account.*Full scope allowed`},
	} {
		if !regexp.MustCompile(c.line).MatchString(pages["docs/"+c.page]) {
			t.Errorf("no line of %s matches %s", c.page, c.line)
		}
	}
}
