// Package windowstest contains black-box tests of hizo.exe. It needs hizo.exe in the PATH, and
// DEV_CLUSTER set to the directory of a new `hizod dev` cluster. `make e2e SUITE=windows` runs it
// under Wine.
package windowstest

import (
	"fmt"
	"io"
	"log"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/windows"
)

var (
	cluster  = os.Getenv("DEV_CLUSTER")
	jobToken = filepath.Join(cluster, "job.token") // token file of a workload whose pipeline defines DB_PASSWORD
	self     = must(os.Executable())
)

// waitTimeout is how long tests wait for an expected event.
const waitTimeout = 30 * time.Second

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](v T, err error) T {
	check(err)
	return v
}

func TestMain(m *testing.M) {
	if len(os.Args) > 2 && os.Args[1] == "job" {
		job(os.Args[2], os.Args[3:])
		return
	}
	script := string(must(os.ReadFile(filepath.Join(cluster, "env.ps1"))))
	for _, v := range regexp.MustCompile(`\$env:(\w+) = "(.*)"`).FindAllStringSubmatch(script, -1) {
		check(os.Setenv(v[1], strings.ReplaceAll(v[2], "$PSScriptRoot", cluster)))
	}
	check(os.Chdir(cluster))
	for _, line := range []string{
		"vault create ml",
		"secret put ml/db password=s3cret",
		"workload create ml/train",
		"pipeline create ml/train --identity train",
		"pipeline env set ml/train DB_PASSWORD=hizo://ml/db#password",
		"workload secret-id ml/train --out job.id",
		"login --workload ml/train --secret-id-file job.id --token-file job.token",
	} {
		if out, err := hizo(line).CombinedOutput(); err != nil {
			log.Fatalf("hizo %s: %v\n%s", line, err, out)
		}
	}
	m.Run()
}

// job is the entry point of the test binary when `hizo run` starts it as the command.
func job(what string, args []string) {
	switch what {
	case "env":
		fmt.Printf("[%s]", os.Getenv(args[0]))
	case "args":
		fmt.Printf("%q", args)
	case "exit":
		os.Exit(must(strconv.Atoi(args[0])))
	case "ctrl-c": // sends Ctrl-C, and takes a second to exit
		parent, pressed := process(os.Getppid()), make(chan os.Signal, 2)
		signal.Notify(pressed, os.Interrupt)
		check(windows.GenerateConsoleCtrlEvent(windows.CTRL_C_EVENT, 0))
		select {
		case <-pressed:
			fmt.Printf("parent ended: %t, repeated: %d", ends(parent, time.Second), len(pressed))
			os.Exit(42)
		case <-time.After(waitTimeout):
		}
	case "family": // starts a long-lived child, prints both PIDs, and exits when standard input closes
		cmd := exec.Command(self, "job", "stay")
		check(cmd.Start())
		fmt.Println(os.Getpid(), cmd.Process.Pid)
		must(io.ReadAll(os.Stdin))
	case "stay":
		time.Sleep(2 * waitTimeout)
	case "file": // prints the variable FILE, and exits when standard input closes
		fmt.Println(os.Getenv("FILE"))
		must(io.ReadAll(os.Stdin))
	}
}

// hizo returns a hizo command whose arguments are the words of line, followed by any extra
// arguments.
func hizo(line string, more ...string) *exec.Cmd {
	return exec.Command("hizo", append(strings.Fields(line), more...)...)
}

// run returns a `hizo run` command that authenticates as the test workload.
func run(flags string, command ...string) *exec.Cmd {
	return hizo("run "+flags, append([]string{"--token-file", jobToken, "--"}, command...)...)
}

// expect runs a command, and checks its exit code and its output.
func expect(t *testing.T, cmd *exec.Cmd, code int, pattern string) {
	t.Helper()
	out, err := cmd.CombinedOutput()
	if cmd.ProcessState.ExitCode() != code || !regexp.MustCompile(pattern).Match(out) {
		t.Errorf("%q: want exit code %d and %s, got %v\n%s", cmd.Args, code, pattern, err, out)
	}
}

// inNewFolder changes to an empty directory with a space in its name.
func inNewFolder(t *testing.T) string {
	dir := must(os.MkdirTemp(cluster, "a test"))
	t.Chdir(dir)
	return dir
}

func process(pid int) windows.Handle {
	return must(windows.OpenProcess(windows.SYNCHRONIZE|windows.PROCESS_TERMINATE, false, uint32(pid)))
}

func ends(process windows.Handle, within time.Duration) bool {
	return must(windows.WaitForSingleObject(process, uint32(within.Milliseconds()))) == windows.WAIT_OBJECT_0
}

// others reports whether the ACL of a file names anyone other than this user and the system.
func others(path string) bool {
	list := must(windows.GetNamedSecurityInfo(path, windows.SE_FILE_OBJECT, windows.DACL_SECURITY_INFORMATION)).String()
	user := must(windows.GetCurrentProcessToken().GetTokenUser()).User.Sid.String()
	return !regexp.MustCompile(`D:\w*(\([^)]*;(SY|` + user + `)\))+$`).MatchString(list)
}
