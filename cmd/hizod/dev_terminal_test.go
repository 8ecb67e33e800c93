package main

import (
	"bufio"
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/creack/pty"
)

// An interactive --exec command gets the terminal and receives Ctrl-C. The terminal is handed back
// when the command exits.
func TestDevAtATerminal_Slow(t *testing.T) {
	t.Parallel()
	needs(t, "software")
	exe, err := buildServer()
	if err != nil {
		t.Fatal(err)
	}
	dir := filepath.Join(t.TempDir(), "dev")
	dev := []string{exe, "dev", "--nodes", "1", "--hsm", "software", "--dir", dir}
	for _, tt := range []struct {
		name  string
		args  []string
		await string // output to wait for before typing the input
		input string
		want  string // output expected after the input
		code  int
	}{
		{"the command reads", []string{
			"--exec", `echo your name?; read x; echo "hello $x"`,
		}, "your name?", "dana\n", "hello dana", 0},
		{
			"Ctrl-C ends the command", []string{"--exec", "echo asleep; exec sleep 1000"}, "asleep", "\x03",
			"all nodes have stopped", 130,
		},
		{"Ctrl-C ends the cluster", nil, "Ctrl-C stops the cluster", "\x03", "all nodes have stopped", 0},
	} {
		t.Run(tt.name, func(t *testing.T) {
			// The wrapper shell reads from the terminal afterwards, which works only if the shell
			// is back in the foreground.
			around := `trap : INT; "$@"; echo "code $?"; read x; echo "and $x"`
			cmd := exec.Command("/bin/sh", append([]string{"-c", around, "sh"}, append(dev, tt.args...)...)...)
			screen, err := pty.Start(cmd)
			if err != nil {
				t.Fatal(err)
			}
			defer screen.Close()
			hung := time.AfterFunc(time.Minute, func() { _ = cmd.Process.Kill() })
			defer hung.Stop()
			var shown strings.Builder
			lines := bufio.NewScanner(screen)
			code := fmt.Sprintf("code %d", tt.code)
			responses := []struct{ await, input string }{{tt.await, tt.input}, {code, "over\n"}}
			for lines.Scan() {
				shown.WriteString(lines.Text() + "\n")
				if len(responses) > 0 && strings.Contains(lines.Text(), responses[0].await) {
					if _, err := screen.WriteString(responses[0].input); err != nil {
						t.Fatal(err)
					}
					responses = responses[1:]
				}
			}
			_ = cmd.Wait() // the exit code is checked in the terminal output
			t.Log(shown.String())
			for _, want := range []string{tt.want, code, "and over"} {
				if !strings.Contains(shown.String(), want) {
					t.Errorf("the screen never showed %q", want)
				}
			}
		})
	}
}
