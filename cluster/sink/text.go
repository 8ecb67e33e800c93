package sink

import (
	"bytes"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/google/uuid"

	"github.com/hizo/hizo/cluster/audit"
)

// maxLineBytes is the maximum length of a line. With the syslog header, a message stays under 8,000
// bytes. By default, rsyslog splits messages larger than 8,096 bytes.
const maxLineBytes = 7800

// lineTime is the timestamp layout. It has millisecond precision like audit records; RFC 5424
// allows at most six fractional digits.
const lineTime = "2006-01-02T15:04:05.000Z"

// Line is the text form of an audit record or a heartbeat (docs/operate/siem.md). A record
// always encodes to the same bytes, on every node and in every retry, so that receivers can drop
// duplicates.
type Line struct {
	Text []byte    // one JSON object of at most 7,800 bytes, without any line break
	Time time.Time // timestamp in UTC
	// unique ID of the line; unlike a sequence number, it is not reused after a backup is restored
	ID string
}

// lineHead has the fields that every line starts with.
type lineHead struct {
	Type    string `json:"type"`
	Cluster string `json:"cluster"`
	Time    string `json:"time"`
}

type recordLine struct {
	lineHead
	Seq       uint64   `json:"seq"`
	Part      uint32   `json:"part,omitempty"`  // number of the part that the line describes, from 1
	Parts     int      `json:"parts,omitempty"` // number of parts that the record has
	Principal string   `json:"principal"`
	Action    string   `json:"action"`
	Resource  string   `json:"resource"`
	Version   uint32   `json:"version,omitempty"`
	Decision  string   `json:"decision"`
	Policies  []string `json:"policies,omitempty"`
	Outcome   string   `json:"outcome"`
	Detail    string   `json:"detail,omitempty"`
	Count     uint32   `json:"count"`
	Address   string   `json:"client_address,omitempty"`
	Reason    string   `json:"reason,omitempty"`
	Request   string   `json:"request_id,omitempty"`
	// Claims is a list of NAME=VALUE strings. It is not a JSON object, because clients choose the
	// names, and could then create arbitrary fields in the receiver's search index.
	Claims []string `json:"claims,omitempty"`
	Hash   string   `json:"hash"`
	Cut    []string `json:"cut,omitempty"` // names of the fields that were shortened
}

// Lines returns a line for each record, or one for the heartbeat.
func (b Batch) Lines() []Line {
	lines := make([]Line, 0, len(b.Records)+1)
	var hash [32]byte
	for i, r := range b.Records {
		if i == 0 || r.PartNumber == 0 { // all parts of one audit record share the same Merkle leaf hash
			hash = audit.LeafHash(r.LeafBytes())
		}
		lines = append(lines, r.line(b.Cluster, hash))
	}
	if c := b.Checkpoint; c != nil {
		at := time.UnixMilli(b.Time).UTC()
		lines = append(lines, Line{Time: at, ID: fmt.Sprintf("%s-checkpoint-%d", b.Cluster,
			b.Time), Text: oneLine(struct {
			lineHead
			Origin string `json:"origin"`
			Size   uint64 `json:"size"`
			Root   string `json:"root"`
			Signed string `json:"signed"`
		}{
			lineHead{"checkpoint", b.Cluster, at.Format(lineTime)},
			c.Origin, c.Size, base64.StdEncoding.EncodeToString(c.Root), time.UnixMilli(c.Time).UTC().Format(lineTime),
		})})
	}
	return lines
}

func (r Record) line(cluster string, hash [32]byte) Line {
	at := time.UnixMilli(r.Time).UTC()
	l := recordLine{
		lineHead: lineHead{"record", cluster, at.Format(lineTime)},
		Seq:      r.Seq, Principal: r.Principal, Action: r.Action, Resource: r.Resource, Version: r.Version,
		Decision: audit.DecisionText(uint8(r.Decision)), Policies: r.Policies,
		Outcome: audit.OutcomeText(uint8(r.Outcome)),
		Detail:  r.Detail, Count: max(1, r.Count), Reason: r.Part.Reason, Hash: hex.EncodeToString(hash[:]),
		Part: r.PartNumber, Parts: len(r.Whole().Parts),
	}
	if r.Part.Addr.IsValid() {
		l.Address = r.Part.Addr.WithZone("").String()
	}
	if r.Part.Request != [16]byte{} {
		l.Request = uuid.UUID(r.Part.Request).String()
	}
	for name, value := range r.Part.Claims {
		l.Claims = append(l.Claims, name+"="+value)
	}
	slices.Sort(l.Claims)
	text := oneLine(l)
	for len(text) > maxLineBytes {
		l.halveLongest()
		text = oneLine(l)
	}
	id := fmt.Sprintf("%s-%d-%x", cluster, r.Seq, hash[:8])
	if r.PartNumber > 0 {
		id += fmt.Sprint("-", r.PartNumber)
	}
	return Line{Text: text, Time: at, ID: id}
}

// halveLongest shortens an oversized line by halving its longest field. It leaves the other fields
// intact. A client that sends a very long reason therefore cannot get its own name truncated from
// the line.
func (l *recordLine) halveLongest() {
	type field struct {
		name  string
		value any
	}
	longest := slices.MaxFunc([]field{
		{"reason", &l.Reason}, {"claims", &l.Claims}, {"detail", &l.Detail}, {"policies", &l.Policies},
		{"resource", &l.Resource}, {"principal", &l.Principal}, {"action", &l.Action},
	}, func(a, b field) int { return len(oneLine(a.value)) - len(oneLine(b.value)) })
	switch v := longest.value.(type) {
	case *string:
		*v = strings.ToValidUTF8((*v)[:len(*v)/2], "")
	case *[]string:
		*v = (*v)[:len(*v)/2]
	}
	if !slices.Contains(l.Cut, longest.name) {
		l.Cut = append(l.Cut, longest.name)
	}
}

// oneLine encodes v as one line of JSON. Callers pass only strings, numbers and structs of them, so
// encoding cannot fail.
func oneLine(v any) []byte {
	text, _ := json.Marshal(v)
	// U+0085 is the only line break that the JSON encoder does not escape
	return bytes.ReplaceAll(text, []byte("\u0085"), []byte(`\u0085`))
}
