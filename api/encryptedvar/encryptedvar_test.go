package encryptedvar_test

import (
	"bytes"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"flag"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/hizo/hizo/api/encryptedvar"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/crypto/hybrid"
	"github.com/hizo/hizo/crypto/secret"
)

var update = flag.Bool("update", false, "write the golden files")

var target = encryptedvar.Target{
	Cluster: [16]byte(bytes.Repeat([]byte{0xab}, 16)), Vault: "ml", Pipeline: "train", Variable: "DB_PASSWORD",
}

// keyOf returns the key derived from a seed that repeats the given byte.
func keyOf(t testing.TB, seed byte) *hybrid.Key {
	t.Helper()
	k, err := hybrid.DeriveKey(secret.New(bytes.Repeat([]byte{seed}, 32)))
	if err != nil {
		t.Fatal(err)
	}
	return k
}

func make1(t testing.TB, k *hybrid.Key, p encryptedvar.Target, value string) *encryptedvar.Variable {
	t.Helper()
	s, err := encryptedvar.New(k.Public(), p, 2_000_000_000, secret.New([]byte(value)))
	if err != nil {
		t.Fatal(err)
	}
	back, err := encryptedvar.Parse(s.Text())
	if err != nil || back.Text() != s.Text() || back.KeyID != s.KeyID || back.Nonce != s.Nonce || back.Expires != s.Expires ||
		back.Digest() != s.Digest() {
		t.Fatalf("%+v is read as %+v, %v", s, back, err)
	}
	return back
}

func TestOpensOnlyForItsTarget(t *testing.T) {
	k := keyOf(t, 1)
	s := make1(t, k, target, "hunter2")
	value, err := s.Open(k, target)
	if err != nil || string(value.Reveal()) != "hunter2" {
		t.Fatalf("Open: %v", err)
	}
	for what, change := range map[string]func(*encryptedvar.Target){
		"cluster":   func(p *encryptedvar.Target) { p.Cluster[15]++ },
		"vault":     func(p *encryptedvar.Target) { p.Vault = "mm" },
		"pipeline":  func(p *encryptedvar.Target) { p.Pipeline = "train2" },
		"variable":  func(p *encryptedvar.Target) { p.Variable = "DB_PASSWORDS" },
		"border":    func(p *encryptedvar.Target) { p.Vault, p.Pipeline = "mlt", "rain" },
		"no target": func(p *encryptedvar.Target) { *p = encryptedvar.Target{} },
	} {
		other := target
		change(&other)
		if _, err := s.Open(k, other); !errors.Is(err, encryptedvar.ErrOpen) {
			t.Errorf("another %s: %v", what, err)
		}
	}
	if _, err := s.Open(keyOf(t, 2), target); !errors.Is(err, encryptedvar.ErrOpen) {
		t.Errorf("another key: %v", err)
	}
	twin := make1(t, k, target, "hunter2")
	if twin.Nonce == s.Nonce || twin.Digest() == s.Digest() {
		t.Error("two encryptions are equal")
	}
}

// Every bit of the header, the encapsulated key and the ciphertext is authenticated.
func TestEveryBitCounts(t *testing.T) {
	k := keyOf(t, 1)
	s := make1(t, k, target, "hunter2")
	raw, err := base64.RawURLEncoding.DecodeString(strings.TrimPrefix(s.Text(), encryptedvar.Prefix))
	if err != nil {
		t.Fatal(err)
	}
	step := 7 // flip one bit in nearly every byte
	for bit := 0; bit < len(raw)*8; bit += step {
		flipped := bytes.Clone(raw)
		flipped[bit/8] ^= 1 << (bit % 8)
		bad, err := encryptedvar.Parse(encryptedvar.Prefix + base64.RawURLEncoding.EncodeToString(flipped))
		if err != nil {
			continue
		}
		if _, err := bad.Open(k, target); !errors.Is(err, encryptedvar.ErrOpen) {
			t.Fatalf("with bit %d changed: %v", bit, err)
		}
	}
}

// A ciphertext has only one encoding, so its digest in the audit log identifies it.
func TestOneSpelling(t *testing.T) {
	at := target
	text := make1(t, keyOf(t, 1), at, "hunter2").Text()
	digits := strings.TrimPrefix(text, encryptedvar.Prefix)
	for len(digits)%4 == 0 { // complete base64 groups have no unused bits
		at.Variable += "X"
		text = make1(t, keyOf(t, 1), at, "hunter2").Text()
		digits = strings.TrimPrefix(text, encryptedvar.Prefix)
	}
	last := digits[len(digits)-1]
	for what, bad := range map[string]string{
		"empty":          "",
		"prefix alone":   encryptedvar.Prefix,
		"upper prefix":   strings.ToUpper(encryptedvar.Prefix) + digits,
		"version 2":      "hizo:v2:" + digits,
		"space":          " " + text,
		"newline":        text + "\n",
		"newline inside": text[:100] + "\n" + text[100:],
		"padding":        text + "==",
		"standard set":   encryptedvar.Prefix + strings.NewReplacer("-", "+", "_", "/").Replace(digits) + "+",
		"loose bits":     encryptedvar.Prefix + digits[:len(digits)-1] + string(next(last)),
		"half":           text[:len(text)/2],
		"NUL":            text + "\x00",
		"over-long":      text + strings.Repeat("A", encryptedvar.MaxText),
	} {
		if _, err := encryptedvar.Parse(bad); !errors.Is(err, encryptedvar.ErrFormat) {
			t.Errorf("%s: %v", what, err)
		}
	}
}

// next returns the base64 digit that differs from c only in the lowest bit. If c is the last digit
// of an incomplete base64 group, that bit carries no data.
func next(c byte) byte {
	const alphabet = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_"
	return alphabet[strings.IndexByte(alphabet, c)^1]
}

// A ciphertext's length reveals only the padding bucket, not the length of the value.
func TestLengthsAreHidden(t *testing.T) {
	k := keyOf(t, 1)
	lengths := map[int]string{}
	for _, c := range []struct{ from, to int }{
		{0, 252}, {253, 508}, {509, 1020}, {1021, 2044}, {2045, 4092}, {4093, 8188}, {
			encryptedvar.MaxValue - 3, encryptedvar.MaxValue,
		},
	} {
		a, b := make1(t, k, target, strings.Repeat("x", c.from)), make1(t, k, target, strings.Repeat("x", c.to))
		if len(a.Text()) != len(b.Text()) {
			t.Errorf("values of %d and %d bytes differ in length", c.from, c.to)
		}
		if twin, ok := lengths[len(a.Text())]; ok {
			t.Errorf("%d bytes are as long as %s", c.from, twin)
		}
		lengths[len(a.Text())] = fmt.Sprint(c.from)
		for _, s := range []struct {
			*encryptedvar.Variable
			n int
		}{{a, c.from}, {b, c.to}} {
			if value, err := s.Open(k, target); err != nil || value.Len() != s.n {
				t.Errorf("%d bytes: %v", s.n, err)
			}
		}
	}
	longest := target
	longest.Vault, longest.Pipeline, longest.Variable = strings.Repeat("v", name.MaxVault), strings.Repeat("p",
		name.MaxPipeline), strings.Repeat("V", name.MaxVariable)
	if n := len(make1(t, k, longest, strings.Repeat("x", encryptedvar.MaxValue)).Text()); n != encryptedvar.MaxText {
		t.Errorf("the longest text has %d bytes, the bound is %d", n, encryptedvar.MaxText)
	}
	if _, err := encryptedvar.New(k.Public(), target,
		1, secret.New(make([]byte, encryptedvar.MaxValue+1))); !errors.Is(err, encryptedvar.ErrTooLarge) {
		t.Errorf("too large a value: %v", err)
	}
	if _, err := encryptedvar.New([]byte("no key"), target, 1, secret.New([]byte("x"))); !errors.Is(err,
		hybrid.ErrPublicKey) {
		t.Errorf("no key: %v", err)
	}
	bad := target
	bad.Variable = "A=B"
	if _, err := encryptedvar.New(k.Public(), bad, 1, secret.New([]byte("x"))); !errors.Is(err, name.ErrNotCanonical) {
		t.Errorf("no variable: %v", err)
	}
}

func TestCheckExpiry(t *testing.T) {
	now := time.Unix(1_800_000_000, 0)
	for seconds, ok := range map[int64]bool{
		-1: false, 0: false, 1: true, int64(encryptedvar.MaxLifetime / time.Second): true,
		int64(encryptedvar.MaxLifetime/time.Second) + 1: false,
	} {
		if err := encryptedvar.CheckExpiry(now, now.Unix()+seconds); (err == nil) != ok {
			t.Errorf("in %d s: %v", seconds, err)
		}
	}
}

const vectorFile = "testdata/vectors.txt"

func vectors(t testing.TB) map[string]string {
	t.Helper()
	data, err := os.ReadFile(vectorFile)
	if err != nil {
		t.Fatal(err)
	}
	vector := map[string]string{}
	for line := range strings.Lines(string(data)) {
		n, value, _ := strings.Cut(strings.TrimSpace(line), " ")
		vector[n] = value
	}
	return vector
}

// The test vectors of docs/reference/formats.md must keep decrypting, because third-party
// implementations rely on them.
func TestVectors(t *testing.T) {
	k := keyOf(t, 1)
	if *update {
		s := make1(t, k, target, "hunter2")
		out := fmt.Sprintf("seed %x\nkey-id %x\nnonce %x\nexpires %d\ncluster %x\ntarget %s/%s %s\nvalue %q\ntext %s\n",
			bytes.Repeat([]byte{1}, 32), s.KeyID, s.Nonce, s.Expires, target.Cluster, target.Vault, target.Pipeline,
			target.Variable, "hunter2", s.Text())
		if err := os.MkdirAll("testdata", 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(vectorFile, []byte(out), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	vector := vectors(t)
	s, err := encryptedvar.Parse(vector["text"])
	if err != nil {
		t.Fatal(err)
	}
	if hex.EncodeToString(s.KeyID[:]) != vector["key-id"] || hex.EncodeToString(s.Nonce[:]) != vector["nonce"] ||
		fmt.Sprint(s.Expires) != vector["expires"] {
		t.Errorf("the head is read as %+v", s)
	}
	value, err := s.Open(k, target)
	if err != nil || fmt.Sprintf("%q", value.Reveal()) != vector["value"] {
		t.Errorf("opens as %q, %v", value.Reveal(), err)
	}
	if vector["seed"] != strings.Repeat("01", 32) {
		t.Error("the vectors are of another key")
	}
}

func FuzzParse(f *testing.F) {
	k := keyOf(f, 1)
	text := vectors(f)["text"] // a fixed vector, so that all fuzz workers use the same text
	f.Add(text)
	f.Add(text[:len(text)-4])
	f.Add(strings.Replace(text, "A", "B", 1))
	f.Add(encryptedvar.Prefix + strings.Repeat("A", 2000))
	f.Add("hizo:v2:" + text)
	f.Add(encryptedvar.Prefix + "AAAA" + text[len(encryptedvar.Prefix)+4:]) // names another key
	f.Fuzz(func(t *testing.T, s string) {
		parsed, err := encryptedvar.Parse(s)
		if err != nil {
			if !errors.Is(err, encryptedvar.ErrFormat) {
				t.Fatalf("%T: %v", err, err)
			}
			return
		}
		if parsed.Text() != s || parsed.Expires <= 0 {
			t.Errorf("%q is read as %+v", s, parsed)
		}
		if value, err := parsed.Open(k, target); err == nil && s != text {
			t.Errorf("%q opens as %q", s, value.Reveal())
		}
	})
}
