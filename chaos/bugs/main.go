// Command bugs checks that the chaos tests can detect bugs. It builds Hizo with one deliberate bug
// at a time (using go build -overlay), and checks that a chaos run or a Go test catches the bug.
// table.go lists the bugs, and ../BUGS.md explains them. Run it with `make e2e SUITE=planted-bugs`.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"time"

	"github.com/hizo/hizo/chaos/fault"
	"github.com/hizo/hizo/chaos/overlay"
)

// bug is a deliberately planted bug.
type bug struct {
	name    string
	promise string // the guarantee that the bug violates
	edits   []edit
	// Exactly one of the `test` and `faults` fields is set. `test` holds the arguments of a `go
	// test` run that must fail. `faults` names the faults to inject in a chaos run that must report
	// a violation.
	test    []string
	faults  string
	needs   fault.Need // what the faults need of Probes and Disks
	nodes   int
	says    string // regular expression that the test failure or the reported violation must match
	seeds   int    // maximum number of chaos runs to try before the bug counts as missed
	seconds int    // length of each run
}

// edit is a text replacement in a source file. The text to replace must occur exactly once.
type edit struct{ file, old, new string }

type options struct {
	root, dir, only string
	checkOnly       bool
}

func main() {
	var o options
	flag.StringVar(&o.root, "root", ".", "root of the source")
	flag.StringVar(&o.dir, "dir", "build/bugs", "working directory")
	flag.StringVar(&o.only, "only", "", "only the bugs whose name starts with this text")
	flag.BoolVar(&o.checkOnly, "check", false, "only check that every edit still fits the source and builds")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	defer stop()
	missed, err := all(ctx, o)
	if err != nil {
		fmt.Fprintln(os.Stderr, "bugs:", err)
		os.Exit(1)
	}
	if missed > 0 {
		fmt.Printf("%d broken builds were not caught\n", missed)
		os.Exit(1)
	}
}

func all(ctx context.Context, o options) (missed int, err error) {
	for _, b := range table {
		if !strings.HasPrefix(b.name, o.only) || ctx.Err() != nil {
			continue
		}
		begun := time.Now()
		how, err := b.hunt(ctx, o)
		var not *missedError
		switch {
		case errors.As(err, &not):
			missed++
			fmt.Printf("NOT CAUGHT  %-28s %s\n", b.name, not.why)
		case err != nil:
			return missed, fmt.Errorf("%s: %w", b.name, err)
		default:
			fmt.Printf("caught      %-28s %s (%.0f s)\n", b.name, how, time.Since(begun).Seconds())
			// The programs and the nodes' data take about 1 GB. They are kept only for a missed bug.
			if err := os.RemoveAll(filepath.Join(o.dir, b.name)); err != nil {
				return missed, err
			}
		}
	}
	return missed, ctx.Err()
}

// missedError means that no test or chaos run detected a planted bug.
type missedError struct{ why string }

func (e *missedError) Error() string { return "not caught: " + e.why }

// overlay writes the edited source files, and the JSON file for `go build -overlay`. It returns the
// path of the JSON file.
func (b bug) overlay(o options, dir string) (string, error) {
	var edits []overlay.Edit
	if b.needs&fault.Probes != 0 {
		edits = append(edits, overlay.Probes...)
	}
	for _, e := range b.edits {
		edits = append(edits, overlay.Edit{File: e.file, Old: e.old, New: e.new})
	}
	return overlay.Write(o.root, dir, edits)
}

func (b bug) hunt(ctx context.Context, o options) (string, error) {
	dir, err := filepath.Abs(filepath.Join(o.dir, b.name))
	if err != nil {
		return "", err
	}
	if err := errors.Join(os.RemoveAll(dir), os.MkdirAll(dir, 0o700)); err != nil {
		return "", err
	}
	overlay, err := b.overlay(o, dir)
	if err != nil {
		return "", err
	}
	says, err := regexp.Compile(b.says)
	if err != nil {
		return "", err
	}
	if len(b.test) > 0 {
		return b.huntByTest(ctx, o, overlay, says)
	}
	if out, err := goTool(ctx, o, "build", "-trimpath", "-ldflags", "-s -w", "-overlay", overlay, "-o", dir,
		"./cmd/hizod", "./cmd/hizo", "./chaos/run"); err != nil {
		return "", fmt.Errorf("the broken build does not build: %w\n%s", err, out)
	}
	if o.checkOnly {
		return "builds", nil
	}
	for seed := 1; seed <= max(b.seeds, 1); seed++ {
		cmd := exec.CommandContext(ctx, filepath.Join(dir, "run"), "-require", "-hizod", filepath.Join(dir, "hizod"),
			"-hizo", filepath.Join(dir, "hizo"), "-dir", dir,
			"-seed", fmt.Sprint(seed), "-faults", b.faults, "-nodes", fmt.Sprint(max(b.nodes, 3)), "-duration",
			fmt.Sprintf("%ds", max(b.seconds, 10)))
		if b.needs&fault.Probes != 0 {
			cmd.Args = append(cmd.Args, "-hizod", "", "-probed", filepath.Join(dir, "hizod"))
		}
		if b.needs&fault.Disks != 0 {
			cmd.Args = append(cmd.Args, "-disks", "fuse")
		}
		out, err := cmd.CombinedOutput()
		if _, exited := errors.AsType[*exec.ExitError](err); err != nil && !exited {
			return "", err
		}
		for line := range strings.Lines(string(out)) {
			if strings.HasPrefix(strings.TrimSpace(line), "VIOLATION") && says.MatchString(line) {
				line = strings.TrimSpace(strings.TrimPrefix(strings.TrimSpace(line), "VIOLATION"))
				return fmt.Sprintf("seed %d: %s", seed, short(line)), nil
			}
		}
		if err != nil && !strings.Contains(string(out), "VIOLATION") {
			return "", fmt.Errorf("the chaos run failed: %s", out)
		}
	}
	return "", &missedError{
		fmt.Sprintf("none of %d runs reported a violation that matches %q", max(b.seeds, 1), b.says),
	}
}

func (b bug) huntByTest(ctx context.Context, o options, overlay string, says *regexp.Regexp) (string, error) {
	args := append([]string{"test", "-overlay", overlay, "-count=1"}, b.test...)
	if o.checkOnly {
		args = append([]string{"test", "-overlay", overlay, "-count=1", "-run", "^$"}, b.test[0])
	}
	out, err := goTool(ctx, o, args...)
	switch {
	case o.checkOnly:
		return "builds", err
	case err == nil:
		return "", &missedError{"go test " + strings.Join(b.test, " ") + " passed"}
	case strings.Contains(out, "[build failed]"):
		return "", fmt.Errorf("the broken build does not build:\n%s", out)
	}
	for line := range strings.Lines(out) {
		if says.MatchString(line) {
			return "go test " + strings.Join(b.test, " ") + ": " + short(strings.TrimSpace(line)), nil
		}
	}
	return "", &missedError{fmt.Sprintf("go test failed, but no line matches %q:\n%s", b.says, out)}
}

func goTool(ctx context.Context, o options, args ...string) (string, error) {
	cmd := exec.CommandContext(ctx, "go", args...)
	cmd.Dir = o.root
	out, err := cmd.CombinedOutput()
	return string(out), err
}

func short(line string) string {
	if len(line) > 140 {
		return line[:140] + "…"
	}
	return line
}
