package sink

import (
	"context"
	"fmt"

	collector "go.opentelemetry.io/proto/otlp/collector/logs/v1"
	common "go.opentelemetry.io/proto/otlp/common/v1"
	logs "go.opentelemetry.io/proto/otlp/logs/v1"
	resource "go.opentelemetry.io/proto/otlp/resource/v1"
	"google.golang.org/protobuf/proto"
)

// NewOTLP returns a sender of OpenTelemetry logs over HTTPS. Its options are url, ca, cert and
// user. It sends protobuf rather than JSON, because the collector returns 200 even for JSON that it
// does not understand.
func NewOTLP(s Settings) (Sender, error) {
	return newHTTPSSender(s, httpsProtocol{
		path: "/v1/logs", contentType: "application/x-protobuf", scheme: "Bearer", encode: encodeOTLP, check: checkOTLP,
	})
}

func encodeOTLP(b Batch, lines []Line) ([]byte, error) {
	text := func(s string) *common.AnyValue {
		return &common.AnyValue{Value: &common.AnyValue_StringValue{StringValue: s}}
	}
	scope := &logs.ScopeLogs{Scope: &common.InstrumentationScope{Name: "hizo.audit"}}
	for _, l := range lines {
		at := uint64(l.Time.UnixNano())
		scope.LogRecords = append(scope.LogRecords, &logs.LogRecord{
			TimeUnixNano: at, ObservedTimeUnixNano: at, SeverityNumber: logs.SeverityNumber_SEVERITY_NUMBER_INFO,
			Body: text(string(l.Text)), Attributes: []*common.KeyValue{{Key: "log.record.uid", Value: text(l.ID)}},
		})
	}
	return proto.Marshal(&collector.ExportLogsServiceRequest{ResourceLogs: []*logs.ResourceLogs{{
		Resource: &resource.Resource{Attributes: []*common.KeyValue{
			{Key: "service.name", Value: text(appName(b))}, {Key: "service.instance.id", Value: text(b.Cluster)},
		}},
		ScopeLogs: []*logs.ScopeLogs{scope},
	}}})
}

// checkOTLP treats a partial success as a rejection. The response does not identify the rejected
// records, so the engine finds them by splitting the batch.
func checkOTLP(_ context.Context, a httpsResponse, lines []Line) error {
	if err := statusError(a.status); err != nil {
		return err
	}
	var response collector.ExportLogsServiceResponse
	if proto.Unmarshal(a.body, &response) != nil {
		return unexpectedResponse("an OTLP receiver")
	}
	if rejected := response.GetPartialSuccess().GetRejectedLogRecords(); rejected > 0 {
		return fmt.Errorf("%w: %d of %d", ErrRejected, rejected, len(lines))
	}
	return nil
}
