package audit

import (
	"fmt"
	"net/url"
	"strconv"
	"time"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/web/internal/frame"
)

const (
	day = 24 * time.Hour
	// inputTime is the format of an input of the type datetime-local. The CLI accepts it too.
	inputTime = "2006-01-02T15:04"
)

// queryKeys are the URL parameters that select records.
var queryKeys = []string{"vault", "principal", "action", "resource", "filter", "since", "until"}

// ages are the preset values of the parameter "since".
var ages = []struct {
	key, label string
	age        time.Duration
}{{"1h", "1 h", time.Hour}, {"24h", "24 h", day}, {"7d", "7 d", 7 * day}, {"30d", "30 d", 30 * day}}

// queryOf returns the parameters that select records, as alternating names and values.
func queryOf(r *frame.Request) (pairs []string) {
	for _, key := range queryKeys {
		pairs = append(pairs, key, r.Get(key))
	}
	return pairs
}

// keptExcept returns the parameters that a form must send as hidden fields if it has inputs for the
// given ones.
func keptExcept(r *frame.Request, inputs ...string) url.Values {
	kept := url.Values{}
	for _, key := range append([]string{"sort"}, queryKeys...) {
		if value := r.Get(key); value != "" {
			kept.Set(key, value)
		}
	}
	for _, key := range inputs {
		kept.Del(key)
	}
	return kept
}

// timeOf parses a parameter that holds one of `ages`, or a date or time in UTC. It returns Unix
// milliseconds, or 0 if the parameter is empty.
func timeOf(r *frame.Request, key string) (int64, error) {
	text := r.Get(key)
	if text == "" {
		return 0, nil
	}
	for _, a := range ages {
		if a.key == text {
			return time.Now().Add(-a.age).UnixMilli(), nil
		}
	}
	for _, layout := range []string{inputTime, time.DateOnly} {
		if t, err := time.Parse(layout, text); err == nil && t.Unix() > 0 {
			return t.UnixMilli(), nil
		}
	}
	return 0, frame.InvalidField(key, "Enter a date, such as 2026-01-31, or a time, such as 2026-01-31T15:04.")
}

func sequenceOf(r *frame.Request, key string) (uint64, error) {
	if r.Get(key) == "" {
		return 0, nil
	}
	n, err := strconv.ParseUint(r.Get(key), 10, 63)
	if err != nil {
		return 0, frame.Invalid("This is not the number of a record. Choose a record in the audit log.")
	}
	return n, nil
}

// searchOf returns the search that the URL describes. A resource takes precedence over the vault.
func searchOf(r *frame.Request) (_ *hizov1.SearchRequest, err error) {
	req := &hizov1.SearchRequest{Principal: r.Get("principal"), Action: r.Get("action"), Resource: r.Get("resource")}
	if req.Resource == "" && r.Get("vault") != "" {
		req.Resource = r.Get("vault") + "/"
	}
	switch filter := r.Get("filter"); filter {
	case "denied", "failed":
		req.Decision = filter
	case "releases":
		req.ReleasesAndDenials = true
	}
	if req.SinceUnixMs, err = timeOf(r, "since"); err == nil {
		req.UntilUnixMs, err = timeOf(r, "until")
	}
	return req, err
}

// searchCommand returns the CLI command for a search.
func searchCommand(r *frame.Request, req *hizov1.SearchRequest) string {
	command := "hizo audit search"
	for _, flag := range [][2]string{
		{"principal", req.Principal}, {"action", req.Action}, {"resource", req.Resource}, {"decision", req.Decision},
		{"since", r.Get("since")}, {"until", r.Get("until")},
	} {
		if flag[1] != "" {
			command = frame.Command(fmt.Sprintf("%s --%s", command, flag[0]), flag[1])
		}
	}
	if req.ReleasesAndDenials {
		command += " --releases-and-denials"
	}
	return command
}

// eachPage calls visit with the pages of a search, newest first, until it returns false. All pages
// together add one record to the audit log.
func eachPage(r *frame.Request, req *hizov1.SearchRequest, visit func(*hizov1.SearchResponse) bool) error {
	for {
		page, err := hizov1.NewAuditServiceClient(r.Conn).Search(r.Ctx, req)
		if err != nil || !visit(page) || page.GetNextBefore() == 0 {
			return err
		}
		req.Before, req.Continuation = page.GetNextBefore(), page.GetContinuation()
	}
}

// inputValue returns a time parameter as the value of an input, or "" if it is empty or invalid.
func inputValue(r *frame.Request, key string) string {
	if ms, _ := timeOf(r, key); ms != 0 {
		return time.UnixMilli(ms).UTC().Format(inputTime)
	}
	return ""
}
