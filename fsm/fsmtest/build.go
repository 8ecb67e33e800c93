package fsmtest

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/sha256"
	"crypto/x509"
	"encoding/binary"

	"github.com/hashicorp/raft"

	"github.com/hizo/hizo/fsm"
)

// Start is the initial cluster time in tests, in Unix milliseconds.
const Start = 1_750_000_000_000

// clusterID is the ID of the cluster that Genesis creates.
var clusterID = [16]byte{1, 2, 3}

// Builder creates commands and Raft log entries for tests. The zero Builder begins at index 1 and
// term 1, with the Start constant as its time.
type Builder struct {
	Index, Term uint64
	Time        int64
	ids         uint64
}

// Entry creates the next log entry from commands.
func (b *Builder) Entry(commands ...fsm.Command) *raft.Log {
	e := fsm.Entry{Time: b.Now()}
	for _, c := range commands {
		e.Records = append(e.Records, fsm.EncodeCommand(c))
	}
	return b.Log(e)
}

// Log encodes e as the next Raft log entry.
func (b *Builder) Log(e fsm.Entry) *raft.Log {
	b.Index++
	b.Term = max(b.Term, 1)
	return &raft.Log{Index: b.Index, Term: b.Term, Type: raft.LogCommand, Data: fsm.EncodeEntry(e)}
}

// Now returns the cluster time of the next entry.
func (b *Builder) Now() int64 {
	if b.Time == 0 {
		b.Time = Start
	}
	return b.Time
}

// RequestID creates a new UUIDv7 with the current time.
func (b *Builder) RequestID() [16]byte {
	b.ids++
	return RequestID(b.Now(), b.ids)
}

// RequestID creates a UUIDv7 (RFC 9562 section 5.7) from a Unix time in milliseconds, with n in
// place of the random bits.
func RequestID(ms int64, n uint64) (id [16]byte) {
	binary.BigEndian.PutUint64(id[:8], uint64(ms)<<16)
	binary.BigEndian.PutUint64(id[8:], n)
	id[6], id[8] = 0x70, id[8]&0x3f|0x80
	return id
}

// Command returns a command that is marked as authorized. By default, the command has an audit
// record and a request ID. Kind.Unaudited omits the audit record, and Kind.NoDedup omits the
// request ID.
func (b *Builder) Command(principal, action, resource string, body fsm.Body) fsm.Command {
	c := fsm.Command{Principal: principal, Body: body}
	kind := c.Kind()
	if !kind.Unaudited {
		c.Audits = []fsm.Audit{
			{Action: action, Resource: resource, Decision: fsm.Allowed, Policies: []string{"shipped"}},
		}
	}
	if !kind.NoDedup {
		c.Request = b.RequestID()
		sum := sha256.Sum256(fsm.EncodeBody(body))
		c.Fingerprint = sum[:8]
	}
	return c
}

// Read returns a ReadVersions command with one audit record for each element of refs.
func (b *Builder) Read(principal string, refs ...fsm.Ref) fsm.Command {
	c := b.Command(principal, "reveal", "", &fsm.ReadVersions{Refs: refs})
	c.Audits = nil
	for _, r := range refs {
		c.Audits = append(c.Audits, fsm.Audit{
			Action: "reveal", Resource: r.Vault + "/" + r.Path, Decision: fsm.Allowed, Policies: []string{"shipped"},
			Generation: 1, Private: []byte("sealed"),
		})
	}
	return c
}

// Genesis returns a command that initializes a cluster with the single node n1. The command also
// stores an enrollment token for the first user, with the hash HashOf("enrolment").
func (b *Builder) Genesis() fsm.Command {
	return b.Command("anonymous", "genesis", "cluster", &fsm.Genesis{
		Cluster: fsm.Cluster{
			ID: clusterID, Name: "test", RootGeneration: 1, RootID: []byte("root"), MACGeneration: 1,
			AuditGeneration: 1, AuditPublicKey: []byte("audit"), KeyHolderRoot: []byte("sealed root"),
		},
		Member: fsm.Member{
			ID: "n1", PeerAddr: "n1:1", ClientAddr: "n1:2", Key: Key("n1"), SealKind: "pkcs11", Approved: true,
		},
		Keys: []fsm.WrappedKey{
			{Purpose: "mac", Generation: 1, RootGeneration: 1, Ciphertext: []byte("mac 1")},
			{Purpose: "audit", Generation: 1, RootGeneration: 1, Ciphertext: []byte("audit 1")},
		},
		Enrollment: fsm.Enrollment{
			Hash: HashOf("enrolment"), Roles: []string{fsm.RoleSecurityEngineer}, Expires: b.Now() + 3_600_000,
		},
	})
}

// Enroll returns a command that creates the named user, using the enrollment token that
// Builder.Genesis stores. The user gets the SecurityEngineer role and a login token with the hash
// HashOf(token).
func (b *Builder) Enroll(name, token string) fsm.Command {
	return b.Command("anonymous", "enrol", "user/"+name, &fsm.Enroll{
		Hash: HashOf("enrolment"), User: fsm.User{Name: name, Password: []byte("sealed"), Generation: 1},
		Roles: []fsm.RoleBinding{{Role: fsm.RoleSecurityEngineer, Principal: "user/" + name, By: "enrolment"}},
		Token: b.Token("user/"+name, token),
	})
}

// Token returns a token that is valid for one hour and renewable for up to a day.
func (b *Builder) Token(principal, token string) fsm.Token {
	return fsm.Token{
		Hash: HashOf(token), Principal: principal, Method: "password", Issued: b.Now(),
		Expires: b.Now() + 3_600_000, MaxExpires: b.Now() + 24*3_600_000, MAC: []byte("mac"),
	}
}

// Vault returns a command that creates a vault with its first key.
func (b *Builder) Vault(name string) fsm.Command {
	return b.Command("user/alice", "vault.create", name, &fsm.VaultCreate{
		Vault: fsm.Vault{Name: name, Generation: 1, MAC: []byte("mac")},
		Key:   fsm.WrappedKey{Purpose: "vault/" + name, Generation: 1, RootGeneration: 1, Ciphertext: []byte("key")},
	})
}

// Put returns a command that writes a version of a secret, without check-and-set.
func (b *Builder) Put(vault, path string, version uint32) fsm.Command {
	return b.Command("user/alice", "put", vault+"/"+path, &fsm.SecretPut{
		Vault: vault, Path: path, Version: version, CAS: -1, Data: Sealed(vault, path, version),
	})
}

// Sealed returns a fake ciphertext under key generation 1.
func Sealed(vault, path string, version uint32) fsm.EncryptedValue {
	sum := HashOf(vault + "/" + path + string(rune(version)))
	return fsm.EncryptedValue{
		Format: 1, Generation: 1, WrappedKey: sum, Ciphertext: append([]byte("ciphertext "), sum...),
	}
}

// HashOf returns the hash under which a test credential is stored.
func HashOf(credential string) []byte {
	sum := sha256.Sum256([]byte(credential))
	return sum[:]
}

// NodeKey returns a node's private key, which a real node keeps in its HSM. The key is derived from
// the node's name.
func NodeKey(node string) *ecdsa.PrivateKey {
	key, err := ecdsa.ParseRawPrivateKey(elliptic.P256(), HashOf("key of "+node))
	if err != nil {
		panic(err)
	}
	return key
}

// Key returns a node's public key in PKIX form.
func Key(node string) []byte {
	public, err := x509.MarshalPKIXPublicKey(NodeKey(node).Public())
	if err != nil {
		panic(err)
	}
	return public
}

// Reading returns a clock reading of the given Unix time in milliseconds, signed by the named node.
// The signature covers the store's current ClockState and the cluster ID that Builder.Genesis uses.
func Reading(store *fsm.Store, node string, ms int64) fsm.ClockReading {
	r := fsm.ClockReading{Node: node, Time: ms}
	signature, err := crypto.SignMessage(NodeKey(node), nil, r.Message(clusterID, store.ClockState()), crypto.SHA256)
	if err != nil {
		panic(err)
	}
	r.Signature = signature
	return r
}

// Fingerprint returns the SHA-256 of a node's public key.
func Fingerprint(node string) []byte {
	sum := sha256.Sum256(Key(node))
	return sum[:]
}
