package supervise

import (
	"errors"
	"strings"
	"syscall"
)

// Kind says how to react when secret values change. Secret files are updated regardless of the
// kind.
type Kind int

// Kinds of reaction.
const (
	Keep    Kind = iota // only update the secret files
	Restart             // stop the command and start it with the new values
	Signal              // send the command a signal
	Exec                // run another command, which gets the new values
)

// Reaction describes what to do when values change.
type Reaction struct {
	Kind    Kind
	Signal  syscall.Signal
	Command string // reload command, run with sh -c
}

// ParseReaction reads "none", "restart", "signal:HUP" or "exec:COMMAND".
func ParseReaction(s string) (Reaction, error) {
	word, rest, given := strings.Cut(s, ":")
	switch {
	case s == "none":
		return Reaction{Kind: Keep}, nil
	case s == "restart":
		return Reaction{Kind: Restart}, nil
	case word == "signal" && given:
		sig, err := ParseSignal(rest)
		return Reaction{Kind: Signal, Signal: sig}, err
	case word == "exec" && given && strings.TrimSpace(rest) != "":
		return Reaction{Kind: Exec, Command: rest}, nil
	}
	return Reaction{}, errors.New("use none, restart, signal:NAME (such as signal:HUP) or exec:COMMAND")
}
