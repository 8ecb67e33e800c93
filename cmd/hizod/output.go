package main

import (
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"os"
	"runtime"

	"github.com/alecthomas/kong"

	"github.com/hizo/hizo/cmd/hizod/internal/config"
	"github.com/hizo/hizo/cmd/hizod/internal/reload"
	"github.com/hizo/hizo/cmd/internal/about"
	"github.com/hizo/hizo/cmd/internal/daemon"
)

// output prints the result of a command as text or, with --json, as one JSON object.
type output struct {
	stdout io.Writer
	json   bool
}

// fields is the result of a command, to be printed as a JSON object.
type fields map[string]any

// print prints result as JSON if --json is set. Otherwise it prints the formatted text.
func (o output) print(result fields, format string, args ...any) error {
	if o.json {
		return o.printJSON(result)
	}
	_, err := fmt.Fprintf(o.stdout, format, args...)
	return err
}

// printJSON prints result as JSON if --json is set. Otherwise it prints nothing.
func (o output) printJSON(result fields) error {
	if !o.json {
		return nil
	}
	return json.NewEncoder(o.stdout).Encode(result)
}

// notes returns the writer for warnings and instructions to the user. With --json, they go to
// standard error, so that standard output holds only JSON.
func (o output) notes() io.Writer {
	if o.json {
		return os.Stderr
	}
	return o.stdout
}

// logger returns a logger for standard error. --json overrides log.format.
func (o output) logger(c config.Log) *slog.Logger {
	if o.json {
		c.Format = "json"
	}
	return c.NewLogger(os.Stderr, new(slog.LevelVar))
}

// daemonize sets up a long-running command, so that SIGHUP reloads the given settings. It returns a
// logger that never blocks, and the variable that holds the logger's level. Call
// daemon.CaptureOutput first.
func (o output) daemonize(c config.Log, settings *reload.Set) (*slog.Logger, *slog.LevelVar) {
	if o.json {
		c.Format = "json"
	}
	daemon.Log.JSON.Store(c.Format == "json")
	level := new(slog.LevelVar)
	log := c.NewLogger(daemon.Log, level)
	daemon.HandleSignals(func() { settings.Reload(log) })
	return log, level
}

// versionFlag is --version. Unlike kong.VersionFlag, it respects --json.
type versionFlag bool

// BeforeReset prints the version. Kong calls this hook before it stores the flag values, and before
// it checks that a command was given.
func (versionFlag) BeforeReset(ctx *kong.Context) error {
	out := output{stdout: ctx.Stdout}
	for _, flag := range ctx.Flags() {
		if flag.Name == "json" {
			out.json = ctx.FlagValue(flag) == true
		}
	}
	err := out.print(fields{
		"version": about.Version(), "commit": about.Commit(), "go": runtime.Version(),
		"system": runtime.GOOS + "/" + runtime.GOARCH,
	}, "%s\n", about.Build())
	if err == nil {
		ctx.Exit(0)
	}
	return err
}
