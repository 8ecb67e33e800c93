package audit

import (
	"bytes"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"hash"
	"io"
	"strconv"
	"strings"

	"golang.org/x/mod/sumdb/tlog"
)

// The versions of the export format.
const (
	Format          = 1
	FormatWithStart = 2 // version of exports whose header has the Start field
)

// These types are the lines of an export, each a JSON object. An export has a header, then records
// (leaves) and checkpoints in log order, and then an end line. See docs/reference/formats.md.
type (
	// Header begins an export.
	Header struct {
		Type    string `json:"type"` // "hizo-audit"
		Format  int    `json:"format"`
		Cluster string `json:"cluster"` // cluster ID, in hex
		Genesis string `json:"genesis"` // leaf hash of the first audit record, in hex
		From    uint64 `json:"from"`
		Start   *Start `json:"start,omitempty"`
	}
	checkpointLine struct {
		Type string `json:"type"` // "checkpoint"
		Note string `json:"note"`
	}
	endLine struct {
		Type        string `json:"type"` // "end"
		Leaves      uint64 `json:"leaves"`
		Checkpoints uint64 `json:"checkpoints"`
		SHA256      string `json:"sha256"` // hash of all bytes before this line, in hex
	}
)

const (
	typeHeader     = "hizo-audit"
	typeLeaf       = "leaf"
	typeCheckpoint = "checkpoint"
	typeEnd        = "end"
)

// Writer writes an export.
type Writer struct {
	w           io.Writer
	sum         hash.Hash
	leaves      uint64
	checkpoints uint64
	buf         []byte
}

// NewWriter begins an export.
func NewWriter(w io.Writer, cluster string, genesis tlog.Hash, from uint64) (*Writer, error) {
	e := &Writer{w: w, sum: sha256.New()}
	return e, e.line(headerOf(cluster, genesis, from))
}

func headerOf(cluster string, genesis tlog.Hash, from uint64) Header {
	return Header{
		Type: typeHeader, Format: Format, Cluster: cluster, Genesis: hex.EncodeToString(genesis[:]), From: from,
	}
}

// Leaf writes the next audit record, given in its binary encoding (see Record.Leaf).
func (e *Writer) Leaf(leaf []byte) error {
	r, err := ParseLeaf(leaf)
	if err != nil {
		return err
	}
	e.leaves++
	e.buf = appendLeafLine(e.buf[:0], leaf, &r, LeafHash(leaf))
	return e.write(e.buf)
}

// Checkpoint adds a signed checkpoint that covers the leaves written so far.
func (e *Writer) Checkpoint(note string) error {
	e.checkpoints++
	return e.line(checkpointLine{Type: typeCheckpoint, Note: note})
}

// Close ends the export. It does not close the underlying writer.
func (e *Writer) Close() error { return e.line(e.end()) }

func (e *Writer) end() endLine {
	return endLine{
		Type: typeEnd, Leaves: e.leaves, Checkpoints: e.checkpoints, SHA256: hex.EncodeToString(e.sum.Sum(nil)),
	}
}

func (e *Writer) line(v any) error {
	b, err := encodeLine(v)
	if err != nil {
		return err
	}
	return e.write(b)
}

func (e *Writer) write(b []byte) error {
	e.sum.Write(b)
	_, err := e.w.Write(b)
	return err
}

// encodeLine returns the canonical encoding of a line.
func encodeLine(v any) ([]byte, error) {
	var b bytes.Buffer
	enc := json.NewEncoder(&b)
	enc.SetEscapeHTML(false)
	if err := enc.Encode(v); err != nil { // Encode appends the newline
		return nil, err
	}
	return b.Bytes(), nil
}

// leafLineStart is the prefix of every export line that holds an audit record.
const leafLineStart = `{"type":"leaf","seq":`

// appendLeafLine appends the line for a leaf with record r and hash h. It writes the same bytes as
// encodeLine, but without reflection. Speed matters here, because archiving writes and verifies
// every audit record.
func appendLeafLine(b, leaf []byte, r *Record, h tlog.Hash) []byte {
	b = strconv.AppendUint(append(b, leafLineStart...), r.Seq, 10)
	b = base64.StdEncoding.AppendEncode(append(b, `,"leaf":"`...), leaf)
	b = hex.AppendEncode(append(b, `","hash":"`...), h[:])
	b = appendString(append(b, `","time":`...), TimeText(r.Time))
	b = appendString(append(b, `,"principal":`...), r.Principal)
	b = appendString(append(b, `,"action":`...), r.Action)
	b = appendString(append(b, `,"resource":`...), r.Resource)
	b = strconv.AppendUint(append(b, `,"version":`...), uint64(r.Version), 10)
	b = appendString(append(b, `,"decision":`...), DecisionText(r.Decision))
	b = appendStrings(append(b, `,"policies":`...), r.Policies)
	b = appendString(append(b, `,"outcome":`...), OutcomeText(r.Outcome))
	b = appendString(append(b, `,"detail":`...), r.Detail)
	b = strconv.AppendUint(append(b, `,"count":`...), uint64(max(1, r.Count)), 10)
	before := `,"parts":[`
	for _, p := range r.Parts {
		b = appendString(append(append(b, before...), `{"action":`...), p.Action)
		b = appendString(append(b, `,"resource":`...), p.Resource)
		b = strconv.AppendUint(append(b, `,"version":`...), uint64(p.Version), 10)
		b = appendStrings(append(b, `,"policies":`...), p.Policies)
		b = appendString(append(b, `,"detail":`...), p.Detail)
		b, before = append(b, '}'), ","
	}
	if len(r.Parts) > 0 {
		b = append(b, ']')
	}
	return append(b, "}\n"...)
}

// appendStrings appends a JSON array of strings.
func appendStrings(b []byte, list []string) []byte {
	b = append(b, '[')
	for i, s := range list {
		if i > 0 {
			b = append(b, ',')
		}
		b = appendString(b, s)
	}
	return append(b, ']')
}

// appendString appends a JSON string.
func appendString(b []byte, s string) []byte {
	for _, c := range []byte(s) {
		if c < ' ' || c > '~' || c == '"' || c == '\\' {
			line, _ := encodeLine(s) // encoding a string cannot fail
			return append(b, line[:len(line)-1]...)
		}
	}
	return append(append(append(b, '"'), s...), '"')
}

// LeafOfLine extracts the encoded audit record (leaf) from one line of an export. It returns false
// for any other kind of line. It does not verify the record.
func LeafOfLine(line []byte) ([]byte, bool) {
	_, text, found := bytes.Cut(line, []byte(`,"leaf":"`))
	if !found || !bytes.HasPrefix(line, []byte(leafLineStart)) {
		return nil, false
	}
	text, _, _ = bytes.Cut(text, []byte(`"`))
	leaf, err := base64.StdEncoding.AppendDecode(nil, text)
	return leaf, err == nil
}

// Trust is the trust anchor of a verification: the cluster ID and the fingerprint of the first
// audit record. `hizo cluster init` prints both.
type Trust struct {
	Cluster string
	Genesis tlog.Hash
	// Restores lists the hashes of the audit records of membership changes that a majority of the
	// previous members could not sign. The verifier trusts these records anyway. Such a change is a
	// restore from a backup, a recovery from quorum loss, or a member removal that leaves too few
	// members for a majority, together with the unsigned changes that precede it.
	Restores []tlog.Hash
}

const trustWord = "hizo-trust-v1"

// String formats t as the single line of a trust file.
func (t Trust) String() string {
	text := trustWord + " " + t.Cluster + " " + hex.EncodeToString(t.Genesis[:])
	for _, r := range t.Restores {
		text += " " + hex.EncodeToString(r[:])
	}
	return text
}

// maxRestores is the maximum number of record hashes (Trust.Restores) in a trust file.
const maxRestores = 64

// ParseTrust parses the single line of a trust file. It ignores surrounding white space.
func ParseTrust(text string) (Trust, error) {
	fields := strings.Fields(text)
	bad := fmt.Errorf("not a trust file: it holds one line %q, as `hizo cluster init` prints it",
		trustWord+" CLUSTER FINGERPRINT")
	if len(fields) < 3 || len(fields) > 3+maxRestores || fields[0] != trustWord || strings.ToLower(text) != text {
		return Trust{}, bad
	}
	t := Trust{Cluster: fields[1]}
	if cluster, err := hex.DecodeString(fields[1]); err != nil || len(cluster) != 16 {
		return Trust{}, bad
	}
	for i, field := range fields[2:] {
		var h tlog.Hash
		if b, err := hex.DecodeString(field); err != nil || copy(h[:], b) != len(b) || len(b) != len(h) {
			return Trust{}, bad
		}
		if i == 0 {
			t.Genesis = h
		} else {
			t.Restores = append(t.Restores, h)
		}
	}
	return t, nil
}
