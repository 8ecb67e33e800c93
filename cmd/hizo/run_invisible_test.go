package main

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/crypto/testenv"
)

// wrapped runs shell scripts either directly or under hizo.
type wrapped struct{ env []string }

// newWrapped returns the environment of a job that has this token.
func newWrapped(t *testing.T, c *apitest.Cluster, token string) wrapped {
	return wrapped{[]string{
		"HIZO_ADDRS=" + strings.Join(c.Addrs(), ","), "HIZO_CACERT=" + privateFile(t, string(c.CA)),
		"HIZO_TOKEN_FILE=" + privateFile(t, token),
	}}
}

func privateFile(t *testing.T, content string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(path, []byte(content), 0o400); err != nil {
		t.Fatal(err)
	}
	return path
}

// shellJob is a running script. Its process leads a process group.
type shellJob struct {
	*exec.Cmd
	in    io.WriteCloser
	out   *bufio.Reader
	notes strings.Builder // standard error of the script
}

// start runs a script. The way argument is "bare" (without hizo), "agent", or the flags for `hizo
// run`.
func (w wrapped) start(t *testing.T, way, script string) *shellJob {
	t.Helper()
	j := &shellJob{
		Cmd: hizoIn(t, w.env,
			slices.Concat([]string{"run"}, strings.Fields(way), []string{"--", "bash", "-c", script})...),
	}
	switch way {
	case "bare":
		j.Path, j.Args = "/bin/bash", []string{"bash", "-c", script}
	case "agent":
		j.Args = []string{
			"hizo", "agent", "--config", privateFile(t,
				fmt.Sprintf("variables: {K: %q}\ncommand: {argv: [bash, -c, %q]}", sshKey, script)),
		}
	}
	j.SysProcAttr, j.Stderr = &syscall.SysProcAttr{Setpgid: true}, &j.notes
	j.in, _ = j.StdinPipe()
	out, _ := j.StdoutPipe()
	j.out = bufio.NewReader(out)
	if err := j.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { j.end() })
	return j
}

func (j *shellJob) line() string {
	line, _ := j.out.ReadString('\n')
	return strings.TrimSpace(line)
}

// end closes the script's standard input, and returns its remaining output and exit status.
func (j *shellJob) end() string {
	j.in.Close()
	rest, _ := io.ReadAll(j.out)
	_ = j.Wait()
	return string(rest) + j.ProcessState.String()
}

// family returns a process and all its descendants, as a cgroup lists them.
func family(pid int) []int {
	all := []int{pid}
	files, _ := filepath.Glob("/proc/[0-9]*/status")
	for _, file := range files {
		if status, _ := os.ReadFile(file); strings.Contains(string(status), fmt.Sprintf("\nPPid:\t%d\n", pid)) {
			child, _ := strconv.Atoi(strings.Split(file, "/")[2])
			all = append(all, family(child)...)
		}
	}
	return all
}

func signalAll(sig syscall.Signal, pids ...int) {
	for _, pid := range pids {
		_ = syscall.Kill(pid, sig)
	}
}

const sshKey = "hizo://invisible/ssh#key"

// A program behaves the same under hizo as when it is run directly.
func testInvisible(t *testing.T, c *apitest.Cluster) {
	if runtime.GOOS != "linux" {
		t.Skip("reads /proc")
	}
	testenv.Programs(t, "ssh-keygen", "perl", "setsid")
	keyFile := filepath.Join(t.TempDir(), "key")
	key, err := exec.Command("sh", "-c", `ssh-keygen -q -t ed25519 -N "" -f $0 && chmod 400 $0 && cat $0`,
		keyFile).Output()
	if err != nil {
		t.Fatalf("ssh-keygen (package openssh-client): %v", err)
	}
	c.Vault("invisible")
	c.Put("invisible", "ssh", "key", string(key))
	w := newWrapped(t,
		c, c.Workload("invisible/invisible",
			`permit (principal == Hizo::Workload::"invisible/invisible", action == Hizo::Action::"inject", resource in Hizo::Vault::"invisible");`).Token)
	w.env = append(w.env, "K="+keyFile)

	const file, fd = "--secret-file K=" + sshKey, "--secret-fd K=" + sshKey
	runs := []string{file, "--mask " + fd, "--watch " + fd}
	all := append([]string{"agent"}, runs...)
	compare := func(name string, ways []string, script, want string, drive func(*shellJob) string) {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			bare := drive(w.start(t, "bare", script))
			if !strings.HasSuffix(bare, want) {
				t.Fatalf("alone: %q, want %q", bare, want)
			}
			for _, way := range ways {
				j := w.start(t, way, script)
				if got := drive(j); got != bare {
					t.Errorf("%s: %q, alone %q\n%s", way, got, bare, &j.notes)
				}
			}
		})
	}

	compare("orphans", all, `
		for i in {1..60}; do helpers+=" /proc/$(setsid -f sh -c 'echo $$')/status"; done
		left() { grep -sl "^PPid:.$PPID$" $helpers | wc -l; }
		SECONDS=0; while (( $(left) > 0 && SECONDS < 30 )); do :; done
		echo "$(left) zombies"`, "0 zombies\nexit status 0", (*shellJob).end)

	// This script prints each SIGTERM, and exits on SIGVTALRM. hizo forwards signals in order, so a
	// duplicate SIGTERM would be printed before the script exits.
	const counting = `exec perl -e '$|=1; $SIG{TERM}=sub{print "TERM\n"}; $SIG{VTALRM}=sub{print "end\n"; exit}; print "$$\n"; select(undef,undef,undef,0.02) for 1..1500'`
	compare("SIGTERM to the group", all, counting, "TERM end exit status 0", func(j *shellJob) string {
		j.line()
		signalAll(syscall.SIGTERM, -j.Process.Pid)
		first := j.line()
		signalAll(syscall.SIGVTALRM, j.Process.Pid)
		return first + " " + j.line() + " " + j.end()
	})
	compare("SIGTERM to every process", all, counting, "TERM end exit status 0", func(j *shellJob) string {
		program, _ := strconv.Atoi(j.line())
		if program == 0 {
			return j.end()
		}
		others := slices.DeleteFunc(family(j.Process.Pid), func(pid int) bool { return pid == program })
		slices.Reverse(others) // hizo comes last, because it waits only briefly for the signal to reach its probe
		signalAll(syscall.SIGTERM, program)
		first := j.line() // wait for the first signal, because the kernel merges identical pending signals
		signalAll(syscall.SIGTERM, others...)
		signalAll(syscall.SIGVTALRM, j.Process.Pid)
		return first + " " + j.line() + " " + j.end()
	})
	compare("ended by a signal", runs, `kill $$`, "signal: terminated", (*shellJob).end)
	compare("ssh key", []string{file, fd}, `ssh-keygen -y -f $K && stat -Lc %a $K`, "\n400\nexit status 0",
		(*shellJob).end)

	t.Run("mode", func(t *testing.T) {
		if got := w.start(t, "--secret-mode 0640 "+fd, `stat -Lc %a $K`).end(); got != "640\nexit status 0" {
			t.Errorf("got %q", got)
		}
	})
	t.Run("SIGKILL to every process", func(t *testing.T) {
		dir, err := os.MkdirTemp("/dev/shm", "test-")
		if err != nil {
			t.Fatal(err)
		}
		defer os.RemoveAll(dir)
		files := func() []string { found, _ := filepath.Glob(dir + "/*/K"); return found }
		there := "--secret-dir " + dir + " "
		living := w.start(t, there+file, `echo $K; read`).line()
		for way, left := range map[string]int{"bare": 0, there + file: 1} {
			j := w.start(t, way, `echo; read`)
			j.line()
			pids := family(j.Process.Pid)
			signalAll(syscall.SIGSTOP, pids...)
			signalAll(syscall.SIGKILL, pids...)
			if got := j.end(); got != "signal: killed" || len(files()) != 1+left {
				t.Fatalf("%s: %s, files %q", way, got, files())
			}
			w.start(t, there+"--no-pipeline", "true").end()
			if !slices.Equal(files(), []string{living}) {
				t.Errorf("%s: after the next run there are %q, want only the file of the living job", way, files())
			}
		}
	})
	t.Run("mounted file", func(t *testing.T) {
		if err := exec.Command("unshare", "-rm", "true").Run(); err != nil {
			t.Skipf("needs a mount namespace: %v", err)
		}
		config := privateFile(t, `{files: [{path: d/f, template: '{{secret "`+sshKey+
			`"}} hizo://a/b#c'}], command: {argv: [echo, "hizo://a/b#c"]}}`)
		mounted := func(what, command string) string {
			return w.start(t, "bare",
				fmt.Sprintf(`cd %s; mkdir -p d; touch d/f d/new; unshare -rm sh -c 'mount --bind %s %[2]s && %s' 2>&1`,
					filepath.Dir(config), what, command)).end()
		}
		for _, step := range [][]string{
			{"d/f", "mv d/new d/f", "exit status 1"},
			{"d/f", "hizo agent --config file", "exit status 1", "mount its directory"},
			{"d", "mv d/new d/f", "exit status 0"},
			{
				"d", "hizo agent --config file", "exit status 0", "the file contains an unresolved reference",
				"argument 1 has a reference",
			},
		} {
			got := mounted(step[0], step[1])
			for _, want := range step[2:] {
				if !strings.Contains(got, want) {
					t.Errorf("%s mounted, %s: %q lacks %q", step[0], step[1], got, want)
				}
			}
		}
	})
}
