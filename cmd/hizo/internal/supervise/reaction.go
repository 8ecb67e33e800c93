package supervise

import (
	"errors"
	"strings"
	"syscall"
)

// Kind is what happens when values have changed. Files with values are updated in every case.
type Kind int

// Kinds.
const (
	Keep    Kind = iota // do nothing else
	Restart             // stop the command and start it with the new values
	Signal              // send it a signal
	Exec                // run another command, which gets the new values
)

// Reaction to changed values.
type Reaction struct {
	Kind    Kind
	Signal  syscall.Signal
	Command string // for sh -c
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
