package target

import (
	"regexp"
	"strings"
)

// Finding is the result of one check of a dry run. It must not contain a secret or any text that a
// server sent.
type Finding struct {
	Result Result
	// Text has the form "WHAT[: WHY][; FIX]". FIX may also follow a colon, and begins with one of
	// the verbs in fixStart.
	Text string
	// Expected is what a failed check would have reported if it had passed. It may be empty.
	Expected string
}

// fixStart matches the beginning of the advice in a finding or in Error.Message.
var fixStart = regexp.MustCompile(`[:;] (?:or, )?(add|allow|check|compare|correct|create|delete|drop|fix|give|grant|` +
	`list|make|name|promote|put|raise|remove|rename|revoke|rotate|run|set|start|store|unlock|update|use) `)

// connectionFailure matches the messages of Step.NetworkError that give no advice.
var connectionFailure = regexp.MustCompile(`dial tcp|does not respond in time|the connection to \S+ broke`)

// Explain splits a finding into a title, its cause or consequence, and what to do. The last two may
// be empty.
func (f Finding) Explain() (title, detail, fix string) {
	text := f.Text
	if at := fixStart.FindStringSubmatchIndex(text); at != nil && f.Result != Passed {
		text, fix = text[:at[0]], text[at[2]:]
	}
	if fix == "" && connectionFailure.MatchString(text) {
		fix = "check the address and the TLS options, and that Hizo's nodes can reach the server"
	}
	if f.Expected != "" {
		return "could not confirm that " + f.Expected, text, fix
	}
	title, detail, _ = strings.Cut(text, ": ")
	return title, detail, fix
}
