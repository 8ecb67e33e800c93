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

	"github.com/hizo/hizo/cluster/internal/replica"
	"github.com/hizo/hizo/crypto/aad"
	"github.com/hizo/hizo/fsm"
)

// A join token, as text:
//
//	"hizojoin_" base64url( format(1) cluster(16) secret(32) { key(32) length(1) addr } … check(4) )
//
// It admits one node, named by id and key, once. The addresses and keys are those of members, so that the new node gives the
// secret to nobody else. check is the front of a SHA-256, and finds typing errors.
type JoinToken struct {
	cluster [16]byte
	Secret  [32]byte
	members []replica.Peer // without ids
}

const (
	joinPrefix = "hizojoin_"
	joinFormat = 1

	maxTokenMembers = 16 // the new node needs one that answers
	maxTokenText    = 8 << 10
	MaxJoinMessage  = 4 << 10 // from a stranger: a key, three short texts and a secret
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
	if !ok || len(encoded) > maxTokenText || strings.ContainsAny(encoded, "\r\n") { // package base64 would skip these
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
		m := replica.Peer{Addr: string(rest[33 : 33+int(rest[32])])}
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

// NewJoinToken makes a token for the node with this id and key fingerprint, and the record that makes the token valid, which
// the caller authorises and proposes. With nonVoter the node gets no vote until somebody gives it one.
func (r *Manager) NewJoinToken(node string, fingerprint [32]byte, ttl time.Duration, nonVoter bool) (string, fsm.JoinTokenPut, error) {
	if !isNodeName(node) {
		return "", fsm.JoinTokenPut{}, errNodeName
	}
	cl, _ := r.store.Cluster()
	t := JoinToken{cluster: cl.ID}
	rand.Read(t.Secret[:])
	for _, m := range r.store.Members() {
		if replica.IsTrusted(m) && len(t.members) < maxTokenMembers {
			t.members = append(t.members, replica.Peer{Addr: m.PeerAddr, Key: sha256.Sum256(m.Key)})
		}
	}
	stored := fsm.JoinToken{
		Hash: joinHash(cl.ID, t.Secret[:]), Node: node, Fingerprint: fingerprint[:],
		Expires: r.replica.Now().Add(ttl).UnixMilli(), NonVoter: nonVoter,
	}
	var err error
	if stored.MAC, err = r.keys.ComputeMAC(stored); err != nil {
		return "", fsm.JoinTokenPut{}, err
	}
	return t.Text(), fsm.JoinTokenPut{JoinToken: stored}, nil
}
