package dev

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/hizo/hizo/cmd/internal/atomicfile"
)

// writeEnv writes DIR/env, DIR/env.ps1 and DIR/vault.env, and returns the variables in DIR/env for
// use as a command's environment.
func (c *localCluster) writeEnv() ([]string, error) {
	addrs := make([]string, 0, len(c.nodes))
	for _, n := range c.nodes {
		addrs = append(addrs, n.Clients)
	}
	vars := [][2]string{
		{"HIZO_ADDRS", strings.Join(addrs, ",")},
		{"HIZO_CACERT", c.dir.path("ca.pem")},
		{"HIZO_TOKEN_FILE", c.dir.path("admin.token")},
		{"HIZO_TRUST", c.dir.path("trust")},
	}
	// The PowerShell script uses paths relative to its own location, because a Windows client may
	// mount this directory at a different path.
	script := fmt.Appendf(nil, "$env:%s = \"%s\"\n", vars[0][0], vars[0][1])
	for _, v := range vars[1:] {
		script = fmt.Appendf(script, "$env:%s = \"$PSScriptRoot/%s\"\n", v[0], filepath.Base(v[1]))
	}
	if err := atomicfile.Write(c.dir.path("env.ps1"), script); err != nil {
		return nil, err
	}
	// The VAULT_ variables go in a separate file. Otherwise, sourcing the env file would override
	// the user's settings for a real Vault server.
	vault := fmt.Appendf(nil,
		"export VAULT_ADDR=https://%s\nexport VAULT_CACERT=%s\nexport VAULT_TOKEN=\"$(cat %s)\"\n",
		c.nodes[0].Vault, shellQuote(c.dir.path("ca.pem")), shellQuote(c.dir.path("admin.token")))
	if err := atomicfile.Write(c.dir.path("vault.env"), vault); err != nil {
		return nil, err
	}
	var text strings.Builder
	env := withoutHizo()
	for _, v := range vars {
		fmt.Fprintf(&text, "export %s=%s\n", v[0], shellQuote(v[1]))
		env = append(env, v[0]+"="+v[1])
	}
	// If `hizo` is not in the PATH but is installed next to hizod, add that directory to the PATH.
	if dir, ok := findSibling("hizo"); ok {
		fmt.Fprintf(&text, "export PATH=\"$PATH\":%s\n", shellQuote(dir))
		env = slices.DeleteFunc(env, func(v string) bool { return strings.HasPrefix(v, "PATH=") })
		env = append(env, "PATH="+os.Getenv("PATH")+string(filepath.ListSeparator)+dir)
	}
	return env, atomicfile.Write(c.dir.path("env"), []byte(text.String()))
}

// findSibling looks for the named program next to the running executable, and returns that
// directory. It returns false if the program is not there, or is already in the PATH.
func findSibling(program string) (string, bool) {
	if _, err := exec.LookPath(program); err == nil {
		return "", false
	}
	exe, err := os.Executable()
	if err != nil {
		return "", false
	}
	_, err = exec.LookPath(filepath.Join(filepath.Dir(exe), program))
	return filepath.Dir(exe), err == nil
}

// shellQuote quotes s as a single word for a POSIX shell.
func shellQuote(s string) string { return "'" + strings.ReplaceAll(s, "'", `'\''`) + "'" }

// shellWord quotes s for a POSIX shell only if quoting is necessary.
func shellWord(s string) string {
	if strings.ContainsFunc(s, func(r rune) bool {
		return (r < 'a' || r > 'z') && (r < 'A' || r > 'Z') && (r < '0' || r > '9') &&
			!strings.ContainsRune("/._-+,:@%", r)
	}) || s == "" {
		return shellQuote(s)
	}
	return s
}

// runCommand runs a shell command, in the foreground if there is a terminal. A nonzero exit code is
// returned as an error. The command gets its own process group, which is killed when runCommand
// returns.
func runCommand(ctx context.Context, command string, env []string) error {
	cmd := exec.Command("/bin/sh", "-c", command)
	cmd.Env = env
	cmd.Stdin, cmd.Stdout, cmd.Stderr = os.Stdin, os.Stdout, os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	// If this process is in the foreground of a terminal, move the command to the foreground, so
	// that the command can read from the terminal and receive Ctrl-C.
	stdin := int(os.Stdin.Fd())
	if group, err := unix.IoctlGetInt(stdin, unix.TIOCGPGRP); err == nil && group == unix.Getpgrp() {
		cmd.SysProcAttr.Foreground, cmd.SysProcAttr.Ctty = true, stdin
		// On return, move this process back to the terminal's foreground. Ignore the error, because
		// the terminal may be closed by then.
		defer func() {
			// Ignore SIGTTOU, which a background process gets when it takes over the terminal. Do
			// not ignore it earlier, because the command would inherit that setting.
			signal.Ignore(syscall.SIGTTOU)
			defer signal.Reset(syscall.SIGTTOU)
			_ = unix.IoctlSetPointerInt(stdin, unix.TIOCSPGRP, unix.Getpgrp())
		}()
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	ended := make(chan error, 1)
	go func() { ended <- cmd.Wait() }()
	var err error
	select {
	case err = <-ended:
		killGroup(cmd.Process.Pid)
	case <-ctx.Done():
		killGroup(cmd.Process.Pid)
		<-ended
		return context.Cause(ctx)
	}
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		if status, ok := exit.Sys().(syscall.WaitStatus); ok && status.Signaled() {
			return exitCode(128 + int(status.Signal()))
		}
		return exitCode(exit.ExitCode())
	}
	return err
}

// killGroup terminates all processes in a process group.
func killGroup(group int) {
	if unix.Kill(-group, unix.SIGTERM) != nil {
		return // the process group is empty
	}
	for deadline := time.Now().Add(stopTimeout); time.Now().Before(deadline); time.Sleep(20 * time.Millisecond) {
		if unix.Kill(-group, 0) != nil {
			return
		}
	}
	_ = unix.Kill(-group, unix.SIGKILL)
}
