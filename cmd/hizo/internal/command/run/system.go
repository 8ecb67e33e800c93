package run

import (
	"errors"
	"fmt"
	"runtime"
	"strings"

	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/cmd/hizo/internal/child"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
	"github.com/hizo/hizo/cmd/hizo/internal/values"
)

// This file contains the parts of `hizo run` that differ on Windows and macOS.

// adaptToOS rejects flags that this operating system does not support, and changes the job to use a
// fallback where one exists.
func (c *Cmd) adaptToOS(s *cli.Session, job *runJob) error {
	if runtime.GOOS == "linux" {
		return nil
	}
	if cli.OnWindows && (c.Watch || c.Mask) {
		return errors.New(
			"--watch and --mask do not work on Windows: leave them out, or use the client for Linux in WSL")
	}
	files := map[string]string{} // keyed by uppercase variable name
	for i, v := range job.vars {
		if v.as == asVariable {
			continue
		}
		// Use a named file even for --secret-fd, because anonymous in-memory files exist only on
		// Linux.
		job.vars[i].as = asFile
		if other, ok := files[strings.ToUpper(v.name)]; ok {
			return fmt.Errorf("%s and %s would be the same file on this system: rename one of them", other, v.name)
		}
		files[strings.ToUpper(v.name)] = v.name
	}
	if len(files)+len(job.templates.given) > 0 {
		s.Note("hizo: on this system, files with secrets are on a disk: they are private, and are removed when the command ends")
	}
	return errors.Join(c.checkWindowsNames(job, nil), child.Command{Path: job.path, Argv: job.argv}.Check())
}

// checkWindowsNames rejects variable names that collide or are reserved on Windows, where names are
// case-insensitive. It also checks the variables fetched from the cluster, because the cluster does
// not apply these Windows rules.
func (c *Cmd) checkWindowsNames(job *runJob, fetched []values.Value) error {
	if !cli.OnWindows {
		return nil
	}
	var names []string
	for _, v := range job.vars {
		names = append(names, v.name)
	}
	for _, v := range fetched {
		if !job.templates.own[v.Name] {
			names = append(names, v.Name)
		}
	}
	spelled := map[string]string{}
	for _, n := range names {
		upper := strings.ToUpper(n)
		if other, ok := spelled[upper]; ok && other != n {
			return fmt.Errorf("%s and %s are the same variable on Windows: rename one of them", other, n)
		}
		spelled[upper] = n
		// A name that is reserved as it is spelled has passed an earlier check, so it was allowed.
		if !c.AllowReserved && !name.ReservedVariable(n) && name.ReservedVariable(upper) {
			return fmt.Errorf("on Windows the variable %s controls which code runs: use another name, or allow it with --allow-reserved", n)
		}
	}
	return nil
}
