package fsm_test

import (
	"testing"

	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/fsm/fsmtest"
)

// A data key is rewrapped only if the command's From field matches the key generation that
// currently wraps it. A generation can be retired only when it wraps no data key. The
// per-generation counts of data keys stay correct throughout.
func TestRewrapAndRetire(t *testing.T) {
	w := newFixture(t)
	put := func(path string, version, generation uint32) {
		t.Helper()
		data := fsmtest.Sealed("ml", path, version)
		data.Generation = generation
		w.ok(w.do(&fsm.SecretPut{Vault: "ml", Path: path, Version: version, CAS: -1, Data: data}))
	}
	put("a", 1, 1)
	put("b", 1, 1)
	put("b", 2, 1)
	add := func(generation uint32) fsm.Command {
		return w.do(&fsm.KeyAdd{Key: fsm.WrappedKey{
			Purpose: "vault/ml", Generation: generation, RootGeneration: 1, Ciphertext: []byte("key"),
		}})
	}
	retire := func(generation uint32) fsm.Command {
		return w.do(&fsm.KeyRetire{Purpose: "vault/ml", Generation: generation})
	}
	rewrap := func(generation uint32, items ...fsm.RewrappedKey) fsm.Command {
		c := w.do(&fsm.KeyRewrap{Vault: "ml", Generation: generation, Items: items})
		c.Audits = nil
		return c
	}
	item := func(path string, version, from uint32) fsm.RewrappedKey {
		return fsm.RewrappedKey{Path: path, Version: version, From: from, WrappedKey: []byte("rewrapped")}
	}
	data := func(path string, version uint32) fsm.EncryptedValue {
		results := w.apply(w.Read("user/alice", fsm.Ref{Vault: "ml", Path: path, Version: version}))
		return results[0].Value.([]fsm.VersionData)[0].Data
	}
	live := func(generation uint32) uint64 { k, _ := w.s.Key("vault/ml", generation); return k.Live }
	w.want(fsm.CodeConflict, retire(1)) // generation 1 is the newest
	w.ok(add(2))
	put("c", 1, 2)
	w.want(fsm.CodeConflict, retire(1)) // generation 1 still wraps data keys
	w.want(fsm.CodeNotFound, retire(3))
	w.want(fsm.CodeSuperseded, rewrap(1, item("a", 1, 1)))
	w.want(fsm.CodeSuperseded, rewrap(3, item("a", 1, 1)))
	w.want(fsm.CodeInvalid, rewrap(2))
	w.want(fsm.CodeInvalid, rewrap(2, item("a", 1, 2)))
	ciphertext := string(data("a", 1).Ciphertext)
	w.ok(rewrap(2, item("a", 1, 1), item("a", 1, 1), item("gone", 1, 1), item("c", 1, 1)))
	if d := data("a", 1); d.Generation != 2 || string(d.WrappedKey) != "rewrapped" ||
		string(d.Ciphertext) != ciphertext {
		t.Errorf("rewrapped: %+v", d)
	}
	if d := data("c", 1); string(d.WrappedKey) == "rewrapped" {
		t.Error("a data key was moved from where it was not")
	}
	if live(1) != 3 || live(2) != 2 { // the counts include the fixture's secret ml/db
		t.Errorf("live %d and %d", live(1), live(2))
	}
	w.ok(w.do(&fsm.SecretDestroy{Vault: "ml", Path: "b", Versions: []uint32{1}}))
	w.ok(rewrap(2, item("b", 1, 1), item("b", 2, 1), item("db", 1, 1)))
	if live(1) != 0 || live(2) != 4 {
		t.Errorf("live %d and %d", live(1), live(2))
	}
	w.ok(retire(1))
	if _, there := w.s.Key("vault/ml", 1); there {
		t.Error("the old generation is still there")
	}
	w.want(fsm.CodeExists, add(1))
	w.want(fsm.CodeInvalid, w.do(&fsm.KeyRetire{Purpose: "mac", Generation: 1}))
}

// Requesting a key rotation that is already in progress changes nothing. The schedule advances by
// itself.
func TestKeyRotations(t *testing.T) {
	w := newFixture(t)
	begin := func(b fsm.KeyRotationBegin) fsm.Command {
		return w.do(&b)
	}
	schedule := func(b fsm.KeySchedule) fsm.Command { return w.do(&b) }
	state := func(subject string) fsm.KeyRotation { k, _ := w.s.KeyRotation(subject); return k }
	for _, bad := range []fsm.KeySchedule{
		{Name: "root", Every: 1000}, {Name: "root", Next: 1}, {Name: "root", Every: -1, Next: 1},
		{Name: "nothing", Every: 1000, Next: 1},
		{Name: "vault/none", Every: 1000, Next: 1},
	} {
		w.want(fsm.CodeInvalid, schedule(bad))
	}
	w.ok(schedule(fsm.KeySchedule{Name: "vault/ml", Every: 60_000, Next: w.Time + 60_000}))
	w.ok(begin(fsm.KeyRotationBegin{Name: "vault/ml", Next: w.Time + 120_000}))
	first := state("vault/ml")
	if first.Due == 0 || first.Next != w.s.Time()+120_000 && first.Next == 0 {
		t.Fatalf("%+v", first)
	}
	w.Time += 5000
	w.ok(begin(fsm.KeyRotationBegin{Name: "vault/ml"}))
	if now := state("vault/ml"); now.Due != first.Due || now.Next != first.Next {
		t.Errorf("asked for twice: %+v", now)
	}
	w.ok(begin(fsm.KeyRotationBegin{Name: "vault/ml", Done: true}))
	if now := state("vault/ml"); now.Due != 0 || now.Last == 0 {
		t.Errorf("at its end: %+v", now)
	}
	w.ok(begin(fsm.KeyRotationBegin{Name: "vault/ml", Next: w.Time + 240_000, Skip: true}))
	if now := state("vault/ml"); now.Due != 0 || now.Next <= first.Next {
		t.Errorf("left out: %+v", now)
	}
	w.ok(schedule(fsm.KeySchedule{Name: "vault/ml"}))
	w.ok(begin(fsm.KeyRotationBegin{Name: "vault/ml", Next: w.Time + 240_000, Skip: true}))
	if now := state("vault/ml"); now.Next != 0 {
		t.Error("a removed schedule came back")
	}
	w.want(fsm.CodeConflict, begin(fsm.KeyRotationBegin{Name: "node-shares"})) // the nodes have no shares
	w.want(fsm.CodeConflict, begin(fsm.KeyRotationBegin{Name: "key-holder-shares"}))
	w.want(fsm.CodeInvalid, begin(fsm.KeyRotationBegin{Name: "root", Skip: true, Done: true}))
	w.ok(begin(fsm.KeyRotationBegin{Name: "root"})) // allowed without shares in a single-node cluster
}

// A new set of key holders' shares takes effect when threshold+1 key holders have confirmed. The
// root key is then rotated too.
func TestKeyHolderSets(t *testing.T) {
	w := newFixture(t)
	set := fsmtest.KeyHolders("deal", 2, "age1a", "age1b", "age1c", "age1d")
	propose := func(s fsm.KeyHolderSet) fsm.Command {
		return w.do(&fsm.KeyHoldersPropose{Set: s})
	}
	confirm := func(i int, code []byte) fsm.Command {
		return w.do(&fsm.KeyHoldersConfirm{Index: i, Code: code})
	}
	commit := func(deal string) fsm.Command {
		return w.do(&fsm.KeyHoldersCommit{Deal: []byte(deal), KeyHolderRoot: []byte("root"), MAC: []byte("mac")})
	}
	abort := func() fsm.Command {
		return w.do(&fsm.KeyHoldersAbort{Deal: []byte("deal")})
	}
	w.want(fsm.CodeNotFound, abort())
	w.want(fsm.CodeNotFound, commit("deal"))
	for _, bad := range []fsm.KeyHolderSet{
		fsmtest.KeyHolders("deal", 3, "age1a", "age1b"), fsmtest.KeyHolders("deal", 0, "age1a"),
		fsmtest.KeyHolders("deal", 1, "age1a", "age1a"),
		fsmtest.KeyHolders("", 1, "age1a"), fsmtest.KeyHolders("deal", 1), fsmtest.KeyHolders("deal", 1, ""),
	} {
		w.want(fsm.CodeInvalid, propose(bad))
	}
	confirmed := set
	confirmed.Confirmed = []int64{1, 1, 1, 1}
	w.ok(propose(confirmed))
	w.want(fsm.CodeConflict, propose(set))
	w.want(fsm.CodeInvalid, commit("deal"))
	w.ok(abort())
	w.ok(propose(set))
	w.want(fsm.CodeNotFound, confirm(1, fsmtest.KeyHolderCode(2)))
	w.want(fsm.CodeNotFound, confirm(5, fsmtest.KeyHolderCode(5)))
	w.want(fsm.CodeNotFound, confirm(0, fsmtest.KeyHolderCode(1)))
	for range 3 {
		w.ok(confirm(1, fsmtest.KeyHolderCode(1))) // a repeated confirmation counts once
	}
	w.ok(confirm(3, fsmtest.KeyHolderCode(3)))
	w.want(fsm.CodeInvalid, commit("deal"))
	w.ok(confirm(4, fsmtest.KeyHolderCode(4)))
	w.want(fsm.CodeNotFound, commit("another"))
	w.ok(commit("deal"))
	cl, _ := w.s.Cluster()
	if string(cl.KeyHolderDeal) != "deal" || string(cl.KeyHolderRoot) != "root" || len(cl.KeyHolderRecipients) != 4 {
		t.Errorf("%+v", cl)
	}
	if k, _ := w.s.KeyRotation("root"); k.Due == 0 {
		t.Error("the old key holders' root is kept")
	}
	w.ok(confirm(2, fsmtest.KeyHolderCode(2))) // late confirmation of the active set
	if next, current := w.s.KeyHolderSets(); next != nil || current == nil || current.Confirmations() != 4 {
		t.Errorf("%v, %+v", next, current)
	}
}

func secondVaultKey() *fsm.KeyAdd {
	return &fsm.KeyAdd{Key: fsm.WrappedKey{Purpose: "vault/ml", Generation: 2, RootGeneration: 1, Ciphertext: []byte("k")}}
}

// A vault key that was wrapped under the old root key must be rejected after a root key rotation.
// If the key were stored, its vault would be permanently unusable.
func TestKeysWrappedByAnOldRootAreRejected(t *testing.T) {
	w := newFixture(t)
	rotation := &fsm.RootKeyRotate{RootGeneration: 2, RootID: []byte("id"), KeyHolderRoot: []byte("sealed")}
	for _, k := range w.s.Keys() {
		k.RootGeneration = 2
		rotation.Keys = append(rotation.Keys, k)
	}
	w.ok(w.do(rotation))
	w.want(fsm.CodeSuperseded, w.Vault("late"))
	w.want(fsm.CodeSuperseded, w.do(secondVaultKey()))

	vault, key := w.Vault("late"), secondVaultKey()
	vault.Body.(*fsm.VaultCreate).Key.RootGeneration, key.Key.RootGeneration = 2, 2
	w.ok(vault)
	w.ok(w.do(key))
}
