package main

import (
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"github.com/alecthomas/kong"
)

// The command reference in the manual must match the program's grammar.
func TestManual(t *testing.T) {
	const path, marker = "../../docs/reference/cli.md", "-run TestManual -update -->\n"
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	head, reference, ok := strings.Cut(string(b), marker)
	if !ok {
		t.Fatalf("%s lost its marker %q", path, marker)
	}
	parser, err := newParser(&grammar{})
	if err != nil {
		t.Fatal(err)
	}
	var want strings.Builder
	want.WriteString("\n## Every command\n")
	describeNode(&want, parser.Model.Node)
	if reference == want.String() {
		return
	}
	if !*update {
		t.Fatalf("%s is not what the program says: run this test with -update", path)
	}
	if err := os.WriteFile(path, []byte(head+marker+want.String()), 0o644); err != nil {
		t.Fatal(err)
	}
}

func describeNode(b *strings.Builder, n *kong.Node) {
	if n.Leaf() && !n.Hidden {
		fmt.Fprintf(b, "\n### `%s`\n\n%s\n", strings.TrimSpace(n.FullPath()+" "+positionals(n)), n.Help)
		var rows []string
		for _, p := range n.Positional {
			rows = append(rows, fmt.Sprintf("| `%s` | %s |", p.Name, cell(p.Help)))
		}
		for _, f := range n.Flags {
			rows = append(rows, fmt.Sprintf("| `%s` | %s |", flagText(f), cell(f.Help)))
		}
		if len(rows) > 0 {
			fmt.Fprintf(b, "\n| | |\n|---|---|\n%s\n", strings.Join(rows, "\n"))
		}
		if lines := examplesOf(n); lines != nil {
			fmt.Fprintf(b, "\n```\n%s\n```\n", strings.Join(lines, "\n"))
		}
	}
	for _, c := range n.Children {
		describeNode(b, c)
	}
}

func positionals(n *kong.Node) string {
	var words []string
	for _, p := range n.Positional {
		words = append(words, p.Summary())
	}
	return strings.Join(words, " ")
}

func flagText(f *kong.Flag) string {
	text := "--" + f.Name
	if f.Short != 0 {
		text = "-" + string(f.Short) + ", " + text
	}
	if !f.IsBool() {
		text += "=" + f.FormatPlaceHolder()
	}
	return text
}

func cell(s string) string { return strings.ReplaceAll(s, "|", `\|`) }

// Every help example must parse and must belong to an existing command.
func TestExamples(t *testing.T) {
	for _, e := range examples {
		for _, line := range e.lines {
			command, _, _ := strings.Cut(line, "  #")
			command, _, _ = strings.Cut(command, " >")
			command = strings.ReplaceAll(command, "$SEQUENCE", "1") // the argument must parse as a number
			ctx, err := parse(&grammar{}, shellWords(command)[1:])
			if err != nil {
				t.Errorf("%s: %v", line, err)
				continue
			}
			if got := ctx.Selected().Path(); got != e.command {
				t.Errorf("%s: is an example of %q, not of %q", line, got, e.command)
			}
		}
	}
}

func TestEveryCommandHasAnExample(t *testing.T) {
	parser, err := newParser(&grammar{})
	if err != nil {
		t.Fatal(err)
	}
	for _, n := range parser.Model.Leaves(true) {
		runBySlurm := n.Path() == "integration slurm prolog" || n.Path() == "integration slurm epilog"
		if !runBySlurm && examplesOf(n) == nil {
			t.Errorf("hizo %s has no example in examples.go", n.Path())
		}
	}
}

func TestHelpFitsOneScreen(t *testing.T) {
	out, err := exec.Command("hizo", "--help").Output()
	help := string(out)
	if lines := strings.Count(help, "\n"); err != nil || lines > 45 {
		t.Errorf("%d lines, %v:\n%s", lines, err, help)
	}
	if !regexp.MustCompile(`(?s)Everyday commands:\n  run .*\n  version .*Global flags:.*--json`).MatchString(help) {
		t.Errorf("want the commands, and then the global flags:\n%s", help)
	}
}

var shellWord = regexp.MustCompile(`(?:\$\([^)]*\)|'[^']*'|[^' ])+`)

func shellWords(line string) []string {
	words := shellWord.FindAllString(line, -1)
	for i := range words {
		words[i] = strings.ReplaceAll(words[i], "'", "")
	}
	return words
}
