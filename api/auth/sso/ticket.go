package sso

import (
	"crypto/rand"
	"encoding/base64"
	"encoding/json"
	"strings"

	"github.com/hizo/hizo/api/auth/issuer"
	"github.com/hizo/hizo/crypto/aesgcm"
)

// Kinds of tickets. A ticket that was encrypted as one kind can't be decrypted as the other.
const (
	browserTicket = "browser"
	deviceTicket  = "device"
)

const maxTicket = 8 << 10 // maximum size in bytes

// ticket is the state of a login in progress. The client holds the ticket as a string: the ID, a
// dot, and the ticket's JSON, encrypted with AES-GCM and encoded as base64url.
type ticket struct {
	ID       string
	Provider uint64 // version of the provider's settings when the login began
	Expires  int64  // cluster time in Unix milliseconds
	Link     []byte `json:",omitempty"`

	Flow issuer.CodeFlow `json:",omitzero"`

	Device    issuer.DeviceFlow `json:",omitzero"`
	Interval  int64             `json:",omitempty"` // poll interval in milliseconds
	FirstPoll int64             `json:",omitempty"` // cluster time of the first poll, in Unix milliseconds
}

func (c *Cluster) newTicket(link []byte) *ticket {
	return &ticket{ID: rand.Text(), Provider: c.Version, Expires: c.Now + Lifetime.Milliseconds(), Link: link}
}

// cipher returns an AES-GCM cipher whose key is unique to one ticket. A shared key would be unsafe:
// by starting many logins, an attacker could exceed the number of messages that AES-GCM allows per
// key.
func (c *Cluster) cipher(id string) (*aesgcm.Cipher, error) {
	key, err := c.Key(id)
	if err != nil {
		return nil, err
	}
	defer clear(key)
	return aesgcm.New(key)
}

func (c *Cluster) seal(kind string, t *ticket) (string, error) {
	cipher, err := c.cipher(t.ID)
	if err != nil {
		return "", err
	}
	plain, err := json.Marshal(t)
	return t.ID + "." + base64.RawURLEncoding.EncodeToString(cipher.Seal(plain, []byte(kind))), err
}

func (c *Cluster) open(kind, text string) (*ticket, error) {
	if len(text) > maxTicket {
		return nil, reject(NotBegun)
	}
	id, encoded, _ := strings.Cut(text, ".")
	sealed, err := base64.RawURLEncoding.DecodeString(encoded)
	if err != nil {
		return nil, reject(NotBegun)
	}
	cipher, err := c.cipher(id)
	if err != nil {
		return nil, err
	}
	t := &ticket{}
	switch plain, err := cipher.Open(sealed, []byte(kind)); {
	case err != nil || json.Unmarshal(plain, t) != nil:
		return nil, reject(NotBegun)
	case t.Provider != c.Version:
		return nil, reject(Changed)
	case t.Expires <= c.Now:
		return nil, reject(TooLate)
	}
	return t, nil
}
