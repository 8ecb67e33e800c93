package pagetest

import (
	"cmp"
	"fmt"
	"regexp"
	"strings"

	"github.com/alecthomas/kong"
)

// Reference generates the Markdown reference pages for all visible commands of a program. The
// result maps each page's file name to its content. pageOf returns the file name for a top-level
// command.
func Reference(program *kong.Node, pageOf func(*kong.Node) string) map[string]string {
	pages := map[string]string{}
	described := map[string]string{}
	for _, top := range program.Children {
		if top.Hidden {
			continue
		}
		page, commands, level := pageOf(top), []*kong.Node{top}, "##"
		if !top.Leaf() {
			pages[page] += fmt.Sprintf("\n## `%s`\n\n%s\n", top.FullPath(), escape(top.Help))
			pages[page] += flagList(top, page, described)
			commands, level = top.Leaves(true), "###"
		}
		for _, n := range commands {
			usage := n.FullPath()
			for _, p := range n.Positional {
				usage += " " + p.Summary()
			}
			pages[page] += fmt.Sprintf("\n%s `%s`\n\n%s\n", level, usage, escape(n.Help))
			pages[page] += flagList(n, page, described) + exampleBlock(n)
		}
	}
	return pages
}

// obvious matches help texts of arguments that add nothing to the usage line, such as "Name of the
// vault."
var obvious = regexp.MustCompile(`^(The|Name of the|ID of the) (new )?\w+( that is rotated)?\.$`)

// minShared is the threshold for not repeating flags in the reference. If a command shares at least
// this many flags with an earlier command, its entry links to that command instead.
const minShared = 5

// flagList returns the arguments and flags of a command as a Markdown list. The `described` map
// records the list items generated so far. It maps each item to a link to the first command that
// has the item.
func flagList(n *kong.Node, page string, described map[string]string) string {
	var list string
	for _, p := range n.Positional {
		if !obvious.MatchString(p.Help) {
			list += fmt.Sprintf("- `%s`: %s\n", p.Name, escape(p.Help))
		}
	}
	shared := map[string][]string{} // flag names by the link to their description
	for _, f := range n.Flags {
		if link := described[flagItem(f)]; link != "" {
			shared[link] = append(shared[link], "`--"+f.Name+"`")
		}
	}
	for _, f := range n.Flags {
		item := flagItem(f)
		link := described[item]
		switch names := shared[link]; {
		case f.Hidden:
		case len(names) < minShared:
			list += item
			described[item] = cmp.Or(link, fmt.Sprintf("[`%s`](%s)", n.FullPath(), page))
		case names[0] == "`--"+f.Name+"`":
			list += fmt.Sprintf("- %s: See %s.\n", strings.Join(names, ", "), link)
		}
	}
	if list == "" {
		return ""
	}
	return "\n" + list
}

// placeholders maps a flag's type to the default placeholder for its value. A flag's own
// placeholder takes precedence.
var placeholders = map[string]string{"path": "PATH", "time.Duration": "DURATION", "int": "N", "uint32": "N"}

func flagItem(f *kong.Flag) string {
	name, help := "--"+f.Name, escape(f.Help)
	if f.Short != 0 {
		name = "-" + string(f.Short) + ", " + name
	}
	if !f.IsBool() {
		name += "=" + cmp.Or(f.PlaceHolder, placeholders[f.Tag.Type], placeholders[f.Target.Type().String()],
			strings.ToUpper(f.Name))
	}
	if f.Required && len(f.Xor) == 0 {
		help = "Required. " + help
	}
	if f.Default != "" && f.Default != "0" && !strings.Contains(strings.ToLower(help), "default") {
		help += " Default: `" + f.Default + "`."
	}
	return fmt.Sprintf("- `%s`: %s\n", name, help)
}

// exampleBlock returns the examples of a command, which are the indented lines of its detailed help.
// It omits an example that consists of only the command's name.
func exampleBlock(n *kong.Node) string {
	var block string
	for line := range strings.SplitSeq(n.Detail, "\n") {
		if example, ok := strings.CutPrefix(line, "  "); ok && example != n.FullPath() {
			block += example + "\n"
		}
	}
	if block == "" {
		return ""
	}
	return "\n```text\n" + block + "```\n"
}

// literal matches the flags and the quoted commands in a help text.
var literal = regexp.MustCompile(`\B--[a-z][a-z-]*|"hizod? [^"]*"`)

// escape converts a help text to Markdown.
func escape(help string) string {
	help = strings.NewReplacer("*", `\*`, "<", "&lt;").Replace(help)
	return literal.ReplaceAllStringFunc(help, func(s string) string { return "`" + strings.Trim(s, `"`) + "`" })
}
