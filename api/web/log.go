package web

import (
	"cmp"
	"errors"
	"io"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strconv"

	"google.golang.org/protobuf/encoding/protojson"

	"github.com/hizo/hizo/api/auth/passkey"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cluster/audit"
)

func (h *handler) logRoutes() {
	h.screen("/log", screen{template: "log", load: loadLog, live: true})
	h.screen("/log/record", screen{template: "log-record", load: loadRecord, live: true})
	h.handleRaw("GET /log/export", exportLog)
	h.handleRaw("GET /log/checkpoint", downloadCheckpoint)
	h.handleRaw("GET /log/proof", downloadProof)
	h.handleRaw("GET /assets/checker.js", func(w http.ResponseWriter, _ *request) error {
		w.Header().Set("Content-Type", "text/javascript; charset=utf-8")
		_, _ = io.WriteString(w, audit.CheckerScript())
		return nil
	})
}

const (
	logQuestion = "What happened, and can I prove it?"
	logPage     = 50
	// seconds between audit checkpoints; matches the default of cluster.Config.CheckpointEvery
	checkpointEvery = 10
)

type logView struct {
	Filter   url.Values
	Records  []logRecord
	LeftOut  uint64
	Reached  int64  // oldest point in the log that the search reached, in Unix seconds
	Older    string // URL of the next page
	Paged    bool
	Archived bool
	Err      error
}

// With returns the URL of the first page of records, with one filter changed.
func (v logView) With(key, value string) string {
	filter := maps.Clone(v.Filter)
	if filter.Set(key, value); value == "" {
		filter.Del(key)
	}
	return "/log?" + filter.Encode()
}

type logRecord struct{ *hizov1.AuditRecord }

func (r logRecord) Unix() int64 { return r.TimeUnixMs / 1000 }

// Result returns "ok" if the audited request succeeded. Otherwise it returns the reason why the
// request had no effect.
func (r logRecord) Result() string {
	if r.Decision == "allowed" {
		return r.Outcome
	}
	return r.Decision
}

// Signed verifies the record's passkey signature and describes the result. It returns "" for an
// unsigned record.
func (r logRecord) Signed() string {
	if r.Claims[passkey.Claim] == "" {
		return ""
	}
	_, id, err := passkey.VerifyRecord(r.AuditRecord)
	if err != nil {
		return "The signature does not fit this record."
	}
	return "Signed with the passkey " + id + "."
}

func loadLog(r *request) (page, error) {
	v, same := logView{Filter: url.Values{}, Paged: r.get("before") != ""}, "hizo audit search"
	for _, key := range []string{"principal", "resource", "action"} {
		if value := r.get(key); value != "" {
			v.Filter.Set(key, value)
			same = command(same+" --"+key, value)
		}
	}
	req := &hizov1.SearchRequest{
		Principal: r.get("principal"), Resource: r.get("resource"), Action: r.get("action"), Limit: logPage,
	}
	switch show := r.get("show"); show {
	case "denied", "failed":
		req.Decision, same = show, same+" --decision "+show
		fallthrough
	case "all":
		v.Filter.Set("show", show)
	default:
		req.ReleasesAndDenials, same = true, same+" --releases-and-denials"
	}
	var err error
	if req.Before, err = sequenceOf(r, "before"); err != nil {
		return page{}, err
	}
	found, err := hizov1.NewAuditServiceClient(r.conn).Search(r.ctx, req)
	if reason := reasonOf(err); err != nil && reason != hizov1.ReasonInvalid && reason != hizov1.ReasonNotFound {
		return page{}, err
	}
	v.Err = err // if the filter is invalid, show the error next to it so that the user can correct it
	v.LeftOut, v.Reached, v.Archived = found.GetSkipped(), found.GetReachedUnixMs()/1000, found.GetGap() != nil
	for _, record := range found.GetRecords() {
		v.Records = append(v.Records, logRecord{record})
	}
	if next := found.GetNextBefore(); next != 0 {
		v.Older = v.With("before", strconv.FormatUint(next, 10))
	}
	return page{Title: "Log", Question: logQuestion, Data: v, Commands: []string{
		same, "hizo audit tail --follow", "hizo audit export -o audit.jsonl", "hizo audit checkpoint -o checkpoint.txt",
	}}, nil
}

func sequenceOf(r *request, field string) (uint64, error) {
	n, err := strconv.ParseUint(cmp.Or(r.get(field), "0"), 10, 63)
	if err != nil {
		return 0, invalid("This is not the number of a record. Choose a record in the log.")
	}
	return n, nil
}

type recordView struct {
	Record logRecord
	// Parts lists the additional actions that were logged in this record, such as each secret that
	// a job received when it started.
	Parts []audit.Part
	// proof that the record is in the audit log, as JSON; empty until a signed checkpoint covers
	// the record
	Proof string
	Next  int64 // Unix time by which a checkpoint should cover the record
}

func loadRecord(r *request) (page, error) {
	v, err := proveRecord(r)
	if reasonOf(err) == hizov1.ReasonNotFound {
		v, err = unprovenRecord(r, err)
	}
	if err != nil {
		return page{}, err
	}
	number := strconv.FormatUint(v.Record.Sequence, 10)
	return page{Title: "Record " + number, Question: logQuestion, Data: v, Script: "checker.js", Commands: []string{
		"hizo audit prove " + number + " --state state.json",
	}}, nil
}

func proveRecord(r *request) (recordView, error) {
	sequence, err := sequenceOf(r, "sequence")
	if err != nil {
		return recordView{}, err
	}
	proof, err := hizov1.NewAuditServiceClient(r.conn).Prove(r.ctx, &hizov1.ProveRequest{Sequence: sequence})
	if err != nil {
		return recordView{}, err
	}
	leaf, err := audit.ParseLeaf(proof.Leaf)
	if err != nil {
		return recordView{}, err
	}
	text, err := protojson.Marshal(proof)
	return recordView{Record: logRecord{proof.Record}, Parts: leaf.Parts, Proof: string(text)}, err
}

// unprovenRecord loads an audit record that is too new to be covered by a signed checkpoint.
// proveErr is the error that the Prove RPC returned for it.
func unprovenRecord(r *request, proveErr error) (recordView, error) {
	sequence, _ := sequenceOf(r, "sequence") // proveRecord has already validated the sequence number
	found, err := hizov1.NewAuditServiceClient(r.conn).Search(r.ctx,
		&hizov1.SearchRequest{Before: sequence + 1, Limit: 1})
	if len(found.GetRecords()) == 0 {
		return recordView{}, cmp.Or(err, proveErr)
	}
	// Search returns the record's additional actions (its parts) before the record. Reverse the
	// order to put the record first.
	slices.Reverse(found.Records)
	record := logRecord{found.Records[0]}
	if record.Sequence != sequence {
		return recordView{}, invalid("The log has no such record yet. Choose a record in the log.")
	}
	v := recordView{Record: record, Next: record.Unix() + checkpointEvery + 1}
	for _, p := range found.Records[1:] {
		v.Parts = append(v.Parts, audit.Part{
			Action: p.Action, Resource: p.Resource, Version: p.Version, Detail: p.Detail,
		})
	}
	return v, nil
}

// download starts a response that the browser saves as a file.
func download(w http.ResponseWriter, name, text string) {
	w.Header().Set("Content-Type", "application/octet-stream")
	w.Header().Set("Content-Disposition", `attachment; filename="`+name+`"`)
	_, _ = io.WriteString(w, text)
}

func downloadProof(w http.ResponseWriter, r *request) error {
	v, err := proveRecord(r)
	if err == nil {
		download(w, "proof-"+strconv.FormatUint(v.Record.Sequence, 10)+".json", v.Proof)
	}
	return err
}

func downloadCheckpoint(w http.ResponseWriter, r *request) error {
	newest, err := hizov1.NewAuditServiceClient(r.conn).LatestCheckpoint(r.ctx, &hizov1.CheckpointRequest{})
	if err == nil {
		download(w, "checkpoint-"+strconv.FormatUint(newest.Size, 10)+".txt", newest.Checkpoint)
	}
	return err
}

func exportLog(w http.ResponseWriter, r *request) error {
	chunks, err := hizov1.NewAuditServiceClient(r.conn).Export(r.ctx, &hizov1.ExportRequest{})
	if err != nil {
		return err
	}
	chunk, err := chunks.Recv()
	if err != nil {
		return err
	}
	download(w, "audit.jsonl", "")
	for ; err == nil; chunk, err = chunks.Recv() {
		if _, err = w.Write(chunk.Data); err != nil || http.NewResponseController(w).Flush() != nil {
			break
		}
	}
	if !errors.Is(err, io.EOF) {
		panic(http.ErrAbortHandler) // abort, so that the browser shows the download as failed
	}
	return nil
}
