package main

import (
	"context"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/alecthomas/kong"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

type completionCmd struct {
	Shell string `arg:"" enum:"bash,zsh,fish,powershell" help:"Shell to generate the script for: bash, zsh, fish or powershell."`
}

// completionScripts holds the completion script of each shell. The scripts call hizo for
// candidates, so they always offer the current commands, vaults and paths.
var completionScripts = map[string]string{
	"bash": `# hizo completion for bash:  source <(hizo completion bash)
_hizo() {
	local IFS=$'\n'
	COMPREPLY=($(hizo __complete -- "${COMP_WORDS[@]:1:COMP_CWORD}" 2>/dev/null))
	[[ ${#COMPREPLY[@]} -eq 1 && ${COMPREPLY[0]} == */ ]] && compopt -o nospace
}
complete -o default -F _hizo hizo
`,
	"zsh": `#compdef hizo
# hizo completion for zsh:  source <(hizo completion zsh)
_hizo() {
	local -a found
	found=("${(@f)$(hizo __complete -- "${(@)words[2,CURRENT]}" 2>/dev/null)}")
	if [[ -n ${found[1]} ]]; then compadd -S '' -- $found; else _files; fi
}
if [[ $funcstack[1] == _hizo ]]; then _hizo; else compdef _hizo hizo; fi # loaded from fpath, or sourced
`,
	"fish": `# hizo completion for fish:  hizo completion fish | source
complete -c hizo -a '(hizo __complete -- (commandline -opc)[2..] (commandline -ct) 2>/dev/null)'
`,
	"powershell": `# hizo completion for PowerShell:  hizo completion powershell | Out-String | Invoke-Expression
Register-ArgumentCompleter -Native -CommandName hizo, hizo.exe -ScriptBlock {
	param($word, $command, $cursor)
	$words = @($command.CommandElements | Select-Object -Skip 1 | Where-Object { $_.Extent.EndOffset -lt $cursor } | ForEach-Object { $_.Extent.Text })
	if (-not $word) { $word = ' ' } # before version 7.3, PowerShell drops an empty argument
	hizo __complete '--' @words $word 2>$null
}
`,
}

func (c *completionCmd) Run(s *cli.Session) error {
	return s.ShowDocument("script", completionScripts[c.Shell])
}

type completeCmd struct {
	Words []string `arg:"" optional:"" passthrough:""`
}

// Run prints the completions of the last word on the command line.
func (c *completeCmd) Run(s *cli.Session) error {
	words := c.Words
	if len(words) > 0 && words[0] == "--" {
		words = words[1:]
	}
	parser, err := newParser(&grammar{})
	if err != nil {
		return err
	}
	last := ""
	if len(words) > 0 {
		last, words = strings.TrimSpace(words[len(words)-1]), words[:len(words)-1]
	}
	for _, candidate := range complete(s, parser.Model.Node, words, last) {
		if strings.HasPrefix(candidate, last) {
			fmt.Fprintln(s.Stdout, candidate)
		}
	}
	return nil
}

// complete returns the shell completions for `last`, the word being typed. The `words` argument
// holds the preceding words of the command line.
func complete(s *cli.Session, node *kong.Node, words []string, last string) []string {
	flags := slices.Clone(node.Flags)
	position := 0
	for i := 0; i < len(words); i++ {
		w := words[i]
		if strings.HasPrefix(w, "-") {
			if f := findFlag(flags, w); f != nil && !f.IsBool() && !strings.Contains(w, "=") {
				i++ // skip the flag's value
				if i >= len(words) {
					return liveValues(s, f.Value, last)
				}
			}
			continue
		}
		child := slices.IndexFunc(node.Children, func(n *kong.Node) bool { return n.Name == w })
		if child < 0 {
			position++
			continue
		}
		node, position = node.Children[child], 0
		flags = append(flags, node.Flags...)
	}
	if strings.HasPrefix(last, "-") {
		return flagNames(flags)
	}
	var out []string
	for _, n := range node.Children {
		if !n.Hidden {
			out = append(out, n.Name)
		}
	}
	if position < len(node.Positional) {
		out = append(out, liveValues(s, node.Positional[position], last)...)
	}
	return out
}

func findFlag(flags []*kong.Flag, word string) *kong.Flag {
	name, _, _ := strings.Cut(strings.TrimLeft(word, "-"), "=")
	for _, f := range flags {
		if f.Name == name || len(name) == 1 && f.Short == rune(name[0]) {
			return f
		}
	}
	return nil
}

func flagNames(flags []*kong.Flag) (out []string) {
	for _, f := range flags {
		if !f.Hidden {
			out = append(out, "--"+f.Name)
		}
	}
	return out
}

// liveValues returns the completion candidates for a positional argument or a flag's value.
// Resource names are fetched from the cluster, with a timeout of two seconds.
func liveValues(s *cli.Session, p *kong.Value, last string) []string {
	if p.Enum != "" {
		return strings.Split(p.Enum, ",")
	}
	if p.Name == "role" && p.Flag == nil {
		return []string{"SecurityEngineer", "Auditor", "Operator", "PipelineOwner", "Writer"}
	}
	var list func(ctx context.Context, cl *client.Client, last string) []string
	switch {
	case p.Target.Type() == reflect.TypeFor[cli.WorkloadName]():
		list = listWorkloads
	case p.Name == "vault" || p.Flag != nil && p.Flag.PlaceHolder == "VAULT":
		list = listVaults
	case p.Name == "vault/path" || p.Name == "vault[/prefix]" || p.Name == "vault[/path]":
		list = listPaths
	case p.Name == "vault/name":
		list = listPipelines
	default:
		return nil
	}
	s.Flags.Timeout, s.Quiet = 2*time.Second, true
	ctx, cancel := context.WithTimeout(s.Ctx, s.Flags.Timeout)
	defer cancel()
	cl, err := s.Connect()
	if err != nil {
		return nil
	}
	return list(ctx, cl, last)
}

// The functions below return no candidates if a request fails: completion cannot show errors.

func listVaults(ctx context.Context, cl *client.Client, _ string) (out []string) {
	l, _ := cl.Vaults().ListVaults(ctx, &hizov1.ListVaultsRequest{})
	for _, v := range l.GetVaults() {
		out = append(out, v.GetName())
	}
	return out
}

func listWorkloads(ctx context.Context, cl *client.Client, _ string) (out []string) {
	l, _ := cl.Identities().ListWorkloads(ctx, &hizov1.ListIdentitiesRequest{})
	for _, i := range l.GetIdentities() {
		out = append(out, strings.TrimPrefix(i.GetPrincipal(), "workload/"))
	}
	return out
}

func listPipelines(ctx context.Context, cl *client.Client, _ string) (out []string) {
	l, _ := cli.ListAllPipelines(ctx, cl, "")
	for _, i := range l.GetItems() {
		out = append(out, i.GetVault()+"/"+i.GetName())
	}
	return out
}

func listPaths(ctx context.Context, cl *client.Client, last string) (out []string) {
	vault, prefix, inside := strings.Cut(last, "/")
	if !inside {
		for _, v := range listVaults(ctx, cl, "") {
			out = append(out, v+"/")
		}
		return out
	}
	l, _ := cl.Secrets().List(ctx, &hizov1.ListSecretsRequest{Vault: vault, Prefix: prefix, Limit: 200})
	for _, i := range l.GetItems() {
		out = append(out, vault+"/"+i.GetPath())
	}
	return out
}
