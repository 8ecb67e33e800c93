package audit

import (
	"bufio"
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"time"

	"golang.org/x/mod/sumdb/tlog"
)

// VerifyError reports why and where an export failed verification.
type VerifyError struct {
	Line   int    // line number in the export, from 1
	Seq    uint64 // sequence number of the invalid record, or of the record after the invalid line
	From   uint64 // if a checkpoint does not match, the bad record is between From and Seq
	Reason string
}

func (f *VerifyError) Error() string {
	where := fmt.Sprintf("record %d", f.Seq)
	if f.From < f.Seq {
		where = fmt.Sprintf("records %d to %d", f.From, f.Seq)
	}
	return fmt.Sprintf("the audit export failed verification: line %d (%s): %s", f.Line, where, f.Reason)
}

// State is the result of a verification. A later verification can continue from it. It is stored as
// JSON.
type State struct {
	Cluster string      `json:"cluster"`
	Genesis tlog.Hash   `json:"genesis"`
	Size    uint64      `json:"size"`
	Edge    []tlog.Hash `json:"edge"` // root hashes of the complete Merkle subtrees, largest first
	Signers Signers     `json:"signers"`
	Time    int64       `json:"time"` // time of the newest checkpoint, Unix milliseconds

	Restores []tlog.Hash `json:"restores,omitempty"` // see Trust.Restores
	// Restore is the ID of the last restore from a backup. It is part of the log's name (see
	// Origin).
	Restore string `json:"restore,omitempty"`

	// unsigned holds the membership changes after the newest checkpoint that the trust file does not
	// list. It is cut off at maxRestores, because a trust file could not list more.
	unsigned []unsignedChange
}

// InitialState returns the state before the first record.
func (t Trust) InitialState() State {
	return State{Cluster: t.Cluster, Genesis: t.Genesis, Signers: Signers{}, Restores: t.Restores}
}

// Origin returns the name of the audit log as of state s. The name is the first line of each later
// checkpoint.
func (s State) Origin() string {
	if s.Restore != "" {
		return Origin(s.Cluster) + "/" + s.Restore
	}
	return Origin(s.Cluster)
}

// Report is the result of a successful verification.
type Report struct {
	State       State  // state after the newest checkpoint
	First       uint64 // sequence number of the first record
	FirstTime   int64  // time of the first record, Unix milliseconds; 0 if there are no records
	Records     uint64
	Checkpoints uint64
	Unsigned    uint64 // records after the newest checkpoint, which no member has signed yet
}

// maxLine is the maximum length of an export line, in bytes. Every audit record is smaller.
const maxLine = 4 << 20

// Verify checks an export of the audit log, starting from a state that the caller trusts. A
// majority of the members must have signed the records' Merkle tree, and each signer must have
// become a member in an earlier record. Any modified byte is detected. An invalid export yields a
// *VerifyError, and any other error is a read error.
//
// For a first verification, pass the result of Trust.InitialState as `from`. An export that has
// Header.Start may then begin at any record, and Report.First holds that record's sequence number.
// If `from` is any other state, the export must continue from that state without a gap.
func Verify(r io.Reader, from State) (Report, error) {
	return newVerifier(r, from).run()
}

// VerifyWithProgress is like Verify, but calls the `reached` function with the state after each
// verified checkpoint. A later verification can resume from that state, even if the rest of this
// export is invalid. If the function returns an error, verification stops.
func VerifyWithProgress(r io.Reader, from State, reached func(State) error) (Report, error) {
	v := newVerifier(r, from)
	v.reached = reached
	return v.run()
}

func newVerifier(r io.Reader, from State) *verifier {
	v := &verifier{
		in: bufio.NewReaderSize(r, 64<<10), out: Writer{w: io.Discard, sum: sha256.New()},
		state: from, live: Signers{}, reached: func(State) error { return nil },
		tree: tree{size: from.Size, edge: slices.Clone(from.Edge)},
	}
	maps.Copy(v.live, from.Signers)
	return v
}

// verifier holds the state of one call to Verify.
type verifier struct {
	in   *bufio.Reader
	out  Writer // re-encodes the export to compute its checksum
	line int
	buf  []byte // buffer with the last line read

	state State   // state at the newest verified checkpoint
	live  Signers // cluster members as of the newest record
	tree  tree

	// known and root are the size and the root hash of a Merkle tree whose signatures have already
	// been verified. The first `known` records are authentic if they hash to `root`.
	known uint64
	root  tlog.Hash
	note  string // signed checkpoint for `known` and `root`, if it came from the export's header

	first     uint64
	firstTime int64

	reached func(State) error
	// When the tree reaches a size that is a key of roots, its root hash is stored there.
	roots map[uint64]tlog.Hash
}

func (v *verifier) errorf(format string, args ...any) error {
	return &VerifyError{Line: v.line, Seq: v.tree.size, From: v.tree.size, Reason: fmt.Sprintf(format, args...)}
}

// readLine returns the next line with its newline. The line is valid until the next call.
func (v *verifier) readLine() ([]byte, error) {
	v.line++
	line := v.buf[:0]
	for {
		part, err := v.in.ReadSlice('\n')
		line = append(line, part...)
		if len(line) > maxLine {
			return nil, v.errorf("the line is longer than any record")
		}
		switch {
		case err == nil:
			v.buf = line
			return line, nil
		case errors.Is(err, io.EOF):
			return nil, v.errorf(
				"the export ends here, without its end line: it was cut, or `hizo audit export` failed: export again")
		case !errors.Is(err, bufio.ErrBufferFull):
			return nil, err
		}
	}
}

func (v *verifier) run() (Report, error) {
	if err := v.verifyHeader(); err != nil {
		return Report{}, err
	}
	for {
		line, err := v.readLine()
		if err != nil {
			return Report{}, err
		}
		if leaf, ok := LeafOfLine(line); ok {
			if err := v.verifyLeaf(line, leaf); err != nil {
				return Report{}, err
			}
			continue
		}
		var kind struct {
			Type string `json:"type"`
		}
		if err := json.Unmarshal(line, &kind); err != nil {
			return Report{}, v.errorf("this is not a line of an export")
		}
		switch kind.Type {
		case typeLeaf:
			err = v.errorf("this is not a leaf")
		case typeCheckpoint:
			err = v.verifyCheckpoint(line)
		case typeEnd:
			return v.verifyEnd(line)
		default:
			err = v.errorf("the line has an unknown type")
		}
		if err != nil {
			return Report{}, err
		}
	}
}

func (v *verifier) verifyHeader() error {
	line, err := v.readLine()
	if err != nil {
		return err
	}
	var h Header
	if err := json.Unmarshal(line, &h); err != nil || h.Type != typeHeader {
		return v.errorf("this is not the header of an audit export")
	}
	switch {
	case h.Format != Format && h.Format != FormatWithStart:
		return v.errorf("the export has format %d, which a newer release wrote: verify it with that release", h.Format)
	case h.Cluster != v.state.Cluster:
		return v.errorf("the export is of cluster %s, but the trust file is for %s", h.Cluster, v.state.Cluster)
	case h.Genesis != hex.EncodeToString(v.state.Genesis[:]):
		return v.errorf("the genesis fingerprint is not the trusted one")
	case (h.Format == FormatWithStart) != (h.Start != nil):
		return v.errorf("the header does not fit its format")
	case h.From != v.state.Size && h.Start == nil, h.From > v.state.Size && v.state.Size > 0:
		return v.errorf("the export begins at record %d, but the state of the last verification ends before record %d: export from there", h.From, v.state.Size)
	}
	if err := v.checkCanonical(line, h); err != nil {
		return err
	}
	v.first = h.From
	if h.Start != nil {
		if err := v.applyStart(h.From, h.Start); err != nil {
			return err
		}
	}
	return v.out.write(line)
}

// checkCanonical checks that line is the canonical encoding of the value `meant`.
func (v *verifier) checkCanonical(line []byte, meant any) error {
	want, err := encodeLine(meant)
	if err != nil {
		return err
	}
	if !bytes.Equal(line, want) {
		return v.errorf("the line was changed: its content is valid, but its encoding is not")
	}
	return nil
}

func (v *verifier) verifyLeaf(line, leaf []byte) error {
	r, err := ParseLeaf(leaf)
	if err != nil {
		return v.errorf("%v", err)
	}
	h := LeafHash(leaf)
	if v.out.buf = appendLeafLine(v.out.buf[:0], leaf, &r, h); !bytes.Equal(line, v.out.buf) {
		if !bytes.Contains(line, hex.AppendEncode(nil, h[:])) {
			return v.errorf("the hash is not the hash of the leaf")
		}
		return v.errorf("the line was changed: it is not the encoding of its leaf")
	}
	if r.Seq != v.tree.size {
		return v.errorf("found record %d instead of record %d", r.Seq, v.tree.size)
	}
	if r.Seq == 0 && h != v.state.Genesis {
		return v.errorf("the first record is not the trusted one")
	}
	if r.Seq >= v.known {
		if err := v.state.applyMembership(r, h, v.live); err != nil {
			return v.errorf("%v", err)
		}
	}
	v.tree.add(h)
	if _, wanted := v.roots[v.tree.size]; wanted {
		v.roots[v.tree.size] = v.tree.root()
	}
	if err := v.checkKnownRoot(); err != nil {
		return err
	}
	if v.out.leaves++; r.Seq == v.first {
		v.firstTime = r.Time
	}
	return v.out.write(line)
}

func (v *verifier) verifyCheckpoint(line []byte) error {
	var l checkpointLine
	if err := json.Unmarshal(line, &l); err != nil {
		return v.errorf("this is not a checkpoint")
	}
	if err := v.checkCanonical(line, l); err != nil {
		return err
	}
	n, err := ParseNote(l.Note)
	if err != nil {
		return v.errorf("%v", err)
	}
	bad := func(format string, args ...any) error {
		return &VerifyError{
			Line: v.line, From: v.state.Size, Seq: max(v.tree.size, 1) - 1, Reason: fmt.Sprintf(format, args...),
		}
	}
	known := v.known > 0 && v.tree.size <= v.known
	switch {
	case known && v.note != "" && l.Note != v.note:
		return bad("the checkpoint is not the one in the header")
	case !known && n.Origin != v.state.Origin():
		return bad("the checkpoint belongs to another log")
	case n.Size != v.tree.size:
		return bad("a checkpoint over %d records follows after %d records", n.Size, v.tree.size)
	case n.Root != v.tree.root():
		return bad("these records are not the ones that the members signed")
	case known:
		return v.out.Checkpoint(l.Note)
	}
	if err := v.state.checkQuorum(n, v.live); err != nil {
		return bad("checkpoint over %d records: %v", n.Size, err)
	}
	v.state.Size, v.state.Edge, v.state.Time = v.tree.size, slices.Clone(v.tree.edge), n.Time
	v.state.Signers = maps.Clone(v.live)
	state := v.state
	state.Signers = maps.Clone(v.live) // copy, so that later records do not modify the callback's state
	if err := v.reached(state); err != nil {
		return err
	}
	return v.out.Checkpoint(l.Note)
}

func (v *verifier) verifyEnd(line []byte) (Report, error) {
	if err := v.checkCanonical(line, v.out.end()); err != nil {
		return Report{}, v.errorf("the end line does not fit the lines before it")
	}
	if _, err := v.in.ReadByte(); !errors.Is(err, io.EOF) {
		v.line++
		return Report{}, v.errorf("there is something after the end line")
	}
	if v.tree.size < v.known {
		return Report{}, v.errorf("the export ends before the checkpoint over %d records, which has to prove it",
			v.known)
	}
	return Report{
		First: v.first, FirstTime: v.firstTime,
		State: v.state, Records: v.out.leaves, Checkpoints: v.out.checkpoints, Unsigned: v.tree.size - v.state.Size,
	}, nil
}

// TimeText formats a time in Unix milliseconds in the format that audit exports use.
func TimeText(ms int64) string { return time.UnixMilli(ms).UTC().Format("2006-01-02T15:04:05.000Z") }
