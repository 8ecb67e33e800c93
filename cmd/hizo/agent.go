//go:build unix

package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os/signal"
	"path/filepath"
	"syscall"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/agent"
	"github.com/hizo/hizo/cmd/hizo/internal/values"
)

type agentCmd struct {
	Config string `required:"" type:"path" placeholder:"FILE" help:"Configuration in YAML: which files, command or socket get which secrets."`
	Check  bool   `help:"Only check the configuration and list the secrets that it asks for."`

	jobLogin
}

func (c *agentCmd) Run(s *session) error {
	data, err := readFile(c.Config, agent.MaxConfig)
	if err != nil {
		return fmt.Errorf("configuration: %w", err)
	}
	cfg, err := agent.ParseConfig(data, filepath.Dir(c.Config))
	if err != nil {
		return fmt.Errorf("configuration %s: %w", c.Config, err)
	}
	job, err := cfg.Job()
	if err != nil {
		return fmt.Errorf("configuration %s: %w", c.Config, err)
	}
	if c.Check {
		return c.show(s, job, cfg)
	}
	harden()
	s.sweep()
	ctx := s.ctx
	if cfg.Command == nil { // otherwise the command gets the signals, and the agent ends with the command
		var stop context.CancelFunc
		ctx, stop = signal.NotifyContext(ctx, syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP)
		defer stop()
	}
	conf, err := s.config()
	if err != nil {
		return err
	}
	cl, err := c.connect(s)
	if err != nil {
		return err
	}
	log := slog.New(slog.NewTextHandler(s.stderr, nil))
	job.Consumer, job.ConsumerID = true, agent.ConsumerID()
	source := values.NewCluster(job, cl, s.note)
	defer s.closeSource(source)
	a, err := agent.New(agent.Options{Config: cfg, Source: source, Cluster: cl, ID: job.ConsumerID, Away: away, CA: conf.CA, Log: log, Environ: c.inherited()})
	if err != nil {
		return err
	}
	keep, cancel := context.WithCancel(ctx)
	defer cancel()
	c.keep(keep, s, func(format string, args ...any) { log.Warn(fmt.Sprintf(format, args...)) })
	code, err := a.Run(ctx)
	if err != nil {
		return s.cannotStart("the command", err)
	}
	if cfg.Command != nil {
		return &exitError{code}
	}
	return nil
}

// show lists the values that the configuration asks the cluster for.
func (c *agentCmd) show(s *session, job values.Job, cfg *agent.Config) error {
	t := table{head: []string{"VARIABLE", "SOURCE"}}
	for _, w := range job.Wants {
		switch {
		case w.Ref != nil:
			t.add(w.Name, w.Ref.String())
		case w.Lease != nil:
			t.add(w.Name, w.Lease.String())
		default:
			t.add(w.Name, "sealed value")
		}
	}
	if job.Pipeline {
		t.add("*", "the pipeline's variables")
	}
	for _, pattern := range cfg.OnDemand() {
		t.add("(on demand)", pattern)
	}
	if cfg.VaultAPI != nil {
		t.add("(vault_api)", "whatever this identity may have injected")
	}
	return s.showTable(t)
}

// away reports whether an error means that the cluster can't answer now. Any other error is its answer.
func away(err error) bool {
	e, ok := errors.AsType[*client.Error](err)
	if !ok {
		return false
	}
	switch e.Reason {
	case client.ReasonUnreachable, client.ReasonTimeout, hizov1.ReasonSealed, hizov1.ReasonNotLeader, hizov1.ReasonShutdown:
		return true
	}
	return false
}
