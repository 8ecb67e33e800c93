package sink

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
)

// NewElastic returns a sender for the Elasticsearch bulk API. Its options are url
// (https://HOST:9200/INDEX/_bulk), ca, cert and user.
func NewElastic(s Settings) (Sender, error) {
	return newHTTPSSender(s, httpsProtocol{
		path: "/logs-hizo.audit-default/_bulk", contentType: "application/x-ndjson", scheme: "ApiKey",
		encode: encodeBulk, check: checkBulk,
	})
}

// encodeBulk encodes the lines as a bulk request. It uses the "create" action and adds @timestamp,
// because Elasticsearch data streams require both. With "create", the API key also needs no
// permission to overwrite documents.
func encodeBulk(_ Batch, lines []Line) (body []byte, _ error) {
	for _, l := range lines {
		body = fmt.Appendf(body, `{"create":{"_id":%q}}`+"\n"+`{"@timestamp":%q,%s`+"\n", l.ID, l.Time.Format(lineTime),
			l.Text[1:])
	}
	return body, nil
}

// checkBulk checks the status of each document in a bulk response. The HTTP status is not enough,
// because Elasticsearch returns 200 even if every document failed.
func checkBulk(_ context.Context, a httpsResponse, lines []Line) error {
	if err := statusError(a.status); err != nil {
		return err
	}
	var response struct {
		Items []struct{ Create struct{ Status int } }
	}
	if json.Unmarshal(a.body, &response) != nil || len(response.Items) != len(lines) {
		return unexpectedResponse("the bulk API")
	}
	var rejected error
	for _, item := range response.Items {
		switch err := statusError(item.Create.Status); {
		case err == nil, item.Create.Status == http.StatusConflict: // 409: an earlier attempt has stored the document
		case errors.Is(err, ErrRejected):
			rejected = err
		default:
			return fmt.Errorf("a document has %w", err)
		}
	}
	return rejected
}
