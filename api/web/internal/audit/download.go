package audit

import (
	"bytes"
	"cmp"
	"encoding/csv"
	"fmt"
	"io"
	"mime"
	"net/http"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/encoding/protojson"

	"github.com/hizo/hizo/api/display"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/report"
	"github.com/hizo/hizo/api/web/internal/frame"
)

// download is a response that the browser saves as a file. It begins with the first write, so an
// earlier error can still be shown as a page.
type download struct {
	w     http.ResponseWriter
	name  string
	begun bool
}

// Write sends p to the browser at once.
func (d *download) Write(p []byte) (int, error) {
	if !d.begun {
		d.begun = true
		d.w.Header().Set("Content-Type", "application/octet-stream")
		d.w.Header().Set("Content-Disposition",
			mime.FormatMediaType("attachment", map[string]string{"filename": d.name}))
	}
	n, err := d.w.Write(p)
	return n, cmp.Or(err, http.NewResponseController(d.w).Flush())
}

// finish returns err if the download has not begun. Otherwise an error aborts the response, so that
// the browser does not take a partial file for a complete one.
func (d *download) finish(err error) error {
	if err != nil && d.begun {
		panic(http.ErrAbortHandler)
	}
	return err
}

// sendFile responds with a download whose whole content is known.
func sendFile(w http.ResponseWriter, name string, content []byte) error {
	d := &download{w: w, name: name}
	_, err := d.Write(content)
	return d.finish(err)
}

func downloadProof(w http.ResponseWriter, r *frame.Request) error {
	sequence, err := sequenceOf(r, "sequence")
	if err != nil {
		return err
	}
	v, err := prove(r, sequence)
	if err != nil {
		return err
	}
	return sendFile(w, fmt.Sprintf("proof-%d.json", sequence), []byte(v.Proof))
}

func downloadCheckpoint(w http.ResponseWriter, r *frame.Request) error {
	newest, err := hizov1.NewAuditServiceClient(r.Conn).LatestCheckpoint(r.Ctx, &hizov1.CheckpointRequest{})
	if err != nil {
		return err
	}
	return sendFile(w, fmt.Sprintf("checkpoint-%d.txt", newest.GetSize()), []byte(newest.GetCheckpoint()))
}

// exportReader reads the chunks of an export as one stream.
type exportReader struct {
	chunks grpc.ServerStreamingClient[hizov1.ExportChunk]
	rest   []byte
}

func (e *exportReader) Read(p []byte) (int, error) {
	for len(e.rest) == 0 {
		chunk, err := e.chunks.Recv()
		if err != nil {
			return 0, err
		}
		e.rest = chunk.GetData()
	}
	n := copy(p, e.rest)
	e.rest = e.rest[n:]
	return n, nil
}

// openExport returns the whole log in the format that `hizo audit verify` reads. The export ends with
// the request at the latest.
func openExport(r *frame.Request) (io.Reader, error) {
	chunks, err := hizov1.NewAuditServiceClient(r.Conn).Export(r.Ctx, &hizov1.ExportRequest{})
	return &exportReader{chunks: chunks}, err
}

func exportLog(w http.ResponseWriter, r *frame.Request) error {
	d := &download{w: w, name: "audit.jsonl"}
	export, err := openExport(r)
	if err == nil {
		_, err = io.Copy(d, export)
	}
	return d.finish(err)
}

// recordFormats maps file extensions to formats for the records of a search.
var recordFormats = map[string]struct {
	header string
	encode func(*bytes.Buffer, *hizov1.AuditRecord) error
}{
	"jsonl": {"", encodeJSON},
	"csv": {
		"record,time,principal,action,resource,version,decision,outcome,count,detail,policies,address,reason\n",
		encodeCSV,
	},
}

func encodeJSON(out *bytes.Buffer, rec *hizov1.AuditRecord) error {
	b, err := protojson.MarshalOptions{UseProtoNames: true, EmitDefaultValues: true}.Marshal(rec)
	out.Write(append(display.EscapeJSON(b), '\n'))
	return err
}

func encodeCSV(out *bytes.Buffer, rec *hizov1.AuditRecord) error {
	var row []string
	for _, cell := range []any{
		rec.Sequence, time.UnixMilli(rec.TimeUnixMs).UTC().Format("2006-01-02T15:04:05.000Z"), rec.Principal,
		rec.Action, rec.Resource, rec.Version, rec.Decision, rec.Outcome, rec.Count, rec.Detail,
		strings.Join(rec.Policies, " "), rec.ClientAddress, rec.Reason,
	} {
		row = append(row, report.EscapeFormula(display.Printable(fmt.Sprint(cell))))
	}
	return csv.NewWriter(out).WriteAll([][]string{row})
}

// exportRecords downloads all records that match the filters, newest first.
func exportRecords(w http.ResponseWriter, r *frame.Request) error {
	format, known := recordFormats[r.Get("format")]
	if !known {
		return frame.Invalid("The format must be csv or jsonl.")
	}
	req, err := searchOf(r)
	if err != nil {
		return err
	}
	d, pending := &download{w: w, name: "audit-records." + r.Get("format")}, bytes.NewBufferString(format.header)
	var failed error
	err = eachPage(r, req, func(page *hizov1.SearchResponse) bool {
		for _, rec := range page.GetRecords() {
			if failed = format.encode(pending, rec); failed != nil {
				return false
			}
		}
		_, failed = d.Write(pending.Bytes())
		pending.Reset()
		return failed == nil
	})
	return d.finish(cmp.Or(err, failed))
}
