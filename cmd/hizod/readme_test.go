package main

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/hizo/hizo/api/auth/issuer/issuertest"
	"github.com/hizo/hizo/crypto/testenv"
)

// readmePath returns the commands that follow `make build` in the README's quick start. It also
// checks the README's size.
func readmePath(t *testing.T) (commands []string) {
	text, err := os.ReadFile("../../README.md")
	if err != nil {
		t.Fatal(err)
	}
	m := regexp.MustCompile(`(?s)\n## Quick start\n(.*?)\n## `).FindStringSubmatch(string(text))
	if m == nil {
		t.Fatal("the README has no quick start")
	}
	for _, block := range regexp.MustCompile("(?s)```[^\n]*\n(.*?)\n```").FindAllStringSubmatch(m[1], -1) {
		commands = append(commands, strings.Split(block[1], "\n")...)
	}
	if words := len(strings.Fields(string(text))); words > 800 {
		t.Errorf("the README has %d words, want at most 800", words)
	}
	top := strings.Join(strings.Split(string(text), "\n")[:20], "\n")
	if !strings.Contains(top, "\nmake demo ") || !strings.Contains(top, "\nmake test ") {
		t.Error("make demo and make test are not in the README's first 20 lines")
	}
	if len(commands) < 5 || len(commands) > 8 || commands[0] != "make build" {
		t.Fatalf("want make build and at most 7 more commands: %q", commands)
	}
	return commands[1:]
}

// TestFirstWeek simulates a new user who follows the README with the real programs, and then
// performs typical first-week tasks.
func TestFirstWeek(t *testing.T) {
	commands := readmePath(t)
	if testing.Short() {
		t.Skip("starts a cluster")
	}
	testenv.Integration(t, "CPU time for many runs of hizo")
	testenv.Programs(t, "python3")
	dir := t.TempDir() // stands in for the cloned repository
	bin, project := filepath.Join(dir, "bin"), filepath.Join(dir, "deploy/demo/quickstart")
	if err := errors.Join(os.Mkdir(bin, 0o700), os.MkdirAll(project, 0o700)); err != nil {
		t.Fatal(err)
	}
	for _, program := range []string{"hizo", "hizod"} {
		if _, err := testenv.Build(bin, program); err != nil {
			t.Fatal(err)
		}
	}
	env, values := "# twelve variables\nAPP_A=\nexport APP_B='two words'\n", ",two words"
	for c := 'C'; c <= 'L'; c++ {
		env, values = env+fmt.Sprintf("APP_%c=%d\n", c, c), values+fmt.Sprintf(",%d", c)
	}
	ci := issuertest.New(t)
	for name, content := range map[string]string{
		".env": env, "jwks.json": string(ci.JWKS()), "id-token": ci.GitLab("hizo-ci",
			map[string]any{"iss": "https://gitlab.com"}),
		"train.py": "import os\nprint(','.join(v for k, v in sorted(os.environ.items()) if k.startswith('APP_')))\n",
	} {
		if err := os.WriteFile(filepath.Join(project, name), []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	shell := func(script string) *exec.Cmd {
		cmd := exec.Command("sh", "-ec", script)
		cmd.Dir, cmd.Env = dir, []string{"HOME=" + dir, "PATH=" + os.Getenv("PATH")}
		cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
		return cmd
	}

	began := time.Now()
	dev := &devRun{
		t: t, dir: filepath.Join(dir, "hizo-dev"), cmd: shell("exec " + commands[0]), out: new(bytes.Buffer),
		done: make(chan error, 1),
	}
	dev.cmd.Stderr = dev.out
	if err := dev.cmd.Start(); err != nil {
		t.Fatal(err)
	}
	go func() { dev.done <- dev.cmd.Wait() }()
	defer func() {
		if dev.cmd.Process.Signal(syscall.SIGTERM) == nil {
			dev.wait()
		}
	}()
	dev.ready()
	out, err := shell(strings.Join(commands[1:], "\n")).CombinedOutput()
	took := time.Since(began)
	t.Logf("the path took %v:\n%s", took, out)
	if err != nil || !strings.HasSuffix(string(out), "\n"+values+"\n") || took > time.Minute {
		t.Fatalf("%v; want %s within a minute", err, values)
	}

	const run = "\nhizo run --pipeline ml/app -- python3 train.py"
	for _, task := range []struct{ name, script, want string }{
		{"import", "hizo secret import new/app .env --dry-run; hizo vault list; hizo secret import ml/app-prod .env",
			`(?s)create +vault new\n.*#APP_A +empty\n.*CREATED\nml [^\n]*\nACTION.*added later`},
		{"run", run, "^" + values + "\n$"},
		{"change one value", "printf one | hizo secret set ml/app APP_A=-" + run, "\none" + values + "\n$"},
		{"add one", "printf new | hizo secret set ml/app APP_M=-" + run, "\none" + values + ",new\n$"},
		{"list names", "hizo secret fields ml/app", `^FIELD .*\n(APP_[A-M] .*\n){13}$`},
		{
			"compare environments", "! hizo secret diff ml/app ml/app-prod --check",
			`\nAPP_A +differs .*\n(APP_. +same .*\n){11}APP_M +missing +value A +-\n$`,
		},
		{"let a colleague run", `echo a-long-password-of-hers | hizo user create carol --password-stdin
			hizo pipeline allow ml/app user/carol
			HIZO_TOKEN_FILE=carol.token
			echo a-long-password-of-hers | hizo login --user carol --password-stdin` + run +
			"\n! hizo secret export ml/app 2>&1",
			"\none" + values + ",new\nhizo: permission denied: user/carol cannot reveal"},
		{"use in CI", `hizo workload create ml/ci
			hizo pipeline allow ml/app-prod workload/ml/ci
			hizo auth issuer put gitlab --gitlab --keys jwks.json --audience hizo-ci
			hizo auth binding put ml/ci --issuer gitlab --workload ci --match project_path=org/model
			unset HIZO_TOKEN_FILE
			HIZO_ID_TOKEN=$(cat id-token) hizo run --gitlab HIZO_ID_TOKEN -- python3 train.py`, "\n" + values + "\n$"},
		{"roll back", "hizo secret rollback ml/app --version 1" + run, "\n" + values + "\n$"},
		{"export", `hizo secret export ml/app --dotenv --out back.env; set -a; . ./back.env; python3 train.py
			hizo secret export | hizo secret import / - --dry-run
			hizo audit search --action reveal`,
			"(?s)^" + values + `\n.*set +ml/app-prod#APP_L\n.*user/admin +reveal +ml/app@4 +allowed`},
	} {
		t.Run(task.name, func(t *testing.T) {
			cmd, said := shell(strings.Join(commands[1:4], "\n")+"\n"+task.script), new(bytes.Buffer)
			cmd.Stderr = said
			if out, err := cmd.Output(); err != nil || !regexp.MustCompile(task.want).Match(out) {
				t.Errorf("%v, want %q\n%s%s", err, task.want, out, said)
			}
		})
	}
}
