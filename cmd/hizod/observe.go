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
	"github.com/hizo/hizo/cmd/internal/about"
)

// observing has the port for probes and metrics, and the traces. Each is nil if it is not configured.
type observing struct {
	*observe.Server
	traces *observe.Traces
}

// defaultSample is the part of the calls that is traced. Tracing a call costs more than the call itself.
const defaultSample = 0.01

func startObserving(cfg *config.Config, log *slog.Logger) (o observing, err error) {
	if t := cfg.Observe.Traces; t != nil {
		sample := defaultSample
		if t.Sample != nil {
			sample = *t.Sample
		}
		o.traces, err = observe.NewTraces(context.Background(), observe.TracesConfig{
			Endpoint: t.Endpoint, Plaintext: t.Plaintext, CAFile: t.CAFile, Sample: sample, Node: cfg.Node, Version: about.Build(), Logger: log,
		})
		if err != nil {
			return o, err
		}
	}
	if cfg.Observe.Listen == "" {
		return o, nil
	}
	s, err := observe.Listen(observe.Config{Listen: cfg.Observe.Listen, Node: cfg.Node, Version: about.Build(), Logger: log})
	if err != nil {
		return o, errors.Join(err, o.Close())
	}
	log.Info("probes and metrics: /healthz, /readyz, /metrics", "address", "http://"+s.Addr())
	o.Server = s
	return o, nil
}

// Attach makes probes and metrics show the node.
func (o observing) Attach(node *cluster.Node, seal observe.Seal, metrics prometheus.Gatherer) {
	if o.Server != nil {
		o.Server.Attach(node, seal, metrics)
	}
}

// Stopping makes the probes report that the node is stopping.
func (o observing) Stopping() {
	if o.Server != nil {
		o.Server.Stopping()
	}
}

// Tracer returns the receiver for traces of API calls, or nil.
func (o observing) Tracer() gate.Tracer {
	if o.traces == nil {
		return nil
	}
	return o.traces
}

// Close ends the listener and the traces.
func (o observing) Close() error {
	var err error
	if o.Server != nil {
		err = o.Server.Close()
	}
	if o.traces != nil {
		closing, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		_ = o.traces.Close(closing) // spans that can't be delivered are lost; failed deliveries were logged before
	}
	return err
}
