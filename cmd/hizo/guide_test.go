package main

import (
	"flag"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/hizo/hizo/cmd/internal/pagetest"
	"github.com/hizo/hizo/crypto/testenv"
)

// docs/internals/testing.md describes the tests in this file. These marks in a page control them:
//
//	a `console` block                          Output is compared too; -update rewrites it.
//	`job` after the language                   The block runs without the engineer's login.
//	`fails` after the language                 The block must fail.
//	<!-- file: NAME -->                        The next block is written to this file.
//	<!-- run: COMMAND -->                      A hidden step, which can use testdata/examples.sh.
//	<!-- skip: REASON -->                      The next block is not run. Use this sparingly.
//	<!-- needs: three nodes -->                The page gets a three-node cluster.
//	<!-- needs: postgresql -->                 The page gets a server, with psql as its superuser.
//	<!-- needs: make e2e SUITE=guides -->      Only that suite runs the page.
//	<!-- tested by: make e2e SUITE=NAME -->    Another harness runs the whole page.

const repository = "../.."

var allGuides = flag.Bool("all-guides", false, "also run the guides that need Jupyter or podman")

func TestGuides(t *testing.T) {
	pages, err := filepath.Glob(repository + "/docs/*/*.md")
	if err != nil || len(pages) == 0 {
		t.Fatalf("no pages: %v", err)
	}
	for _, path := range append(pages, repository+"/README.md") {
		page, text := strings.TrimSuffix(filepath.Base(path), ".md"), textOf(t, path)
		if !shellBlock.MatchString(text) || strings.Contains(text, "<!-- tested by: ") {
			continue
		}
		t.Run(page, func(t *testing.T) {
			t.Parallel()
			if page != "README" && !*update {
				testenv.Integration(t, manyProcesses)
			}
			if strings.Contains(text, "<!-- needs: make e2e SUITE=guides -->") && !*allGuides {
				t.Skip("needs jupyter or podman: run make e2e SUITE=guides")
			}
			r := newReader(t, strings.Contains(text, "<!-- needs: three nodes -->"), nil)
			if strings.Contains(text, "<!-- needs: postgresql -->") {
				r.givePostgres()
			}
			switch got := r.follow(text); {
			case got == text || t.Failed():
			case *update:
				r.must(os.WriteFile(path, []byte(got), 0o644))
			default:
				t.Errorf("%s shows another transcript than the program's: run this test with -update\n%s", path, got)
			}
		})
	}
}

func TestPagesShowExistingCommands(t *testing.T) {
	parser, err := newParser(&grammar{})
	if err != nil {
		t.Fatal(err)
	}
	pagetest.CheckAll(t, repository, parser.Model.Node)
	for _, wrong := range []string{
		"Run `hizo secret fetch ml/db`.", "```\n$ x | hizo --addrs a secret put ml/db \\\n  --cass 1\n```",
		"```yaml\n  - run: hizo run --githb -- ls\n```", "```\nls $(hizo whoami -z)\n```",
	} {
		if _, mistakes := pagetest.Check(wrong, parser.Model.Node); len(mistakes) != 1 {
			t.Errorf("%s: found %q", wrong, mistakes)
		}
	}
}

func textOf(t *testing.T, path string) string {
	t.Helper()
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}

var (
	codeSpan   = regexp.MustCompile("`([^`]+)`")
	directive  = regexp.MustCompile(`^<!-- (run|file|skip): (.*) -->$`)
	shellBlock = regexp.MustCompile("(?m)^ *```(sh|bash|console)\\b|\\| command \\|$")
)

// follow runs the commands of a documentation page. It returns the page's text, with the output in
// its console blocks replaced by the actual output.
func (r *reader) follow(text string) string {
	var out []string
	file, tasks, skip := "", false, false
	for lines := strings.Split(text, "\n"); len(lines) > 0; lines = lines[1:] {
		out = append(out, lines[0])
		line := strings.TrimSpace(lines[0])
		tasks = strings.HasSuffix(line, "| command |") || tasks && strings.HasPrefix(line, "|")
		switch d := directive.FindStringSubmatch(line); {
		case d != nil && d[1] == "run":
			r.prepare(d[2])
		case d != nil && d[1] == "skip":
			skip = true
		case d != nil:
			file = d[2]
		case tasks:
			for _, code := range codeSpan.FindAllStringSubmatch(line, -1) {
				if strings.HasPrefix(code[1], "hizo ") || strings.Contains(code[1], "| hizo ") {
					r.example("", strings.ReplaceAll(code[1], `\|`, "|"), "")
				}
			}
		case strings.HasPrefix(line, "```"):
			end := 1 + slices.IndexFunc(lines[1:], func(l string) bool { return strings.TrimSpace(l) == "```" })
			block := lines[1:end]
			if file != "" {
				r.must(os.WriteFile(filepath.Join(r.dir, file), []byte(strings.Join(block, "\n")+"\n"), 0o644))
			} else if !skip {
				block = r.block(line[3:], block)
			}
			out, lines, file, skip = append(append(out, block...), lines[end]), lines[end:], "", false
		}
	}
	return strings.Join(out, "\n")
}

// block runs a Markdown code block if it contains shell commands. The kind argument is the text
// after the opening fence.
func (r *reader) block(kind string, lines []string) []string {
	language, _, _ := strings.Cut(kind, " ")
	if !slices.Contains([]string{"sh", "bash", "console"}, language) {
		return lines
	}
	if !strings.HasPrefix(lines[0], "$ ") {
		r.example(kind, strings.Join(lines, "\n"), "")
		return lines
	}
	var transcript []string
	for i := 0; i < len(lines); i++ {
		command, ok := strings.CutPrefix(lines[i], "$ ")
		if !ok {
			continue
		}
		for strings.HasSuffix(command, "\\") {
			i++
			command += "\n" + lines[i]
		}
		rejection := ""
		if language != "console" && i+1 < len(lines) && strings.HasPrefix(lines[i+1], "hizo: ") {
			rejection, _, _ = strings.Cut(lines[i+1][len("hizo: "):], ":")
		}
		printed := r.example(kind, command, rejection)
		for _, n := range varying {
			printed = n.pattern.ReplaceAllString(printed, n.shown)
		}
		transcript = append(transcript, "$ "+command)
		for l := range strings.Lines(printed) {
			transcript = append(transcript, strings.TrimRight(l, " \n"))
		}
	}
	if language != "console" {
		return lines
	}
	return transcript
}

// varying lists the output that differs between runs, such as times and IDs, with fixed
// replacements. Each replacement is as long as the text it replaces, so that columns stay aligned.
var varying = []struct {
	pattern *regexp.Regexp
	shown   string
}{
	{regexp.MustCompile(`\d{4}-\d\d-\d\d \d\d:\d\d:\d\d(\.\d{3})?Z`), "2026-11-23 17:00:00${1}Z"},
	{regexp.MustCompile(`(:00)\.\d{3}Z`), "$1.000Z"},
	{regexp.MustCompile(`\d{4}-\d\d-\d\dT\d\d:\d\d:\d\dZ`), "2026-11-23T17:00:00Z"},
	{regexp.MustCompile(`hizo:[0-9a-f]{32}`), "hizo:6f1c9e0d3b5a4c7f8e2d1a0b9c8d7e6f"},
	{regexp.MustCompile(`\b[0-9a-f]{32}\b`), "6f1c9e0d3b5a4c7f8e2d1a0b9c8d7e6f"},
	{
		regexp.MustCompile(`[0-9a-f]{8}-[0-9a-f]{4}-7[0-9a-f]{3}-[0-9a-f]{4}-[0-9a-f]{12}`),
		"019ab0f4-6c1e-7d3a-9b52-1f0e2d3c4b5a",
	},
	{regexp.MustCompile(`"token": "[^"]+"|token: \S+`), `token: 4f1d…`},
	{regexp.MustCompile(`client_address: \S+`), "client_address: 192.0.2.10"},
	{regexp.MustCompile(`leaf_hash: \S+`), "leaf_hash: …"},
	{regexp.MustCompile(`time_unix_ms: \S+`), "time_unix_ms: …"},
	{regexp.MustCompile(`sequence: \S+`), "sequence: …"},
	{regexp.MustCompile(`next_before: \S+`), "next_before: …"},
}
