// Command collector runs one receiver of the OpenTelemetry collector for `make e2e SUITE=sinks`.
//
//	collector KIND SETTINGS FILE
//
// SETTINGS is the receiver's section of a collector configuration, as JSON. Each log record's body
// is appended to FILE as one line before the sender gets a response. The collector's service and
// exporter packages are left out, because they take minutes to compile.
package main

import (
	"context"
	"encoding/json"
	"log"
	"os"

	"github.com/open-telemetry/opentelemetry-collector-contrib/receiver/lokireceiver"
	"github.com/open-telemetry/opentelemetry-collector-contrib/receiver/splunkhecreceiver"
	"github.com/open-telemetry/opentelemetry-collector-contrib/receiver/webhookeventreceiver"
	"go.opentelemetry.io/collector/component"
	"go.opentelemetry.io/collector/confmap"
	"go.opentelemetry.io/collector/consumer"
	"go.opentelemetry.io/collector/pdata/plog"
	"go.opentelemetry.io/collector/receiver"
	"go.opentelemetry.io/collector/receiver/otlpreceiver"
	nometrics "go.opentelemetry.io/otel/metric/noop"
	notraces "go.opentelemetry.io/otel/trace/noop"
	"go.uber.org/zap"
)

type host struct{}

func (host) GetExtensions() map[component.ID]component.Component { return nil }

func main() {
	factories := map[string]receiver.Factory{
		"https":  webhookeventreceiver.NewFactory(),
		"loki":   lokireceiver.NewFactory(),
		"otlp":   otlpreceiver.NewFactory(),
		"splunk": splunkhecreceiver.NewFactory(),
	}
	if len(os.Args) != 4 || factories[os.Args[1]] == nil {
		log.Fatal("usage: collector KIND SETTINGS FILE")
	}
	factory := factories[os.Args[1]]
	var settings map[string]any
	check(json.Unmarshal([]byte(os.Args[2]), &settings))
	config := factory.CreateDefaultConfig()
	if c, ok := config.(*webhookeventreceiver.Config); ok {
		// Set the webhook receiver's own settings directly. The Unmarshal call below decodes only
		// the receiver's HTTP server settings, because this program builds the receiver with a
		// newer HTTP library than the receiver expects.
		c.Path, c.SplitLogsAtJSONBoundary, c.ReadTimeout, c.WriteTimeout = "/", true, "10s", "10s"
	}
	check(confmap.NewFromStringMap(settings).Unmarshal(config))

	file, err := os.OpenFile(os.Args[3], os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	check(err)
	next, err := consumer.NewLogs(func(_ context.Context, logs plog.Logs) error {
		_, err := file.Write(lines(logs))
		return err
	})
	check(err)
	r, err := factory.CreateLogs(context.Background(), receiver.Settings{
		ID: component.NewID(factory.Type()),
		TelemetrySettings: component.TelemetrySettings{
			Logger: zap.NewExample(), TracerProvider: notraces.NewTracerProvider(),
			MeterProvider: nometrics.NewMeterProvider(),
		},
	}, config, next)
	check(err)
	check(r.Start(context.Background(), host{}))
	select {}
}

// lines formats each log record as a line "TIME BODY". TIME is the timestamp as the receiver parsed
// it.
func lines(logs plog.Logs) (out []byte) {
	for _, resource := range logs.ResourceLogs().All() {
		for _, scope := range resource.ScopeLogs().All() {
			for _, record := range scope.LogRecords().All() {
				out = record.Timestamp().AsTime().AppendFormat(out, "2006-01-02T15:04:05.999999999Z ")
				out = append(out, record.Body().AsString()+"\n"...)
			}
		}
	}
	return out
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
