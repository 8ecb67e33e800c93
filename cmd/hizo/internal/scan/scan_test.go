package scan

import (
	"archive/tar"
	"archive/zip"
	"bytes"
	"compress/gzip"
	"compress/zlib"
	"context"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/klauspost/compress/zstd"
	"github.com/pierrec/lz4/v4"
)

const token = "hf_q7RkT2vXw9LmZp4sYb8NcJd3GhU6aEf1Ko"

var codecs = []string{"gzip", "zlib", "zstd", "LZ4"}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func scanner(t testing.TB, texts ...string) *Scanner {
	t.Helper()
	var values []Value
	for _, text := range texts {
		values = append(values, Value{"TOKEN", []byte(text)})
	}
	s, skipped := New(values)
	if len(skipped) > 0 {
		t.Fatalf("skipped %v", skipped)
	}
	return s
}

func scanBytes(t testing.TB, s *Scanner, file []byte) Result {
	t.Helper()
	return scanFile(t, s, "", file)
}

func scanFile(t testing.TB, s *Scanner, name string, file []byte) Result {
	t.Helper()
	var read int64
	result, err := s.Scan(context.Background(), name, bytes.NewReader(file), int64(len(file)), func(n int64) { read += n })
	check(t, err)
	if read != int64(len(file)) {
		t.Errorf("progress adds up to %d of %d bytes", read, len(file))
	}
	return result
}

func expect(t *testing.T, got, want Result) {
	t.Helper()
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got  %+v\nwant %+v", got, want)
	}
}

func noise(seed byte, n int) []byte {
	b := make([]byte, n)
	_, _ = rand.NewChaCha8([32]byte{seed}).Read(b)
	return b
}

func write(t testing.TB, w io.Writer, b []byte) {
	t.Helper()
	_, err := w.Write(b)
	check(t, err)
}

func compress(t testing.TB, codec string, b []byte) []byte {
	t.Helper()
	var out bytes.Buffer
	var w io.WriteCloser
	switch codec {
	case "gzip":
		w = gzip.NewWriter(&out)
	case "zlib":
		w = zlib.NewWriter(&out)
	case "LZ4":
		w = lz4.NewWriter(&out)
	case "zstd":
		var err error
		w, err = zstd.NewWriter(&out, zstd.WithEncoderConcurrency(1), zstd.WithWindowSize(1<<17))
		check(t, err)
	}
	write(t, w, b)
	check(t, w.Close())
	return out.Bytes()
}

type member struct {
	name string
	data []byte
}

// zipped stores members whose names end with ".pkl", and compresses the others.
func zipped(t testing.TB, members ...member) []byte {
	t.Helper()
	var out bytes.Buffer
	z := zip.NewWriter(&out)
	for _, m := range members {
		h := &zip.FileHeader{Name: m.name, Method: zip.Deflate}
		if strings.HasSuffix(m.name, ".pkl") {
			h.Method = zip.Store
		}
		w, err := z.CreateHeader(h)
		check(t, err)
		write(t, w, m.data)
	}
	check(t, z.Close())
	return out.Bytes()
}

func tarred(t testing.TB, members ...member) []byte {
	t.Helper()
	var out bytes.Buffer
	w := tar.NewWriter(&out)
	for _, m := range members {
		check(t, w.WriteHeader(&tar.Header{Name: m.name, Size: int64(len(m.data))}))
		write(t, w, m.data)
	}
	check(t, w.Close())
	return out.Bytes()
}

func TestOneMatchForEachOccurrence(t *testing.T) {
	s := scanner(t, token+"\n")
	for _, c := range []struct {
		text string
		want Match
	}{
		{token, Match{}},
		{hex.EncodeToString([]byte(token)), Match{Encoding: "hex"}},
		{base64.StdEncoding.EncodeToString([]byte(token)), Match{Encoding: "base64"}},
		{token[3:20] + "\x1b[0m" + token[20:], Match{Partial: true}},
		{token[21:], Match{Partial: true}},
	} {
		c.want.Offset, c.want.Line = 4, 2
		expect(t, scanBytes(t, s, []byte("a\nb="+c.text)), Result{Matches: []Match{c.want}})
	}
}

func TestSpellingsOfPunctuation(t *testing.T) {
	s := scanner(t, "pä/ss&<word")
	for _, text := range []string{`p\u00e4/ss&<word`, `pä\/ss&<word`, "pä/ss&amp;&lt;word", "p%C3%A4%2Fss%26%3Cword"} {
		if got := scanBytes(t, s, []byte(text)); len(got.Matches) != 1 {
			t.Errorf("%s: got %+v", text, got)
		}
	}
}

func TestLargeStoredMembers(t *testing.T) {
	// The archive's own search pauses during a member, and must resume for what follows it.
	data := slices.Concat(make([]byte, 5*maxPeek), []byte(token))
	for _, file := range [][]byte{zipped(t, member{"a.pkl", data}), tarred(t, member{"a.pkl", data})} {
		expect(t, scanBytes(t, scanner(t, token), slices.Concat(file, data[5*maxPeek:], data)), Result{Matches: []Match{
			{Inside: []string{"a.pkl"}, Offset: 5 * maxPeek},
			{Offset: int64(len(file))},
			{Offset: int64(len(file) + len(data))},
		}})
	}
}

func TestValueAcrossBufferBorders(t *testing.T) {
	// The long value exceeds the history that a layer keeps for its decoders.
	for _, value := range []string{"s3cr3t!x", "fifteen-bytes-1", "pässwort", "ein-längeres-passwort", token, hex.EncodeToString(noise(1, history*3/4))} {
		s := scanner(t, value)
		for _, cut := range []int{0, 1, 2, 3, 4, 5, 6, 7, len(value) - 1, len(value)} {
			file := bytes.Repeat([]byte("-------\n"), (bufferSize+2*maxPeek)/8)
			var want Result
			step := (len(value)/chunkSize + 1) * chunkSize
			for border := maxPeek; border < len(file); border += step {
				copy(file[border-cut:], value)
				line := 1 + bytes.Count(file[:border-cut], []byte("\n"))
				want.Matches = append(want.Matches, Match{Offset: int64(border - cut), Line: line})
			}
			expect(t, scanBytes(t, s, file), want)
		}
	}
}

func TestStreamAcrossBufferBorder(t *testing.T) {
	s := scanner(t, token)
	text := []byte(strings.Repeat("line\n", 100) + token)
	streams := map[string][]byte{"ZIP": zipped(t, member{"a.pkl", text})}
	for _, codec := range codecs {
		streams[codec] = compress(t, codec, text)
	}
	for codec, stream := range streams {
		for _, cut := range []int{0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 31, len(stream) - 1, 35 + len(text) + 2} {
			inside := fmt.Sprintf("%s at %d", codec, maxPeek-cut)
			if codec == "ZIP" {
				inside = "a.pkl"
			}
			file := slices.Concat(make([]byte, maxPeek-cut), stream, []byte("other data"))
			expect(t, scanBytes(t, s, file), Result{Matches: []Match{{Inside: []string{inside}, Offset: 500, Line: 101}}})
		}
	}
}

func TestValueAcrossConcatenatedStreams(t *testing.T) {
	s := scanner(t, "s3cr3t!x")
	for _, codec := range []string{"gzip", "zstd", "LZ4"} {
		file := slices.Concat(compress(t, codec, []byte("s3cr")), compress(t, codec, []byte("3t!x")))
		expect(t, scanBytes(t, s, file), Result{Matches: []Match{{Inside: []string{codec}, Line: 1}}})
	}
}

func TestNestedArchives(t *testing.T) {
	// The checkpoint holds what looks like the end of a member.
	checkpoint := zipped(t, member{"data.pkl", []byte(zipDescriptor + "\x00" + token)}, member{"empty.pkl", nil})
	file := compress(t, "gzip", tarred(t, member{token + "/model.pt", checkpoint}))
	expect(t, scanBytes(t, scanner(t, token), file), Result{Matches: []Match{
		{Inside: []string{"gzip", "***/model.pt", "data.pkl"}, Offset: 5},
		{Inside: []string{"gzip"}}, // the member's name
	}})
}

func TestCompressedDataInBase64(t *testing.T) {
	s := scanner(t, token)
	for _, codec := range codecs {
		var lines string
		for pad := range 3 { // one stream on each line, with each kind of padding
			lines += base64.StdEncoding.EncodeToString(compress(t, codec, []byte(token+strings.Repeat(token[3:9], 40)+"xyz"[:pad]))) + "\n"
		}
		for _, text := range []string{lines, "data:\n  " + lines + "b", strings.NewReplacer("\n", `\n`, "/", `\/`).Replace(lines)} {
			if r := scanBytes(t, s, []byte(text)); len(r.Matches) != 3 || len(r.Unread) > 0 {
				t.Errorf("%s: %+v", codec, r)
			}
		}
	}
	expect(t, scanBytes(t, s, base64.StdEncoding.AppendEncode(nil, noise(1, 2<<20))), Result{})
}

func TestRandomDataIsClean(t *testing.T) {
	expect(t, scanBytes(t, scanner(t, token), noise(2, 16<<20)), Result{})
}

func TestDamagedStreamIsSearchedUpToTheDamage(t *testing.T) {
	s := scanner(t, token)
	text := []byte(token + hex.EncodeToString(noise(3, 200<<10)))
	for _, codec := range []string{"gzip", "zlib", "zstd"} {
		stream := compress(t, codec, text)
		expect(t, scanBytes(t, s, stream[:len(stream)-100]), Result{
			Matches: []Match{{Inside: []string{codec}, Line: 1}},
			Unread:  []Unread{{Format: codec, Reason: "damaged"}},
		})
	}
	for _, codec := range codecs {
		stream := compress(t, codec, text)
		for _, missing := range []int{1, 4, 8, 1000} {
			got := scanBytes(t, s, slices.Concat([]byte("header"), stream[:len(stream)-missing]))
			expect(t, Result{Unread: got.Unread}, Result{Unread: []Unread{{Format: codec, Reason: "damaged"}}})
		}
	}
}

func TestUnreadZipMembers(t *testing.T) {
	s := scanner(t, token)
	for _, c := range []struct {
		offset int
		set    byte
		want   Unread
	}{
		{6, 9, Unread{Format: "ZIP", Reason: "encrypted"}},
		{8, 9, Unread{Format: "ZIP method 9", Reason: "not supported"}},
		{zipHeaderLen + 1, 7, Unread{Format: "ZIP", Reason: "damaged"}},
	} {
		file := zipped(t, member{"a", []byte("text")}, member{"b", []byte(token)})
		file[c.offset], c.want.Inside = c.set, []string{"a"}
		expect(t, scanBytes(t, s, file), Result{Matches: []Match{{Inside: []string{"b"}, Line: 1}}, Unread: []Unread{c.want}})
	}
}

func TestLimits(t *testing.T) {
	s := scanner(t, token)
	s.baseBudget = 1 << 20
	deep := []byte("text")
	for range maxDepth + 1 {
		deep = compress(t, "gzip", deep)
	}
	zeros := compress(t, "gzip", make([]byte, 1<<20))
	for name, file := range map[string][]byte{
		"depth":        deep,
		"size":         compress(t, "gzip", bytes.Repeat(zeros, 10_000)),
		"false starts": bytes.Repeat([]byte("\x78\x9c\x07"), 100_000),
		"window":       []byte(zstdMagic + "\x00\x98\x09\x00\x00a"),
	} {
		got := scanBytes(t, s, append(file, token...))
		if len(got.Matches) != 1 || !slices.ContainsFunc(got.Unread, func(u Unread) bool { return u.Reason == "limit reached" }) {
			t.Errorf("%s: got %+v, want the raw value and a limit", name, got)
		}
	}
	if got := scanBytes(t, s, bytes.Repeat([]byte(token), 10_000)); len(got.Matches) != maxReports {
		t.Errorf("got %d matches, want %d", len(got.Matches), maxReports)
	}
}

func TestReadErrors(t *testing.T) {
	s := scanner(t, token)
	if _, err := s.Scan(t.Context(), "", strings.NewReader("short"), 100, nil); err == nil {
		t.Error("no error for a file that became shorter")
	}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	if _, err := s.Scan(ctx, "", bytes.NewReader(noise(4, 1<<20)), 1<<20, func(int64) { cancel() }); !errors.Is(err, context.Canceled) {
		t.Errorf("got %v after cancellation", err)
	}
}

func TestSkippedValues(t *testing.T) {
	for _, c := range []struct {
		name, value string
		skipped     bool
	}{
		{"PASSWORD", "1234567", true},
		{"username", "postgres", true},
		{"AWS_ACCESS_KEY_ID", "AKIAIOSFODNN7EXAMPLE", true},
		{"APP_ENV", "production", true},
		{"MLFLOW_TRACKING_URI", "http://localhost:5000", true},
		{"PASSWORD", "postgres", false},
		{"GHOST", "correct horse", false},
		{"DATABASE", "postgres://app:s3cr3t-pw@db/app", false},
		{"HOOK", "https://example.com/hooks/" + token, false},
	} {
		if _, skipped := New([]Value{{c.name, []byte(c.value)}}); (len(skipped) > 0) != c.skipped {
			t.Errorf("%s=%s: skipped = %v", c.name, c.value, skipped)
		}
	}
}

// Two credentials of the same kind share text, which must not match. Their secret parts must.
func TestOnlySecretPartsMatch(t *testing.T) {
	b64 := base64.StdEncoding.EncodeToString
	shared := b64(noise(5, 48))
	pem := func(kind, body string) string {
		return "-----BEGIN " + kind + "-----\n" + shared + "\n" + body + "\n-----END " + kind + "-----\n"
	}
	for name, build := range map[string]func(secret string) string{
		"prefix":     func(s string) string { return "AGE-SECRET-KEY-1" + s },
		"JWT":        func(s string) string { return "eyJhbGciOiJIUzI1NiJ9.eyJzdWIiOiJhcHAiLCJleHAiOjF9." + s },
		"URL":        func(s string) string { return "postgres://application:" + s + "@db.example.com:5432/training" },
		"PEM":        func(s string) string { return pem("PRIVATE KEY", s) + pem("CERTIFICATE", b64(noise(6, 48))) },
		"base64 PEM": func(s string) string { return b64([]byte(pem("PRIVATE KEY", s))) },
		"JSON": func(s string) string {
			return fmt.Sprintf("{\n\"type\": \"service_account\",\n\"private_key\": %q\n}", pem("PRIVATE KEY", s))
		},
	} {
		ours, theirs := hex.EncodeToString(noise(7, 24)), hex.EncodeToString(noise(8, 24))
		s := scanner(t, build(ours))
		if got := scanBytes(t, s, []byte(build(theirs))); len(got.Matches) > 0 {
			t.Errorf("%s: another credential matches: %+v", name, got)
		}
		if got := scanBytes(t, s, []byte(ours)); len(got.Matches) != 1 || !got.Matches[0].Partial {
			t.Errorf("%s: got %+v for the secret part", name, got)
		}
	}
	s := scanner(t, "/mnt/shared/checkpoints/llama-8b/run-one")
	expect(t, scanBytes(t, s, []byte("/mnt/shared/checkpoints/llama-8b/run-two")), Result{})
}

func TestZlibWithSmallWindow(t *testing.T) {
	file := compress(t, "zlib", []byte(strings.Repeat(token[:9]+" ", 50)+token))
	want := scanBytes(t, scanner(t, token), file)
	if len(want.Matches) != 1 || len(want.Matches[0].Inside) != 1 {
		t.Fatalf("got %+v", want)
	}
	for _, header := range []string{"\x68\x81", "\x48\x89", "\x18\x95"} {
		copy(file, header)
		expect(t, scanBytes(t, scanner(t, token), file), want)
		expect(t, scanBytes(t, scanner(t, token), []byte(header+strings.Repeat("plain text ", 50))), Result{})
	}
}

func TestRedact(t *testing.T) {
	got := scanner(t, token).Redact("out/" + token + "/" + hex.EncodeToString([]byte(token)) + ".log/a-" + token[:len(token)-1] + "/b")
	if want := "out/***/***/***/b"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
