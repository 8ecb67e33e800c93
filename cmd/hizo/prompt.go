package main

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"

	"golang.org/x/term"
)

// maxInput bounds standard input and files with values, in bytes. The cluster accepts less.
const maxInput = 1 << 20

// ask prompts for a secret and does not show what is typed. The terminal is restored even if a signal ends the program.
func (s *session) ask(prompt string) ([]byte, error) {
	fd := int(s.stdin.Fd())
	// Switch the echo off before the prompt appears. ReadPassword does so later, and would show what is typed until then.
	before, err := term.MakeRaw(fd)
	if err != nil {
		return nil, fmt.Errorf("prompt: %w", err)
	}
	fmt.Fprintf(s.stderr, "%s: ", prompt)
	text, err := s.interruptible(func() ([]byte, error) { return term.ReadPassword(fd) })
	err = errors.Join(err, term.Restore(fd, before))
	fmt.Fprintln(s.stderr)
	if err != nil {
		clear(text)
		return nil, err
	}
	return text, nil
}

// interruptible returns what read returns, or errInterrupted as soon as a signal ends the program.
func (s *session) interruptible(read func() ([]byte, error)) ([]byte, error) {
	type answer struct {
		text []byte
		err  error
	}
	answered := make(chan answer, 1)
	go func() { // ends when the read returns, or with the program
		text, err := read()
		answered <- answer{text, err}
	}()
	select {
	case <-s.ctx.Done():
		return nil, errInterrupted
	case a := <-answered:
		if a.err != nil {
			a.err = fmt.Errorf("prompt: %w", a.err)
		}
		return a.text, a.err
	}
}

// password reads a password from standard input, or asks for it. A new password is asked for twice.
func (s *session) password(prompt string, fromStdin, isNew bool) ([]byte, error) {
	if fromStdin {
		return s.stdinSecret(prompt)
	}
	if !s.interactive() {
		advice := "pass it with --password-stdin"
		if onWindows {
			advice += ", or in Git Bash put winpty before hizo"
		}
		return nil, fmt.Errorf("%s: there is no terminal to type it in: %s", prompt, advice)
	}
	p, err := s.ask(prompt)
	if err != nil {
		return nil, err
	}
	if len(p) == 0 {
		return nil, fmt.Errorf("%s: nothing was entered: try again", prompt)
	}
	if isNew {
		again, err := s.ask(prompt + " again")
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

// stdinSecret reads standard input without the newline at its end. what names the secret in errors.
func (s *session) stdinSecret(what string) ([]byte, error) {
	b, err := s.stdinAll()
	if err != nil {
		return nil, err
	}
	b = trimNewline(b)
	if len(b) == 0 {
		return nil, fmt.Errorf("%s: standard input is empty: pipe the text in", what)
	}
	return b, nil
}

// stdinAll reads standard input up to maxInput bytes.
func (s *session) stdinAll() ([]byte, error) {
	b, err := io.ReadAll(io.LimitReader(s.stdin, maxInput+1))
	if err != nil {
		return nil, fmt.Errorf("standard input: %w", err)
	}
	if len(b) > maxInput {
		clear(b)
		return nil, fmt.Errorf("standard input has more than %d bytes, which the cluster does not accept: pass a smaller value", maxInput)
	}
	return b, nil
}

func trimNewline(b []byte) []byte {
	return bytes.TrimSuffix(bytes.TrimSuffix(b, []byte("\n")), []byte("\r"))
}

// confirm asks whether to go on, unless yes is set. Every answer but "yes" is an error.
func (s *session) confirm(question string, yes bool) error {
	if yes {
		return nil
	}
	if !s.interactive() {
		return fmt.Errorf("%s There is no terminal to answer in: pass --yes to confirm", question)
	}
	fmt.Fprintf(s.stderr, "%s Type yes to go on: ", printable(question))
	line, err := s.interruptible(func() ([]byte, error) { return bufio.NewReader(s.stdin).ReadBytes('\n') })
	if err != nil {
		return err
	}
	if string(bytes.TrimSpace(line)) != "yes" {
		return errors.New("not confirmed: nothing was changed")
	}
	return nil
}

// readSecretFile reads a credential from a file, or from standard input for "-", without the newline at its end.
func (s *session) readSecretFile(path, what string) ([]byte, error) {
	if path == "-" {
		return s.stdinSecret(what)
	}
	s.warnIfReadable(path)
	b, err := readFile(path, maxInput)
	if errors.Is(err, os.ErrNotExist) {
		return nil, fmt.Errorf("%s: the file %s does not exist: check the path", what, path)
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", what, err)
	}
	b = trimNewline(b)
	if len(b) == 0 {
		return nil, fmt.Errorf("%s: the file %s is empty: check the path", what, path)
	}
	return b, nil
}
