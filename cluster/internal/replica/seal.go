package replica

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/hizo/hizo/crypto/aad"
	"github.com/hizo/hizo/crypto/seal"
)

// Files in the data directory that the node's seal device encrypts. The encryption binds each file
// to a label, so that one file cannot be substituted for another. The label is the file's name,
// except that HeadFile uses HeadLabel.
const (
	MembersFile  = "members"
	HeadFile     = "head"
	HeadLabel    = "checkpoint head"
	GossipFile   = "gossip"
	SeedsFile    = "seeds"
	RecoveryFile = "recovery"
)

// memberFiles are the encrypted files that only cluster members have, each with its encryption
// label.
var memberFiles = []struct{ file, name string }{
	{MembersFile, MembersFile}, {HeadFile, HeadLabel}, {GossipFile, GossipFile}, {SeedsFile, SeedsFile},
}

// BoundToSeal reports whether a data directory belongs to a cluster member, and therefore works
// only with that member's seal device. It only checks which files exist.
func BoundToSeal(dataDir string) bool {
	exists := func(name string) bool {
		_, err := os.Lstat(filepath.Join(dataDir, name))
		return err == nil
	}
	for _, f := range memberFiles {
		if exists(f.file) {
			return true
		}
	}
	// A node that was restored from a backup has no encrypted files until its first start, but it
	// has a snapshot.
	snapshots, _ := os.ReadDir(filepath.Join(dataDir, "snapshots"))
	return len(snapshots) > 0 && exists("raft.db")
}

// CheckSeal verifies that the configured seal device belongs to this node, and then tests the
// device with ProbeSeal. Call CheckSeal before creating any key in the device. If the device
// belonged to another node, this node would overwrite its own files and destroy the other node's
// HSM keys.
func (r *Replica) CheckSeal(ctx context.Context) error {
	s := r.Config.Seal
	public, err := x509.MarshalPKIXPublicKey(s.Identity().Public())
	if err != nil {
		return fmt.Errorf("identity key: %w", err)
	}
	if m, ok := r.Store.Member(r.Config.ID); ok && bytes.Equal(m.Key, public) {
		return ProbeSeal(ctx, s)
	}
	// The replicated state does not list this identity key, but the state may be missing or out of
	// date. Check instead whether the seal device can decrypt this node's files.
	var foreign []string
	for _, f := range memberFiles {
		content, err := seal.ReadFile(ctx, s, r.Path(f.file), f.name)
		clear(content)
		switch {
		case err == nil:
			return ProbeSeal(ctx, s)
		case errors.Is(err, seal.ErrAuth):
			foreign = append(foreign, f.file)
		case !errors.Is(err, fs.ErrNotExist):
			return err
		}
	}
	if len(foreign) > 0 {
		return fmt.Errorf("the files %q in %s were not made by this HSM: %w", foreign, r.Config.DataDir,
			seal.ErrIdentity)
	}
	return ProbeSeal(ctx, s)
}

// ProbeSeal checks that the seal device can encrypt and decrypt with the node's local key, and
// creates the key if necessary. It runs before the node initializes or joins a cluster, to detect a
// device that can sign but cannot encrypt.
func ProbeSeal(ctx context.Context, s seal.Seal) (err error) {
	defer func() {
		if err != nil {
			err = fmt.Errorf("this node's own HSM key: %w", err)
		}
	}()
	if err := seal.EnsureKey(ctx, s, seal.Local); err != nil {
		return err
	}
	text, purpose := []byte(rand.Text()), aad.Tuple("hizo/seal/probe/v1")
	record, err := s.Wrap(ctx, seal.Local, text, purpose)
	if err != nil {
		return err
	}
	back, err := s.Unwrap(ctx, seal.Local, record, purpose)
	if errors.Is(err, seal.ErrAuth) || err == nil && !bytes.Equal(back, text) {
		return &seal.UnsupportedError{
			Lacks: "a way to unwrap", Err: errors.New("it does not give back what it has just wrapped"),
		}
	}
	return err
}
