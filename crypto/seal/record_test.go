package seal_test

import (
	"bytes"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"os"
	"testing"

	"github.com/hizo/hizo/crypto/seal"
)

type hexBytes []byte

func (h *hexBytes) UnmarshalText(text []byte) (err error) {
	*h, err = hex.DecodeString(string(text))
	return err
}

func macWith(key []byte) seal.MAC {
	return func(message []byte) ([]byte, error) {
		if len(message) >= 256 {
			return nil, errors.New("the message is longer than seal.MAC promises")
		}
		mac := hmac.New(sha256.New, key)
		mac.Write(message)
		return mac.Sum(nil), nil
	}
}

// testdata/records.py has made the records. They must open forever, and only as they are.
func TestGoldenRecords(t *testing.T) {
	var golden []struct {
		Handle                      seal.Handle
		Key, AAD, Plaintext, Record hexBytes
	}
	text, err := os.ReadFile("testdata/records.json")
	if err = errors.Join(err, json.Unmarshal(text, &golden)); err != nil || len(golden) == 0 {
		t.Fatal("no records:", err)
	}
	for _, g := range golden {
		mac := macWith(g.Key)
		if got, err := seal.UnwrapHMAC(mac, g.Handle, g.Record, g.AAD); err != nil || !bytes.Equal(got, g.Plaintext) {
			t.Errorf("%s: %x, %v", g.Handle, got, err)
		}
		refuses := func(what string, mac seal.MAC, h seal.Handle, record, aad []byte) {
			if _, err := seal.UnwrapHMAC(mac, h, record, aad); !errors.Is(err, seal.ErrAuth) {
				t.Errorf("%s, %s: %v", g.Handle, what, err)
			}
		}
		refuses("another key", macWith([]byte("other")), g.Handle, g.Record, g.AAD)
		refuses("another handle", mac, "other", g.Record, g.AAD)
		refuses("another aad", mac, g.Handle, g.Record, append(g.AAD, 0))
		for i := range g.Record {
			changed := bytes.Clone(g.Record)
			changed[i] ^= 1
			refuses("a changed bit", mac, g.Handle, changed, g.AAD)
			refuses("cut short", mac, g.Handle, g.Record[:i], g.AAD)
		}
	}
}

// The IV is fixed, so no record key may be used twice.
func TestEachRecordHasItsOwnKey(t *testing.T) {
	mac, plaintext, tags := macWith([]byte("key")), make([]byte, seal.MaxPlaintext), map[string]bool{}
	for range 10 {
		record, err := seal.WrapHMAC(mac, seal.Local, plaintext, nil)
		if err != nil || len(record) != seal.MaxRecord {
			t.Fatalf("%d bytes, %v", len(record), err)
		}
		if got, err := seal.UnwrapHMAC(mac, seal.Local, record, nil); err != nil || !bytes.Equal(got, plaintext) {
			t.Fatal("the record does not open:", err)
		}
		tags[string(record[len(record)-seal.TagSize:])] = true
	}
	if len(tags) != 10 {
		t.Errorf("10 records have %d keys", len(tags))
	}
}

func TestRecordErrors(t *testing.T) {
	if _, err := seal.WrapHMAC(macWith(nil), seal.Local, make([]byte, seal.MaxPlaintext+1), nil); !errors.Is(err,
		seal.ErrTooLarge) {
		t.Errorf("too long: %v", err)
	}
	short := func([]byte) ([]byte, error) { return make([]byte, 16), nil } // AES would accept this key
	if _, err := seal.WrapHMAC(short, seal.Local, nil, nil); !errors.As(err, new(*seal.UnsupportedError)) {
		t.Errorf("a short HMAC: %v", err)
	}
	away := func([]byte) ([]byte, error) { return nil, seal.ErrDevice }
	if _, err := seal.UnwrapHMAC(away, seal.Local, bytes.Repeat([]byte{seal.FormatHMAC}, 64),
		nil); err != seal.ErrDevice {
		t.Errorf("a missing device passes for a bad record: %v", err)
	}
}
