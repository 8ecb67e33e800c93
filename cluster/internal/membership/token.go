package membership

import (
	"bytes"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"fmt"
	"net"
	"strings"
	"time"

	"github.com/hizo/hizo/cluster/internal/directory"
	"github.com/hizo/hizo/cluster/internal/replica"
	"github.com/hizo/hizo/crypto/aad"
	"github.com/hizo/hizo/fsm"
)

// JoinToken is a decoded join token. Its text form is:
//
//	"hizojoin_" base64url( format(1) cluster(16) secret(32) { key(32) length(1) addr } … check(4) )
//
// A token is single-use, and admits only the node with a given ID and key. It lists the addresses
// and keys of members, so that the new node sends the secret only to real members. The check field
// is a truncated SHA-256 that detects typos.
type JoinToken struct {
	cluster [16]byte
	Secret  [32]byte
	members []directory.Peer // members' addresses and keys, without IDs
}

const (
	joinPrefix = "hizojoin_"
	joinFormat = 1

	maxTokenMembers = 16 // maximum members listed in a token; the new node needs to reach only one
	maxTokenText    = 8 << 10
	// MaxJoinMessage is the maximum size of a join request, in bytes. It is enough for a public
	// key, three short strings and a secret.
	MaxJoinMessage = 4 << 10
)

var errTokenText = errors.New("not a join token: it is mistyped or cut short")

func (t JoinToken) Text() string {
	b := append([]byte{joinFormat}, t.cluster[:]...)
	b = append(b, t.Secret[:]...)
	for _, m := range t.members {
		if len(m.Addr) > 255 {
			continue
		}
		b = append(b, m.Key[:]...)
		b = append(b, byte(len(m.Addr)))
		b = append(b, m.Addr...)
	}
	sum := sha256.Sum256(b)
	return joinPrefix + base64.RawURLEncoding.EncodeToString(append(b, sum[:4]...))
}

func ParseJoinToken(text string) (JoinToken, error) {
	var t JoinToken
	encoded, ok := strings.CutPrefix(strings.TrimSpace(text), joinPrefix)
	// reject line breaks here, because the base64 decoder would silently skip them
	if !ok || len(encoded) > maxTokenText || strings.ContainsAny(encoded, "\r\n") {
		return t, errTokenText
	}
	b, err := base64.RawURLEncoding.Strict().DecodeString(encoded)
	if err != nil || len(b) < 1+16+32+4 {
		return t, errTokenText
	}
	body, check := b[:len(b)-4], b[len(b)-4:]
	if sum := sha256.Sum256(body); !bytes.Equal(sum[:4], check) {
		return t, errTokenText
	}
	if body[0] != joinFormat {
		return t, fmt.Errorf("join token of format %d: made by another version of Hizo", body[0])
	}
	copy(t.cluster[:], body[1:])
	copy(t.Secret[:], body[17:])
	for rest := body[49:]; len(rest) > 0; {
		if len(rest) < 33 || len(rest) < 33+int(rest[32]) {
			return t, errTokenText
		}
		m := directory.Peer{Addr: string(rest[33 : 33+int(rest[32])])}
		copy(m.Key[:], rest)
		if _, _, err := net.SplitHostPort(m.Addr); err != nil || len(t.members) == maxTokenMembers {
			return t, errTokenText
		}
		t.members = append(t.members, m)
		rest = rest[33+int(rest[32]):]
	}
	if len(t.members) == 0 {
		return t, errTokenText
	}
	return t, nil
}

func joinHash(cluster [16]byte, secret []byte) []byte {
	sum := sha256.Sum256(aad.Tuple("hizo/join/v1", cluster[:], secret))
	return sum[:]
}

// NewJoinToken creates a join token for the node with the given ID and key fingerprint. It also
// returns the record that activates the token, which the caller authorizes and proposes. If
// nonVoter is true, the node stays a non-voter until it is promoted explicitly.
func (mm *Manager) NewJoinToken(
	node string, fingerprint [32]byte, ttl time.Duration, nonVoter bool,
) (string, fsm.JoinTokenPut, error) {
	if !isNodeName(node) {
		return "", fsm.JoinTokenPut{}, errNodeName
	}
	cl, _ := mm.store.Cluster()
	t := JoinToken{cluster: cl.ID}
	rand.Read(t.Secret[:])
	for _, m := range mm.store.Members() {
		if replica.IsTrusted(m) && len(t.members) < maxTokenMembers {
			t.members = append(t.members, directory.Peer{Addr: m.PeerAddr, Key: sha256.Sum256(m.Key)})
		}
	}
	stored := fsm.JoinToken{
		Hash: joinHash(cl.ID, t.Secret[:]), Node: node, Fingerprint: fingerprint[:],
		Expires: mm.replica.Now().Add(ttl).UnixMilli(), NonVoter: nonVoter,
	}
	var err error
	if stored.MAC, err = mm.keys.ComputeMAC(stored); err != nil {
		return "", fsm.JoinTokenPut{}, err
	}
	return t.Text(), fsm.JoinTokenPut{JoinToken: stored}, nil
}
