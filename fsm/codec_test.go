package fsm

import (
	"bytes"
	"errors"
	"reflect"
	"strings"
	"testing"

	"github.com/hizo/hizo/fsm/internal/format"
	"github.com/hizo/hizo/fsm/snapshot"
)

func commandSamples() []storedCommand {
	long := strings.Repeat("x", 300)
	return []storedCommand{
		{},
		{Kind: 10, Principal: "user/alice", Request: [16]byte{1, 2, 3}, Fingerprint: []byte{}, Term: 1 << 40},
		{
			Kind: 11, Principal: long, Fingerprint: []byte("f"), Term: 200, Attempt: 1 << 50,
			Reads: []Read{{"a", 0}, {long, 127}, {strings.Repeat("y", 40), 128}, {"b", 1 << 16}, {"c", 1 << 63}},
			Audits: []Audit{
				{}, {
					Action: "reveal", Resource: long, Decision: Denied, Policies: []string{}, Detail: "d", Count: 70000,
					Generation: 9,
				},
				{Policies: []string{"p", long}, Private: bytes.Repeat([]byte{7}, 300)},
			},
			Body: bytes.Repeat([]byte{1}, 70000),
		},
		{Reads: make([]Read, 20), Audits: make([]Audit, 17), Body: []byte{}},
	}
}

// The hand-written encoders produce the same bytes as the msgpack library.
func TestWireEqualsLibrary(t *testing.T) {
	for i, c := range commandSamples() {
		want := format.Encode(CommandFormat, &c)
		if got := writeCommand(&c); !bytes.Equal(got, want) {
			t.Errorf("command %d: wrote\n%.200x, the library\n%.200x", i, got, want)
		}
		var fast, library storedCommand
		if !readCommand(want[1:], &fast) {
			t.Errorf("command %d: left to the library", i)
		}
		if err := format.Decode(want[1:], &library); err != nil {
			t.Fatal(err)
		}
		if !reflect.DeepEqual(fast, library) {
			t.Errorf("command %d: read\n%+v, the library\n%+v", i, fast, library)
		}
	}
	for i, e := range []Entry{
		{}, {Time: 1}, {Time: 1 << 40, Records: [][]byte{}}, {
			Time: 1 << 62, Records: [][]byte{nil, {}, {1}, make([]byte, 70000)},
		},
		{Time: -5}, {Records: make([][]byte, 70)},
	} {
		want := format.Encode(EntryFormat, &e)
		if got := EncodeEntry(e); !bytes.Equal(got, want) {
			t.Errorf("entry %d: wrote %.50x, the library %.50x", i, got, want)
		}
		got, err := DecodeEntry(want)
		if err != nil || !reflect.DeepEqual(got, e) {
			t.Errorf("entry %d: read another one, %v", i, err)
		}
	}
	for i, b := range []ReadVersions{
		{}, {Refs: []Ref{}}, {Refs: []Ref{{"v", "p", 0}, {"v", strings.Repeat("p", 500), 1 << 31}}},
	} {
		data := format.Encode(BodyFormat, &b)
		if library := format.Encode(BodyFormat, &b); !bytes.Equal(EncodeBody(&b), library) {
			t.Errorf("%d: encoded as %x, by the library as %x", i, EncodeBody(&b), library)
		}
		var fast ReadVersions
		if !readReadVersions(data[1:], &fast) || !reflect.DeepEqual(fast, b) {
			t.Errorf("read %d: %+v", i, fast)
		}
	}
}

// For any input, the hand-written decoders either agree with the msgpack library or fall back to
// it.
func FuzzDecodeCommand(f *testing.F) {
	for _, c := range commandSamples() {
		if data := writeCommand(&c); len(data) < 4096 {
			f.Add(data)
		}
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		if len(data) == 0 {
			return
		}
		if fast, library := (storedCommand{}), (storedCommand{}); readCommand(data[1:], &fast) {
			if err := format.Decode(data[1:], &library); err != nil {
				t.Fatalf("read what the library rejects: %v", err)
			}
			if !reflect.DeepEqual(fast, library) {
				t.Fatalf("read\n%+v, the library\n%+v", fast, library)
			}
		}
		got, err := DecodeCommand(data)
		if err != nil {
			return
		}
		again, err := DecodeCommand(EncodeCommand(got))
		if err != nil || !reflect.DeepEqual(again, got) {
			t.Fatalf("changed on the way: %+v, %v", again, err)
		}
	})
}

func FuzzDecodeEntry(f *testing.F) {
	f.Add(EncodeEntry(Entry{Time: 5, Records: [][]byte{{1, 2}, nil}}))
	f.Fuzz(func(t *testing.T, data []byte) {
		got, err := DecodeEntry(data)
		if err != nil {
			return
		}
		var library Entry
		if err := format.Decode(data[1:], &library); err != nil {
			t.Fatalf("read what the library rejects: %v", err)
		}
		if !reflect.DeepEqual(got, library) {
			t.Fatalf("read %+v, the library %+v", got, library)
		}
	})
}

func FuzzDecodeReadVersions(f *testing.F) {
	f.Add(EncodeBody(&ReadVersions{Refs: []Ref{{"v", "p", 3}}}))
	f.Fuzz(func(t *testing.T, data []byte) {
		got, err := kindByNumber[10].decodeBody(data)
		if err != nil {
			return
		}
		var library ReadVersions
		if err := format.Decode(data[1:], &library); err != nil || !reflect.DeepEqual(got, &library) {
			t.Fatalf("read %+v, the library %+v, %v", got, library, err)
		}
	})
}

// FuzzDecodeBody decodes random data as the body of every kind of command.
func FuzzDecodeBody(f *testing.F) {
	for _, kind := range kinds {
		f.Add(kind.Number, EncodeBody(kind.Body))
	}
	f.Fuzz(func(t *testing.T, number uint16, data []byte) {
		kind := kindByNumber[number]
		if kind == nil {
			return
		}
		body, err := kind.decodeBody(data)
		if err != nil || body == nil {
			return
		}
		again, err := kind.decodeBody(EncodeBody(body))
		if err != nil || !reflect.DeepEqual(again, body) {
			t.Fatalf("changed on the way: %+v, then %+v, %v", body, again, err)
		}
	})
}

func FuzzParseLeaf(f *testing.F) {
	f.Add(AuditRecord{
		Seq: 1, Index: 300, Time: 1 << 40, Principal: "user/a", Policies: []string{"p"}, Private: []byte{1},
	}.LeafBytes())
	f.Add(AuditRecord{}.LeafBytes())
	f.Fuzz(func(t *testing.T, data []byte) {
		r, err := ParseLeaf(data)
		if err != nil {
			return
		}
		if !bytes.Equal(r.LeafBytes(), data) {
			t.Fatalf("two forms of one record: %x and %x", data, r.LeafBytes())
		}
	})
}

func FuzzDecodeManifest(f *testing.F) {
	m := snapshot.Manifest{Index: 5, Files: []snapshot.File{{Name: "000001.sst", Size: 3, Sum: make([]byte, 32)}}}
	f.Add(snapshot.EncodeHeader(&m, 5, 1))
	f.Fuzz(func(t *testing.T, data []byte) {
		m, _, _, err := snapshot.ReadHeader(bytes.NewReader(data))
		if err != nil {
			return
		}
		for _, file := range m.Files {
			if strings.ContainsAny(file.Name, "/\x00") || file.Name == ".." || file.Size < 0 {
				t.Fatalf("file %+v", file)
			}
		}
	})
}

func FuzzDecodeMeta(f *testing.F) {
	f.Add(snapshot.EncodeMeta(&snapshot.Meta{ID: "1-2-3", Index: 2, Term: 1}))
	f.Fuzz(func(t *testing.T, data []byte) {
		if snap, err := snapshot.DecodeMeta(data); err == nil && !bytes.Equal(snapshot.EncodeMeta(snap), data) {
			t.Fatalf("two forms of one snapshot: %x", data)
		}
	})
}

func TestDecodersReject(t *testing.T) {
	good := writeCommand(&commandSamples()[2])
	entry := EncodeEntry(Entry{Time: 1, Records: [][]byte{good}})
	deep := append([]byte{BodyFormat}, bytes.Repeat([]byte{0x91}, 100_000)...)
	huge := []byte{EntryFormat, 0x92, 0x01, 0xdd, 0xff, 0xff, 0xff, 0xff}
	command := func(data []byte) error { _, err := DecodeCommand(data); return err }
	entries := func(data []byte) error { _, err := DecodeEntry(data); return err }
	body := func(kind uint16) func([]byte) error {
		return func(data []byte) error { return command(writeCommand(&storedCommand{Kind: kind, Body: data})) }
	}
	for _, c := range []struct {
		name    string
		decode  func([]byte) error
		data    []byte
		unknown bool
	}{
		{"empty command", command, nil, false},
		{"truncated command", command, good[:len(good)-1], false},
		{"command with a tail", command, append(bytes.Clone(good), 0), false},
		{"command too large", command, make([]byte, MaxRecord+1), false},
		{"command of another format", command, append([]byte{9}, good[1:]...), true},
		{"empty entry", entries, nil, false},
		{"truncated entry", entries, entry[:len(entry)-1], false},
		{"entry of another format", entries, append([]byte{9}, entry[1:]...), true},
		{"entry that claims 2^32 records", entries, huge, false},
		{"entry of too many records", entries, EncodeEntry(Entry{Records: make([][]byte, MaxRecords+1)}), false},
		{"body of an unknown kind", body(9999), []byte{1}, true},
		{"body of another format", body(10), []byte{9, 0x91, 0xc0}, true},
		{"body where none belongs", body(1), []byte{1}, false},
		{"empty body", body(10), nil, false},
		{"deep body", body(2), deep, false},
		{"body with one field more", body(75), []byte{BodyFormat, 0x92, 0xc3, 0xc3}, false},
	} {
		err := c.decode(c.data)
		_, unknown := errors.AsType[*UnknownFormatError](err)
		if err == nil || unknown != c.unknown || !unknown && !errors.Is(err, ErrMalformed) {
			t.Errorf("%s: %v", c.name, err)
		}
	}
}
