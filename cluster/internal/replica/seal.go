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

// Files in the data directory that are encrypted by the seal. Each file's content is bound to its
// name as a label, except that HeadFile is bound to HeadLabel.
const (
	MembersFile  = "members"
	HeadFile     = "head"
	HeadLabel    = "checkpoint head"
	GossipFile   = "gossip"
	SeedsFile    = "seeds"
	RecoveryFile = "recovery"
)

// memberFiles are the sealed files that only members have, with the labels that their contents are
// bound to.
var memberFiles = []struct{ file, name string }{
	{MembersFile, MembersFile}, {HeadFile, HeadLabel}, {GossipFile, GossipFile}, {SeedsFile, SeedsFile},
}

// BoundToSeal reports whether a data directory belongs to a member of a cluster, and so to that
// member's seal. It opens nothing.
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
	// a restored node has only a snapshot until its first start
	snapshots, _ := os.ReadDir(filepath.Join(dataDir, "snapshots"))
	return len(snapshots) > 0 && exists("raft.db")
}

// CheckSeal verifies that the configured seal belongs to this node, before any key is created in
// it, and then probes it. With another node's seal, this node would overwrite its own files and
// destroy the HSM keys of the other node's shares.
func (r *Replica) CheckSeal(ctx context.Context) error {
	s := r.Config.Seal
	public, err := x509.MarshalPKIXPublicKey(s.Identity().Public())
	if err != nil {
		return fmt.Errorf("identity key: %w", err)
	}
	if m, ok := r.Store.Member(r.Config.ID); ok && bytes.Equal(m.Key, public) {
		return ProbeSeal(ctx, s)
	}
	// The state may be missing, or so stale that it shows an earlier member with this ID. So check
	// whether the seal decrypts this node's files.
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

// ProbeSeal checks that the seal can wrap and unwrap under the node's own key, which it creates if
// necessary. A seal that can only sign would otherwise pass an init or a join, and then fail to
// store a share.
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
