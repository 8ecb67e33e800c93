package main

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/observe"
	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cmd/hizod/internal/config"
	"github.com/hizo/hizo/cmd/hizod/internal/reload"
	"github.com/hizo/hizo/cmd/internal/about"
	"github.com/hizo/hizo/cmd/internal/daemon"
)

// observability holds the server for probes and metrics, and the trace exporter. Each is nil if it
// is not configured.
type observability struct {
	*observe.Server
	traces *observe.Traces
}

// defaultSample is the default fraction of calls that are traced. It is low, because tracing a call
// costs more than the call itself.
const defaultSample = 0.01

func startObserving(cfg *config.Config, log *slog.Logger, settings *reload.Set) (o observability, err error) {
	if t := cfg.Observe.Traces; t != nil {
		sample := defaultSample
		if t.Sample != nil {
			sample = *t.Sample
		}
		o.traces, err = observe.NewTraces(context.Background(), observe.TracesConfig{
			Endpoint: t.Endpoint, Plaintext: t.Plaintext, CAFile: t.CAFile, Sample: sample, Node: cfg.Node,
			Version: about.Build(), Logger: log,
		})
		if err != nil {
			return o, err
		}
		if t.CAFile != "" {
			settings.Add("observe.traces.ca_file", o.traces.ReloadCA)
		}
	}
	if cfg.Observe.Listen == "" {
		return o, nil
	}
	s, err := observe.Listen(observe.Config{
		Listen: cfg.Observe.Listen, Node: cfg.Node, Version: about.Build(), Logger: log,
		DroppedLines: daemon.Log.Dropped,
	})
	if err != nil {
		return o, errors.Join(err, o.Close())
	}
	log.Info("probes and metrics: /healthz, /readyz, /metrics", "address", "http://"+s.Addr())
	o.Server = s
	return o, nil
}

// Attach connects the probes and metrics to the node.
func (o observability) Attach(node *cluster.Node, metrics prometheus.Gatherer) {
	if o.Server != nil {
		o.Server.Attach(node, metrics)
	}
}

// Stopping makes the probes report that the node is stopping.
func (o observability) Stopping() {
	if o.Server != nil {
		o.Server.Stopping()
	}
}

// Tracer returns the tracer for API calls, or nil if tracing is disabled.
func (o observability) Tracer() gate.Tracer {
	if o.traces == nil {
		return nil
	}
	return o.traces
}

// Close closes the listener and flushes the traces.
func (o observability) Close() error {
	var err error
	if o.Server != nil {
		err = o.Server.Close()
	}
	if o.traces != nil {
		closing, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		_ = o.traces.Close(closing) // undeliverable spans are dropped; export failures have already been logged
	}
	return err
}
