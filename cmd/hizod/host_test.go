package main

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/crypto/testenv"
	"github.com/hizo/hizo/transport/freeport"
)

var buildClient = sync.OnceValues(func() (string, error) { return testenv.Build(buildDir, "hizo") })

// signalJob is the environment variable that makes the test binary act as a job of `hizo run`. The
// job appends "ready" and then the number of each signal to the file that the variable names.
const signalJob = "HIZO_TEST_SIGNAL_JOB"

func init() {
	path := os.Getenv(signalJob)
	if path == "" {
		return
	}
	signals := make(chan os.Signal, 64)
	signal.Notify(signals)
	f, _ := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	fmt.Fprintln(f, "ready")
	go func() { _, _ = io.Copy(io.Discard, os.Stdin); os.Exit(7) }()
	for sig := range signals {
		fmt.Fprintf(f, "<%d>\n", sig)
	}
}

// host runs the real programs in one directory.
type host struct {
	*testing.T
	dir, hizod, hizo string
}

func newHost(t *testing.T) host {
	h := host{T: t, dir: t.TempDir()}
	var err error
	h.hizod, err = buildServer()
	h.must(err)
	h.hizo, err = buildClient()
	h.must(err)
	return h
}

func (h host) must(err error) {
	h.Helper()
	if err != nil {
		h.Fatal(err)
	}
}

func (h host) read(name string) string {
	text, _ := os.ReadFile(filepath.Join(h.dir, name))
	return string(text)
}

func (h host) write(name, text string) {
	h.Helper()
	h.must(os.WriteFile(filepath.Join(h.dir, name), []byte(text), 0o600))
}

func (h host) await(what string, done func() bool) {
	h.Helper()
	for deadline := time.Now().Add(90 * time.Second); !done(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			h.Fatalf("timed out: %s", what)
		}
	}
}

// program is a started process.
type program struct {
	*exec.Cmd
	host   host
	stdin  io.WriteCloser
	exited chan struct{}
}

// start runs a shell script in its own process group. The script's standard output and standard
// error go to `out`. If `out` is nil, the script's last command starts with standard input, output
// and error closed.
func (h host) start(out *os.File, script string, attr syscall.SysProcAttr) *program {
	h.Helper()
	p := &program{Cmd: exec.Command("/bin/sh", "-ec", script), host: h, exited: make(chan struct{})}
	if out == nil {
		p.Args[2] += " <&- >&- 2>&-"
	} else {
		p.Stdout, p.Stderr = out, out
	}
	attr.Setpgid, attr.Pdeathsig = !attr.Setsid, syscall.SIGKILL
	p.Dir, p.SysProcAttr = h.dir, &attr
	p.Env = append(os.Environ(), "PATH="+buildDir+":"+os.Getenv("PATH"))
	var err error
	p.stdin, err = p.StdinPipe()
	h.must(err)
	if err := p.Start(); err != nil && attr.Cloneflags != 0 {
		h.Skipf("no file systems can be mounted here: %v", err)
	} else {
		h.must(err)
	}
	go func() { _ = p.Wait(); close(p.exited) }()
	h.Cleanup(func() {
		if p.running() {
			_ = unix.Kill(-p.Process.Pid, unix.SIGKILL)
		}
		<-p.exited
	})
	return p
}

func (h host) run(out *os.File, script string) *program {
	h.Helper()
	return h.start(out, script, syscall.SysProcAttr{})
}

func (h host) file(name string) *os.File {
	f, err := os.Create(filepath.Join(h.dir, name))
	h.must(err)
	h.Cleanup(func() { f.Close() })
	return f
}

func (p *program) running() bool {
	select {
	case <-p.exited:
		return false
	default:
		return true
	}
}

// await is like host.await, and fails if the program exits.
func (p *program) await(what string, done func() bool) {
	p.host.Helper()
	p.host.await(what, func() bool {
		if !p.running() {
			p.host.Fatalf("%s: %q has ended: %v\n%s", what, p.Args[2], p.ProcessState, p.host.read("log"))
		}
		return done()
	})
}

func (p *program) exitCode() int {
	p.host.Helper()
	p.host.await(p.Args[2]+" exits", func() bool { return !p.running() })
	return p.ProcessState.ExitCode()
}

func (p *program) status(key string) string {
	text, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", p.Process.Pid))
	_, rest, _ := strings.Cut(string(text), "\n"+key+":\t")
	value, _, _ := strings.Cut(rest, "\n")
	return value
}

// send sends a signal and waits until it is delivered. If it is a job-control signal that suspends
// the program, send resumes the program.
func (p *program) send(sig syscall.Signal) {
	p.host.Helper()
	p.deliver(sig)
	p.resumeAfter(sig)
}

func (p *program) deliver(sig syscall.Signal) {
	p.host.Helper()
	p.host.must(p.Process.Signal(sig))
	p.await(fmt.Sprintf("signal %d is delivered", sig), func() bool {
		pending, _ := strconv.ParseUint(p.status("ShdPnd"), 16, 64)
		return pending&(1<<(sig-1)) == 0
	})
}

func (p *program) resumeAfter(sig syscall.Signal) {
	p.host.Helper()
	if sig == unix.SIGTSTP || sig == unix.SIGTTIN || sig == unix.SIGTTOU {
		p.await("it is suspended", func() bool { return strings.HasPrefix(p.status("State"), "T") })
		p.host.must(p.Process.Signal(unix.SIGCONT))
		p.await("it is resumed", func() bool { return !strings.HasPrefix(p.status("State"), "T") })
	}
}

// catchable returns the signals that a Go program can catch, without the given ones.
func catchable(except ...syscall.Signal) (all []syscall.Signal) {
	except = append(except, unix.SIGKILL, unix.SIGSTOP, 32, 33, 34) // the C library reserves 32 to 34
	for sig := syscall.Signal(1); sig <= 64; sig++ {
		if !slices.Contains(except, sig) {
			all = append(all, sig)
		}
	}
	return all
}

// accidents lists the signals that must not terminate a daemon: all catchable signals except those
// that ask it to exit.
var accidents = catchable(unix.SIGINT, unix.SIGTERM, unix.SIGQUIT, unix.SIGABRT)

func (h host) pipe() (r, w *os.File) {
	r, w, err := os.Pipe()
	h.must(err)
	h.Cleanup(func() { r.Close(); w.Close() })
	return r, w
}

// fullPipe returns a pipe that accepts no more bytes until it is read. It is filled with NUL.
func (h host) fullPipe() (r, w *os.File) {
	r, w = h.pipe()
	size, err := unix.FcntlInt(w.Fd(), unix.F_SETPIPE_SZ, 1)
	h.must(err)
	_, err = w.Write(make([]byte, size))
	h.must(err)
	return r, w
}

func (h host) devFull() *os.File {
	f, err := os.OpenFile("/dev/full", os.O_WRONLY, 0)
	h.must(err)
	h.Cleanup(func() { f.Close() })
	return f
}

func (h host) brokenPipe() *os.File {
	r, w := h.pipe()
	r.Close()
	return w
}

func httpGet(url string) string {
	response, err := http.Get(url)
	if err != nil {
		return err.Error()
	}
	defer response.Body.Close()
	body, _ := io.ReadAll(response.Body)
	return string(body)
}

// TestHostEvents_Slow runs hizod, the agent and `hizo run` with standard output and standard error
// in various states, such as a broken pipe, and sends them every signal. They must keep working,
// and still stop when asked to.
func TestHostEvents_Slow(t *testing.T) {
	t.Parallel()
	h := newHost(t)
	none := syscall.SysProcAttr{Setsid: true} // no terminal
	setup := h.start(h.brokenPipe(), "exec hizod dev --nodes 1 --hsm software --dir c", none)
	setup.await("the cluster", func() bool { return h.read("c/env") != "" })
	for _, sig := range slices.DeleteFunc(slices.Clone(accidents), func(sig syscall.Signal) bool {
		return sig >= unix.SIGTSTP && sig <= unix.SIGTTOU // the kernel discards these without a terminal session
	}) {
		setup.send(sig)
	}
	env := h.read("c/env")
	h.write("env", env)
	if code := h.run(h.file("log"), `. ./env; hizo vault create ml; printf 0 | hizo secret put ml/a f=-
		hizo workload create ml/job; hizo pipeline create ml/p --identity job; hizo pipeline env set ml/p V=hizo://ml/a#f
		hizo workload secret-id ml/job --uses 100 --out id`).exitCode(); code != 0 {
		t.Fatal(h.read("log"))
	}
	h.must(setup.Process.Signal(unix.SIGTERM))
	if code := setup.exitCode(); code != 0 {
		t.Fatalf("hizod dev: %v", setup.ProcessState)
	}
	ports, err := freeport.Range(1)
	h.must(err)
	observe := fmt.Sprint("127.0.0.1:", ports[0])
	h.write("node.yaml", regexp.MustCompile(`(?m)^observe:.*\n( .*\n)*`).ReplaceAllString(h.read("c/nodes/1/config.yaml"),
		"observe: {listen: '"+observe+"'}\n"))
	h.write("agent.yaml", `variables: {V: "hizo://ml/a#f"}
files: [{path: value, template: '{{variable "V"}}',
  reload: {command: [sh, -ec, "echo reloading; cp value reloaded"]}}]`)
	self, err := os.Executable()
	h.must(err)
	const login = " --login-workload ml/job --secret-id-file id "

	for _, state := range []struct {
		name  string
		open  func(h host) *os.File
		drops bool
	}{
		{"file", func(h host) *os.File { return h.file("log") }, false},
		{"full pipe", func(h host) *os.File { _, w := h.fullPipe(); return w }, false},
		{"slow pipe", func(h host) *os.File {
			r, w := h.fullPipe()
			go func() {
				for _, err := r.Read(make([]byte, 64)); err == nil; _, err = r.Read(make([]byte, 64)) {
					time.Sleep(10 * time.Millisecond)
				}
			}()
			return w
		}, false},
		{"broken pipe", host.brokenPipe, true},
		{"full disk", host.devFull, true},
		{"closed", func(host) *os.File { return nil }, false},
	} {
		t.Run(state.name, func(t *testing.T) {
			h := h
			h.T = t
			out := state.open(h)
			node := h.run(out, "exec hizod server --config node.yaml")
			node.await("ready", func() bool {
				return strings.Contains(httpGet("http://"+observe+"/readyz"), `"ready":true`)
			})
			c := clientOf(t, env)
			agent := h.run(out, ". ./env; exec hizo agent --config agent.yaml"+login)
			change := func(value string) {
				put(t, c, value)
				agent.await("the agent's reload", func() bool { return h.read("reloaded") == value })
			}
			change(state.name)
			for _, sig := range accidents {
				node.send(sig)
				agent.send(sig)
			}
			change("x") // so short that `hizo run --mask` warns of it

			h.write("signals", "")
			job := h.run(out, ". ./env; "+signalJob+"=signals exec hizo run --mask"+login+"-- "+self)
			if out == nil { // the job reads /dev/null, and exits at once
				job.stdin.Close()
			} else {
				job.await("the job", func() bool { return h.read("signals") != "" })
				// These signals are not forwarded to the job. The Go runtime uses SIGURG and
				// SIGPROF, and the other four concern the hizo process itself.
				own := []syscall.Signal{unix.SIGURG, unix.SIGPROF, unix.SIGCHLD, unix.SIGPIPE, unix.SIGTTIN, unix.SIGTTOU}
				for _, sig := range catchable() {
					job.deliver(sig)
					job.await(fmt.Sprintf("signal %d reaches the job", sig), func() bool {
						return slices.Contains(own, sig) || strings.Contains(h.read("signals"), fmt.Sprintf("<%d>", sig))
					})
					// Resume only now: SIGCONT discards a SIGTSTP that is still pending in the job.
					job.resumeAfter(sig)
				}
				job.stdin.Close()
			}
			if code := job.exitCode(); code != 7 {
				t.Errorf("hizo run: %v, want the job's exit code 7", job.ProcessState)
			}

			metrics := httpGet("http://" + observe + "/metrics")
			if regexp.MustCompile(`\nhizo_stderr_dropped_lines_total [1-9]`).MatchString(metrics) != state.drops {
				t.Errorf("want dropped lines: %v", state.drops)
			}
			for _, p := range []*program{agent, node} {
				if ignored := p.status("SigIgn"); ignoresSignals(ignored) {
					t.Errorf("children of %q would ignore the signals %s", p.Args[2], ignored)
				}
				h.must(p.Process.Signal(unix.SIGTERM))
				if p.exitCode() != 0 {
					t.Errorf("%q after SIGTERM: %v", p.Args[2], p.ProcessState)
				}
			}
			if state.name == "file" && strings.Count(h.read("log"), "SIGHUP") != 2 {
				t.Errorf("want one line about SIGHUP from the node and one from the agent:\n%s", h.read("log"))
			}
		})
	}
}

// ignoresSignals reports whether a SigIgn mask from /proc shows any ignored signal. It also returns
// true for a malformed mask. It disregards signals 32 and 33, which belong to the C library,
// because GNU make starts its commands with them ignored.
func ignoresSignals(mask string) bool {
	bits, err := strconv.ParseUint(strings.TrimSpace(mask), 16, 64)
	return err != nil || bits&^(3<<31) != 0
}

// The output of a job under --mask is never dropped silently, and a broken pipe reaches the job.
func TestMaskedOutput_Slow(t *testing.T) {
	t.Parallel()
	const run = "exec hizo run --no-pipeline --mask -- "
	sub := func(name string, test func(h host)) {
		t.Run(name, func(t *testing.T) { t.Parallel(); test(newHost(t)) })
	}
	sub("ignored signals", func(h host) {
		if h.run(h.file("log"), run+"grep SigIgn /proc/self/status").exitCode(); ignoresSignals(
			strings.TrimPrefix(h.read("log"), "SigIgn:")) {
			h.Errorf("the job has %s", h.read("log"))
		}
	})
	sub("broken pipe", func(h host) {
		if p := h.run(h.brokenPipe(), run+"yes"); p.exitCode() != 128+int(unix.SIGPIPE) {
			h.Errorf("%v, want the exit code for a job that SIGPIPE ended", p.ProcessState)
		}
	})
	sub("full disk", func(h host) {
		p := h.run(h.devFull(), run+"sh -ec 'head -c 300000 /dev/zero; touch finished' 2>log")
		if p.exitCode() != 1 || !strings.Contains(h.read("log"), "no space left") {
			h.Errorf("%v: %s", p.ProcessState, h.read("log"))
		}
		_, err := os.Stat(filepath.Join(h.dir, "finished"))
		h.must(err)
	})
	// When its output pipe is full, a `hizo run` that was asked to terminate discards the remaining
	// output. A second `hizo run` (patient) gets no such signal. Although its job exited earlier,
	// it must still be waiting for the pipe to be read.
	sub("full pipe", func(h host) {
		r, w := h.fullPipe()
		patient := h.run(w, run+"sh -c 'echo result; echo >first'")
		patient.await("the first job", func() bool { return h.read("first") != "" })
		for range 2 {
			h.write("second", "")
			ended := h.run(w, run+"sh -c 'echo lost; echo >second; exec cat' 2>log")
			ended.await("the second job", func() bool { return h.read("second") != "" })
			h.must(ended.Process.Signal(unix.SIGTERM))
			if ended.exitCode() == 0 || !strings.Contains(h.read("log"), "is lost") {
				h.Errorf("%v: %s", ended.ProcessState, h.read("log"))
			}
		}
		w.Close()
		if text, _ := io.ReadAll(r); string(bytes.TrimLeft(text, "\x00")) != "result\n" || patient.exitCode() != 0 {
			h.Errorf("%v, and the output ends in %q", patient.ProcessState, bytes.TrimLeft(text, "\x00"))
		}
	})
}

// SIGHUP reloads the log level and every certificate file, and logs one line.
func TestReload(t *testing.T) {
	t.Parallel()
	testenv.Programs(t, "openssl")
	h := newHost(t)
	ports, err := freeport.Range(4)
	h.must(err)
	configure := func(level string) {
		h.write("node.yaml", fmt.Sprintf(`{node: n1, data_dir: %s/data, seal: {type: software}, disk: {reserve_mib: 0},
peers: {listen: '127.0.0.1:%d'}, clients: {listen: '127.0.0.1:%d'}, log: {level: %s},
web: {listen: '127.0.0.1:%d', name: hizo.example, certificate: web.pem},
backup: {s3: {endpoint: 'https://127.0.0.1:1', bucket: b, credentials_file: none, ca_file: ca.pem}},
observe: {listen: '127.0.0.1:%d', traces: {endpoint: '127.0.0.1:1', ca_file: ca.pem}}}`,
			h.dir, ports[0], ports[1], level, ports[2], ports[3]))
	}
	configure("error")
	if h.run(h.file("log"), `hizod web-request --config node.yaml >web.csr
		openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=CA -keyout ca.key -out ca.pem
		openssl x509 -req -in web.csr -CA ca.pem -CAkey ca.key -copy_extensions copy -out web.pem`).exitCode() != 0 {
		t.Fatal(h.read("log"))
	}
	r, w := h.pipe()
	node := h.run(w, "exec hizod server --config node.yaml")
	w.Close()
	node.await("the node", func() bool {
		return strings.Contains(httpGet(fmt.Sprintf("http://127.0.0.1:%d/readyz", ports[3])), "not-initialized")
	})
	lines := bufio.NewScanner(r)
	expect := func(sig syscall.Signal, marker string, parts ...string) {
		t.Helper()
		h.must(node.Process.Signal(sig))
		for !strings.Contains(lines.Text(), marker) {
			if !lines.Scan() {
				t.Fatalf("no line with %q", marker)
			}
		}
		for _, part := range parts {
			if !strings.Contains(lines.Text(), part) {
				t.Errorf("%q is missing in %s", part, lines.Text())
			}
		}
	}
	configure("info")
	expect(unix.SIGHUP, "SIGHUP: reloaded", "log.level", "observe.traces.ca_file", "backup.s3.ca_file", "web.certificate")
	configure("loud")
	h.write("ca.pem", "broken")
	h.write("web.pem", "broken")
	expect(unix.SIGHUP, "keep their old values", "log.level: ", "observe.traces.ca_file: ", "backup.s3.ca_file: ",
		"web.certificate: ")
	expect(unix.SIGTERM, `level=INFO msg="stopped by signal"`) // the level is still the reloaded one
}

var fullDisks = flag.Bool("full-disks", false, "run the test that fills three small file systems")

// The cluster's own data fills three small file systems. An administrator logs in after a restart
// and destroys secrets, and then the nodes accept writes again.
//
// A node accepts writes again when 36 MiB are free. The Raft log's files grow to about 24 MiB and
// never shrink, so the file systems must have room for both.
func TestAdministratorFreesFullDisks(t *testing.T) {
	if !*fullDisks {
		t.Skip("takes minutes: run make e2e SUITE=full-disks")
	}
	t.Parallel()
	testenv.Programs(t, "mount")
	h := newHost(t)
	nodes := h.start(h.file("log"), `mkdir probe; mount -t tmpfs tmpfs probe || { echo >unsupported; exec cat; }
		hizod dev --hsm software --dir c --exec true
		for data in c/nodes/*/data; do
			rm -f $data/reserve; mv $data saved; mkdir $data
			mount -t tmpfs -o size=64m tmpfs $data; cp -a saved/. $data; rm -r saved
		done
		hizod dev --dir c --exec 'echo >first; read x'
		rm c/admin.token
		hizod dev --dir c --exec 'echo >second; read x'`, syscall.SysProcAttr{
		Setsid: true, Cloneflags: syscall.CLONE_NEWNS | syscall.CLONE_NEWUSER,
		UidMappings: []syscall.SysProcIDMap{{HostID: os.Getuid(), Size: 1}},
		GidMappings: []syscall.SysProcIDMap{{HostID: os.Getgid(), Size: 1}},
	})
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(h.read("log"), h.read("c/nodes/1/log"), h.read("c/nodes/2/log"), h.read("c/nodes/3/log"))
		}
	})
	nodes.await("the cluster", func() bool { return h.read("first")+h.read("unsupported") != "" })
	if h.read("unsupported") != "" {
		t.Skip("no file systems can be mounted here")
	}
	c := clientOf(t, h.read("c/env"))
	_, err := c.Vaults().CreateVault(t.Context(), &hizov1.CreateVaultRequest{Name: "ml"})
	h.must(err)
	fields := map[string][]byte{"f": make([]byte, 480<<10)}
	write := func(path string) error {
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		_, err := c.Secrets().Put(ctx, &hizov1.PutRequest{Vault: "ml", Path: path, Fields: fields})
		return err
	}
	isFull := func(err error) bool {
		e, ok := errors.AsType[*client.Error](err)
		return ok && e.Reason == hizov1.ReasonDiskFull
	}
	written := 0
	fill := func() bool {
		err := write(fmt.Sprint("s", written))
		if err == nil {
			written++
		}
		return isFull(err)
	}
	for full, before := false, 0; !full; before = written {
		nodes.await("a write or full disks", func() bool { full = fill(); return full || written > before })
	}

	_, err = io.WriteString(nodes.stdin, "restart\n")
	h.must(err)
	nodes.await("a password login after a restart", func() bool { return h.read("second") != "" })
	c = clientOf(t, h.read("c/env"))
	nodes.await("the disks are still full", fill)
	_, err = c.Auth().Login(t.Context(), &hizov1.LoginRequest{User: "admin", Password: []byte("a wrong password")})
	if e, ok := errors.AsType[*client.Error](err); !ok || e.Reason != hizov1.ReasonUnauthenticated {
		t.Errorf("a wrong password: %v", err)
	}
	_, err = c.Auth().Login(t.Context(), &hizov1.LoginRequest{
		User: "admin", Password: []byte(strings.TrimSpace(h.read("c/admin.password"))),
	})
	h.must(err)
	for i := range written {
		path := fmt.Sprint("s", i)
		_, err := c.Secrets().Versions(t.Context(), &hizov1.VersionsRequest{Vault: "ml", Path: path})
		h.must(err)
		_, err = c.Secrets().Destroy(t.Context(),
			&hizov1.ChangeVersionsRequest{Vault: "ml", Path: path, Versions: []uint32{1}})
		h.must(err)
	}
	again := 0
	nodes.await("a quarter of the values fit again", func() bool {
		if write(fmt.Sprint("again", again)) == nil {
			again++
		}
		return again >= written/4
	})
	t.Logf("%d values filled the disks", written)
}
