package transport

import (
	"crypto"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"io"
	"sync/atomic"
	"testing"
	"time"
)

type countedKey struct {
	crypto.Signer
	signed atomic.Int64
}

func (k *countedKey) Sign(rand io.Reader, digest []byte, opts crypto.SignerOpts) ([]byte, error) {
	k.signed.Add(1)
	return k.Signer.Sign(rand, digest, opts)
}

// callWith opens a stream with the given client certificate. It returns the key that signed the
// server's handshake, and the first byte that the server sent after the handshake.
func callWith(to *Mux, cert tls.Certificate) (key [32]byte, first byte, err error) {
	conn, err := tls.Dial("tcp", to.Addr().String(), &tls.Config{
		InsecureSkipVerify: true, Certificates: []tls.Certificate{cert}, NextProtos: []string{protoPeer},
	})
	if err != nil {
		return key, 0, err
	}
	defer conn.Close()
	err = binary.Read(conn, binary.BigEndian, &first)
	return Fingerprint(conn.ConnectionState().PeerCertificates[0].PublicKey), first, err
}

// An attacker has copied node b's short-lived TLS key (the delegated key) from b's memory, and has
// taken over b's address. The attacker still cannot impersonate b to another member.
func TestStolenDelegatedKeyIsNoMember(t *testing.T) {
	dir := &members{}
	a, b, thief := listen(t, "a", dir), listen(t, "b", dir), listen(t, "b", &members{})
	stolen := *b.delegated.Load()
	if _, _, err := callWith(a, stolen); err == nil {
		t.Error("the delegated key opened a stream as the member")
	}
	earlier, err := a.dialMember(t.Context(), "b", protoPeer)
	if err != nil {
		t.Fatal(err)
	}
	forged := *thief.delegated.Load()
	forged.Certificate = [][]byte{forged.Certificate[0], b.cert.Leaf.Raw}
	plain := func(*Stream) ([]byte, error) { return []byte{admitted}, nil }
	for name, c := range map[string]struct {
		cert  tls.Certificate
		proto string
		first func(*Stream) ([]byte, error)
		want  error
	}{
		"with the HSM": {
			stolen, protoPeer, func(s *Stream) ([]byte, error) { return b.buildAdmission(t.Context(), s, &stolen) }, nil,
		},
		"no confirmation":          {stolen, protoPeer, plain, errDelegation},
		"no confirmation for Raft": {stolen, protoRaft, plain, errDelegation},
		"confirmation of another stream": {stolen, protoPeer, func(*Stream) ([]byte, error) {
			return b.buildAdmission(t.Context(), earlier, &stolen)
		}, errDelegation},
		"confirmation by another key": {stolen, protoPeer, func(s *Stream) ([]byte, error) {
			return thief.buildAdmission(t.Context(), s, &stolen)
		}, errDelegation},
		"a key that was not delegated": {forged, protoJoin, plain, errDelegation},
	} {
		l, err := tls.Listen("tcp", "127.0.0.1:0", &tls.Config{
			Certificates: []tls.Certificate{c.cert}, NextProtos: []string{c.proto},
		})
		if err != nil {
			t.Fatal(err)
		}
		go func() {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			defer conn.Close()
			if s := (&Stream{Conn: conn.(*tls.Conn)}); s.Handshake() == nil {
				first, _ := c.first(s)
				_, _ = s.Write(first)
			}
		}()
		if _, err := a.dial(t.Context(), Peer{Addr: l.Addr().String(), Key: b.Key()}, c.proto); !errors.Is(err,
			c.want) {
			t.Errorf("%s: %v, want %v", name, err, c.want)
		}
		_ = l.Close()
	}
}

func TestDatesCountForJoinersOnly(t *testing.T) {
	for _, wrong := range []time.Duration{5 * time.Hour, -5 * time.Hour, -50 * 365 * 24 * time.Hour} {
		var off atomic.Int64
		off.Store(int64(wrong))
		dir := &members{}
		a, joiner := listen(t, "a", dir), listen(t, "j", &members{})
		b := listenWith(t, Config{ID: "b", Signer: newKey(t), Directory: dir, Clock: func() time.Time {
			return time.Now().Add(time.Duration(off.Load()))
		}}, dir)
		for _, proto := range []string{protoRaft, protoPeer, protoClients, protoJoin} {
			_, there := a.dialMember(t.Context(), "b", proto)
			_, back := b.dialMember(t.Context(), "a", proto)
			if err := errors.Join(there, back); err != nil {
				t.Errorf("%s with a clock that is off by %v: %v", proto, wrong, err)
			}
		}
		join := func() error { _, err := joiner.DialJoin(t.Context(), b.Addr().String(), b.Key()); return err }
		if err := join(); !errors.Is(err, errDates) {
			t.Errorf("a joiner, at a clock that is off by %v: %v", wrong, err)
		}
		off.Store(0)
		for tick, end := time.Tick(100*time.Millisecond), time.Now().Add(20*time.Second); join() != nil; {
			if (<-tick).After(end) {
				t.Fatalf("the delegated key is not renewed after the clock was set: %v", join())
			}
		}
	}
}

func TestQuarantinedMemberCannotUseUpTheHSM(t *testing.T) {
	dir, key := &members{}, &countedKey{Signer: newKey(t)}
	a := listen(t, "a", dir)
	listenWith(t, Config{ID: "b", Signer: key, Directory: dir}, dir)
	dir.put(Peer{ID: "a", Key: a.Key()})
	key.signed.Store(0)
	began := time.Now()
	for range 50 {
		_, _ = a.DialPeer(t.Context(), "b")
	}
	if got, most := key.signed.Load(), 11+int64(time.Since(began).Seconds()); got < 10 || got > most {
		t.Errorf("%d signatures, want 10 to %d", got, most)
	}
}
