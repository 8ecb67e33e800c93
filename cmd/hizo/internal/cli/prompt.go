package cli

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"golang.org/x/term"

	"github.com/hizo/hizo/api/display"
)

// MaxInput is the maximum size of standard input and of files with secret values, in bytes. The
// cluster's own limit is lower.
const MaxInput = 1 << 20

// Ask prompts for a secret without echo. It restores the terminal even if a signal interrupts the
// program.
func (s *Session) Ask(prompt string) ([]byte, error) {
	s.Flush()
	fd := int(s.Stdin.Fd())
	// Disable echo before printing the prompt. Otherwise keys typed before term.ReadPassword starts
	// would be visible.
	before, err := term.MakeRaw(fd)
	if err != nil {
		return nil, fmt.Errorf("prompt: %w", err)
	}
	fmt.Fprintf(s.Stderr, "%s: ", prompt)
	text, err := s.Interruptible(func() ([]byte, error) { return term.ReadPassword(fd) })
	err = errors.Join(err, term.Restore(fd, before))
	fmt.Fprintln(s.Stderr)
	if err != nil {
		clear(text)
		return nil, err
	}
	return text, nil
}

// Interruptible calls the given function and returns its result, or returns errInterrupted as soon
// as a signal arrives.
func (s *Session) Interruptible(read func() ([]byte, error)) ([]byte, error) {
	type result struct {
		text []byte
		err  error
	}
	done := make(chan result, 1)
	go func() { // this goroutine runs until the read returns or the program exits
		text, err := read()
		done <- result{text, err}
	}()
	select {
	case <-s.Ctx.Done():
		return nil, errInterrupted
	case a := <-done:
		if a.err != nil {
			a.err = fmt.Errorf("prompt: %w", a.err)
		}
		return a.text, a.err
	}
}

// ReadPassword reads a password from standard input if fromStdin is true, and otherwise prompts for
// it. If isNew is true, it prompts twice.
func (s *Session) ReadPassword(prompt string, fromStdin, isNew bool) ([]byte, error) {
	if fromStdin {
		return s.ReadStdinSecret(prompt)
	}
	if !s.Interactive() {
		advice := "pass it with --password-stdin"
		if OnWindows {
			advice += ", or in Git Bash put winpty before hizo"
		}
		return nil, fmt.Errorf("%s: cannot prompt without a terminal: %s", prompt, advice)
	}
	p, err := s.Ask(prompt)
	if err != nil {
		return nil, err
	}
	if len(p) == 0 {
		return nil, fmt.Errorf("%s: nothing was entered: try again", prompt)
	}
	if isNew {
		again, err := s.Ask(prompt + " again")
		if err != nil {
			return nil, err
		}
		defer clear(again)
		if !bytes.Equal(p, again) {
			clear(p)
			return nil, fmt.Errorf("%s: the two entries differ: try again", prompt)
		}
	}
	return p, nil
}

// ReadStdinSecret reads a secret from standard input and strips the trailing newline. The `what`
// argument names the secret in error messages.
func (s *Session) ReadStdinSecret(what string) ([]byte, error) {
	b, err := s.ReadStdin()
	if err != nil {
		return nil, err
	}
	b = TrimNewline(b)
	if len(b) == 0 {
		return nil, fmt.Errorf("%s: standard input is empty: pipe the text in", what)
	}
	return b, nil
}

// ReadStdin reads standard input up to MaxInput bytes.
func (s *Session) ReadStdin() ([]byte, error) {
	b, err := io.ReadAll(io.LimitReader(s.Stdin, MaxInput+1))
	if err != nil {
		return nil, fmt.Errorf("standard input: %w", err)
	}
	if len(b) > MaxInput {
		clear(b)
		return nil, fmt.Errorf(
			"standard input has more than %d bytes, which the cluster does not accept: pass a smaller value", MaxInput)
	}
	return b, nil
}

// TrimNewline removes one trailing line ending.
func TrimNewline(b []byte) []byte {
	return bytes.TrimSuffix(bytes.TrimSuffix(b, []byte("\n")), []byte("\r"))
}

// Confirm asks the user for confirmation, and returns an error for any input other than "yes". If
// the `yes` argument is true (the --yes flag), it returns nil without asking.
func (s *Session) Confirm(question string, yes bool) error {
	if yes {
		return nil
	}
	if !s.Interactive() {
		return fmt.Errorf("%s Cannot prompt without a terminal: pass --yes to confirm", question)
	}
	line, err := s.ReadLine(question + " Type yes to continue:")
	if err != nil {
		return err
	}
	if line != "yes" {
		return errors.New("not confirmed: nothing was changed")
	}
	return nil
}

// Offer asks a question on the terminal, and reports whether the user typed "y" or "yes".
func (s *Session) Offer(question string) (bool, error) {
	line, err := s.ReadLine(question + " [y/N]")
	return strings.EqualFold(line, "y") || strings.EqualFold(line, "yes"), err
}

// ReadLine prints a prompt, and returns the line that the user types, without surrounding space.
func (s *Session) ReadLine(prompt string) (string, error) {
	fmt.Fprint(s.Stderr, display.Printable(prompt)+" ")
	line, err := s.Interruptible(func() ([]byte, error) { return bufio.NewReader(s.Stdin).ReadBytes('\n') })
	return string(bytes.TrimSpace(line)), err
}

// ReadSecretFile reads a credential from a file, or from standard input for "-", without the
// newline at its end.
func (s *Session) ReadSecretFile(path, what string) ([]byte, error) {
	if path == "-" {
		return s.ReadStdinSecret(what)
	}
	s.warnIfReadable(path)
	b, err := ReadFile(path, MaxInput)
	if errors.Is(err, os.ErrNotExist) {
		return nil, fmt.Errorf("%s: the file %s does not exist: check the path", what, path)
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", what, err)
	}
	b = TrimNewline(b)
	if len(b) == 0 {
		return nil, fmt.Errorf("%s: the file %s is empty: check the path", what, path)
	}
	return b, nil
}

// WarnNewline warns if a single-line value ends with a newline, as added by `echo value |`.
// Multiline values, such as keys, are expected to end with a newline.
func (s *Session) WarnNewline(field string, value []byte) {
	if i := bytes.IndexByte(value, '\n'); i >= 0 && i == len(value)-1 {
		advice := "use printf '%s' to leave it out"
		if OnWindows {
			advice = fmt.Sprintf(
				"write %s alone to be asked for the value, or %[1]s=@FILE for a file without a newline", field)
		}
		s.Note("warning: the value of %s ends with a newline, which is stored as well: %s", field, advice)
	}
}

// MaxPolicy is the maximum size of a policy's text, in bytes. The server's own limit is lower.
const MaxPolicy = 256 << 10
