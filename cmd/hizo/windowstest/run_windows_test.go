package windowstest

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"
	"unsafe"

	"golang.org/x/sys/windows"
)

const reference = "=hizo://ml/db#password"

// ways holds the flags that select the two ways of starting a command: directly, and supervised.
var ways = []string{"", "--hold"}

// start starts a command, and returns its first line of output and its standard input.
func start(cmd *exec.Cmd) (string, io.Closer) {
	in, out := must(cmd.StdinPipe()), must(cmd.StdoutPipe())
	check(cmd.Start())
	return strings.TrimSpace(must(bufio.NewReader(out).ReadString('\n'))), in
}

func TestRun(t *testing.T) {
	t.Setenv("db_password", "inherited")
	for _, way := range ways {
		expect(t, run(way, self, "job", "env", "DB_PASSWORD"), 0, `\[s3cret\]`)
		expect(t, run(way, self, "job", "exit", "3221225477"), 0xC0000005, "")
	}
	expect(t, run("--pristine", self, "job", "args", `a "b"`, "", "é&%OS%"), 0, `\["a \\"b\\"" "" "é&%OS%"\]`)
}

func TestCtrlC(t *testing.T) {
	for _, way := range ways {
		cmd := run(way, self, "job", "ctrl-c")
		// give the process its own console
		cmd.SysProcAttr = &syscall.SysProcAttr{CreationFlags: windows.CREATE_NO_WINDOW}
		expect(t, cmd, 42, "parent ended: false, repeated: 0")
	}
}

func TestKillEndsTheJob(t *testing.T) {
	for _, way := range ways {
		cmd := run(way, self, "job", "family")
		line, _ := start(cmd)
		var child, grandchild int
		must(fmt.Sscan(line, &child, &grandchild))
		first, second := process(child), process(grandchild)
		check(cmd.Process.Kill())
		if !ends(first, waitTimeout) || !ends(second, waitTimeout) {
			t.Fatalf("%q: the job goes on without hizo", way)
		}
		_ = cmd.Wait() // Wait fails because the process was killed
	}
}

func TestNormalEndLeavesOtherProcesses(t *testing.T) {
	for _, way := range ways {
		cmd := run(way, self, "job", "family")
		line, in := start(cmd)
		var child, grandchild int
		must(fmt.Sscan(line, &child, &grandchild))
		left := process(grandchild)
		check(in.Close())
		check(cmd.Wait())
		if ends(left, time.Second) {
			t.Fatalf("%q: a process that the command left has ended with hizo", way)
		}
		check(windows.TerminateProcess(left, 0))
	}
}

func TestCaseOfNames(t *testing.T) {
	t.Setenv("hizo_token", "x")
	expect(t, run("", self, "job", "env", "HIZO_TOKEN"), 0, `\[\]`)
	for _, name := range []string{"Path", "PATHEXT", "ComSpec", "SystemRoot", "PSModulePath"} {
		expect(t, run("--env "+name+reference, self, "job", "args"), 1, name+" controls which code runs")
	}
	for name, want := range map[string]string{
		"Db_Password": "DB_PASSWORD and Db_Password are the same", "Path": "Path controls which code runs",
	} {
		expect(t, hizo("pipeline env set ml/train "+name+reference), 0, "")
		expect(t, run("", self, "job", "args"), 1, want)
		expect(t, hizo("pipeline env unset ml/train "+name), 0, "")
	}
}

func TestUnsupportedIsRejected(t *testing.T) {
	expect(t, run("--mask", self, "job", "args"), 1, "not work on Windows")
	expect(t, run("--watch", self, "job", "args"), 1, "not work on Windows")
	expect(t, hizo("agent --config agent.yaml"), 1, "not run on Windows")
}

func TestAdviceForCommands(t *testing.T) {
	inNewFolder(t)
	check(os.WriteFile("train.exe", must(os.ReadFile(self)), 0o755))
	check(os.WriteFile("x.ps1", []byte("exit 0\r\n"), 0o644))
	expect(t, run("", "train.exe"), 126, `write \.\\train.exe`)
	expect(t, run("", `.\train.exe`, "job", "exit", "7"), 7, "")
	expect(t, run("", "x.ps1"), 126, "powershell -File x.ps1")
	expect(t, run("", `.\x.ps1`), 126, `powershell -File \.\\x.ps1`)
	expect(t, run("", "missing"), 127, "check the command")
}

func TestBatchFiles(t *testing.T) {
	t.Setenv("PATH", inNewFolder(t)+";"+os.Getenv("PATH"))
	for _, file := range []string{"tool.cmd", "old.BAT"} {
		check(os.WriteFile(file, []byte(`@"`+self+"\" job args %*\r\n@exit /b 7\r\n"), 0o755))
	}
	inNewFolder(t)
	expect(t, run("", "tool", "a b", "--c=d"), 7, `\["a b" "--c=d"\]`)
	expect(t, run("", "old.BAT", "%"), 1, "batch file.*argument 1")
	for _, c := range "%!^&|<>\"\n" {
		expect(t, run("", "tool", "a", string(c)), 1, "batch file.*argument 2")
	}
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

func TestSecretFiles(t *testing.T) {
	for _, flag := range []string{"--secret-file", "--secret-fd"} {
		var said strings.Builder
		cmd := run(flag+" FILE"+reference, self, "job", "file")
		cmd.Stderr = &said
		path, in := start(cmd)
		// a second run must not remove the file of a run that is still active
		expect(t, run(flag+" FILE"+reference, self, "job", "args"), 0, "")
		if got, err := os.ReadFile(path); string(got) != "s3cret" || others(path) || others(filepath.Dir(path)) {
			t.Errorf("%s: the file differs, or others can read it: %q, %v", flag, got, err)
		}
		check(in.Close())
		check(cmd.Wait())
		if exists(filepath.Dir(path)) || !strings.Contains(said.String(), "on a disk") {
			t.Errorf("%s: the file is left, or hizo did not say where it is: %s", flag, &said)
		}
	}
}

// guardOf returns a handle to the guard process, which removes the secret files of a run.
func guardOf(cmd *exec.Cmd) windows.Handle {
	all := must(windows.CreateToolhelp32Snapshot(windows.TH32CS_SNAPPROCESS, 0))
	defer windows.CloseHandle(all)
	p := windows.ProcessEntry32{Size: uint32(unsafe.Sizeof(windows.ProcessEntry32{}))}
	check(windows.Process32First(all, &p))
	for int(p.ParentProcessID) != cmd.Process.Pid || windows.UTF16ToString(p.ExeFile[:]) != "hizo.exe" {
		check(windows.Process32Next(all, &p))
	}
	return process(int(p.ProcessID))
}

func TestSecretFilesAfterACrash(t *testing.T) {
	for _, guardToo := range []bool{false, true} {
		cmd := run("--secret-file FILE"+reference, self, "job", "file")
		path, _ := start(cmd)
		guard := guardOf(cmd)
		if guardToo {
			check(windows.TerminateProcess(guard, 1))
			ends(guard, waitTimeout)
		}
		check(cmd.Process.Kill())
		_ = cmd.Wait() // Wait fails because the process was killed
		if !ends(guard, waitTimeout) || exists(path) != guardToo {
			t.Errorf("guard killed: %t, file left: %t", guardToo, exists(path))
		}
		expect(t, run("", self, "job", "args"), 0, "")
		if exists(filepath.Dir(path)) {
			t.Error("the next run has left the files")
		}
	}
}

func TestFromAnEnvFileToARun(t *testing.T) {
	inNewFolder(t)
	check(os.WriteFile(".env", []byte("\ufeffKEY=one\r\nPORT=1\r\n"), 0o600))
	expect(t, hizo("secret import ml/app .env"), 0, "")
	expect(t, hizo("pipeline allow ml/app user/admin"), 0, "")
	expect(t, hizo("secret set ml/app PORT=2"), 0, "")
	expect(t, hizo("run --pipeline ml/app --", self, "job", "env", "KEY"), 0, `\[one\]`)
	expect(t, hizo("secret export ml/app"), 0, "PORT.*2")
}
