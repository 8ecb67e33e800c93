package audit

import (
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"maps"
	"strings"

	"golang.org/x/mod/sumdb/tlog"

	"github.com/hizo/hizo/cluster/backup"
)

// BackupReport describes a verified backup.
type BackupReport struct {
	Header backup.Header
	Digest [32]byte
	Seq    uint64 // sequence number of the backup's audit record
	Time   int64  // cluster time of the backup's audit record, Unix milliseconds
	State  State  // state of the audit log at the checkpoint that covers the backup's audit record
	Root   []byte // root hash of that checkpoint
}

// OwnCheckpoint returns the root hash of the audit log that consists of the records in the backup and
// the backup's own record. A backup cannot contain that record, because the record contains the
// backup's digest. The result is nil if the checkpoint in the backup's proof covers any other record
// that the backup lacks.
func (b *BackupReport) OwnCheckpoint() []byte {
	if b.State.Size != b.Header.Records+1 {
		return nil
	}
	return b.Root
}

// CheckCheckpoint verifies the signatures that the backup's members made on a checkpoint from
// outside the backup. It ignores other signatures, because members can change in between. It
// returns a warning if there are only such signatures.
func (b *BackupReport) CheckCheckpoint(n Note) (warning string, err error) {
	warning = "the checkpoint is not verified, because none of the backup's members has signed it"
	for _, key := range b.State.Signers {
		for _, s := range n.Signatures {
			if s.Key != KeyHint(key) {
				continue
			}
			if err := CheckSignature(key, n.Text(), s); err != nil {
				return "", fmt.Errorf("the signature of %q %w", s.Node, err)
			}
			warning = ""
		}
	}
	return warning, nil
}

// VerifyBackup reads a whole backup and verifies it offline, without any secret key. A backup is
// valid if it is recorded in the audit log of the cluster that `trust` identifies, and a majority
// of the members signed that log. VerifyBackup cannot detect whether a newer backup exists.
func VerifyBackup(r io.Reader, trust Trust) (BackupReport, error) {
	file, err := backup.NewReader(r)
	if err != nil {
		return BackupReport{}, err
	}
	h := file.Header()
	if h.Cluster != trust.Cluster {
		return BackupReport{}, fmt.Errorf("the backup is of cluster %s, but the trust file is for %s", h.Cluster,
			trust.Cluster)
	}
	if err := file.Skip(); err != nil {
		return BackupReport{}, err
	}
	proof, digest, err := file.Proof()
	if err != nil {
		return BackupReport{}, err
	}
	report := BackupReport{Header: h, Digest: digest}
	if err := report.check(proof, trust); err != nil {
		return BackupReport{}, fmt.Errorf("the backup failed verification: %w", err)
	}
	return report, nil
}

// check verifies the backup's proof and fills in the report.
func (b *BackupReport) check(p backup.Proof, trust Trust) error {
	state, root, err := followChain(p.Chain, trust)
	if err != nil {
		return err
	}
	b.State, b.Root = state, root[:]
	if origin := state.Origin(); b.Header.Origin != origin {
		return fmt.Errorf("it names the log %s, but its proof is from the log %s", b.Header.Origin, origin)
	}
	record, err := ParseLeaf(p.Record)
	if err != nil {
		return err
	}
	if err := checkLeaf(p.Record, record.Seq, p.Path, state.Size, root); err != nil {
		return fmt.Errorf("its audit record: %w", err)
	}
	b.Seq, b.Time = record.Seq, record.Time
	wantDetail := fmt.Sprintf(" sha256=%x mac=%s ", b.Digest, hex.EncodeToString(p.MAC))
	if record.Action != actionBackup || record.Outcome != outcomeOK || !strings.Contains(record.Detail, wantDetail) {
		return fmt.Errorf("record %d of the audit log is not about this file", record.Seq)
	}
	// Check that the audit log inside the backup is a prefix of the log that the members signed.
	if len(b.Header.Root) != tlog.HashSize || b.Header.Records == 0 || b.Header.Records > record.Seq {
		return errors.New("its header names no audit log that ended before the backup")
	}
	proof, err := treeHashes(p.Prefix)
	if err != nil {
		return err
	}
	if err := tlog.CheckTree(tlog.TreeProof(proof), int64(state.Size), root, int64(b.Header.Records),
		tlog.Hash(b.Header.Root)); err != nil {
		return fmt.Errorf("its audit log is not the beginning of the log that the members signed: %w", err)
	}
	return nil
}

// followChain verifies a chain of checkpoints, starting from an audit record whose hash is in the
// trust file. Each link of the chain also holds the audit records that added or removed members.
// Those records determine who must sign the next checkpoint.
//
// followChain cannot detect that a membership record was omitted from the chain. This is harmless.
// To exploit an omission, an attacker needs the keys of a majority of the earlier members, and with
// those keys could forge the whole log anyway.
func followChain(chain []backup.Link, trust Trust) (State, tlog.Hash, error) {
	state := trust.InitialState()
	live := Signers{}
	var root tlog.Hash
	fail := func(i int, format string, args ...any) (State, tlog.Hash, error) {
		return State{}, root, fmt.Errorf("checkpoint %d of its proof: "+format, append([]any{i + 1}, args...)...)
	}
	next := uint64(0)
	for i, link := range chain {
		if len(link.Root) != tlog.HashSize || link.Size <= state.Size || link.Size > 1<<62 {
			return fail(i, "it does not extend the one before")
		}
		now := tlog.Hash(link.Root)
		if i > 0 {
			proof, err := treeHashes(link.Extends)
			if err != nil {
				return fail(i, "%w", err)
			}
			if err := tlog.CheckTree(tlog.TreeProof(proof), int64(link.Size), now, int64(state.Size),
				root); err != nil {
				return fail(i, "it does not extend the one before: %w", err)
			}
		} else if len(link.Extends) > 0 || len(link.Members) == 0 {
			return fail(i, "it does not begin with a trusted record")
		}
		for j, m := range link.Members {
			record, err := ParseLeaf(m.Leaf)
			if err != nil {
				return fail(i, "%w", err)
			}
			if record.Seq != m.Seq || record.Seq < next {
				return fail(i, "its records are out of order")
			}
			next = record.Seq + 1
			if err := checkLeaf(m.Leaf, record.Seq, m.Path, link.Size, now); err != nil {
				return fail(i, "%w", err)
			}
			if err := state.applyMembership(record, LeafHash(m.Leaf), live); err != nil {
				return fail(i, "record %d: %w", record.Seq, err)
			}
			if i == 0 && j == 0 && record.Action != actionGenesis && record.Action != actionRestore {
				return fail(i, "it does not begin with a trusted record")
			}
		}
		n, err := NoteOfLink(state.Origin(), link)
		if err != nil {
			return fail(i, "%w", err)
		}
		if err := state.checkQuorum(n, live); err != nil {
			return fail(i, "%w", err)
		}
		state.Size, state.Time, state.Signers, root = link.Size, link.Time, maps.Clone(live), now
	}
	if len(chain) == 0 {
		return State{}, root, errors.New("its proof holds no checkpoint")
	}
	return state, root, nil
}

// NoteOfLink returns the signed checkpoint that a chain link contains. The origin argument is the
// name of the link's audit log.
func NoteOfLink(origin string, link backup.Link) (Note, error) {
	n := Note{Checkpoint: Checkpoint{Origin: origin, Size: link.Size, Time: link.Time}}
	copy(n.Root[:], link.Root)
	if len(link.Signatures) > maxSignatures {
		return n, errors.New("it has too many signatures")
	}
	for _, s := range link.Signatures {
		sig := Signature{Node: s.Node, Signature: s.Signature}
		if len(s.Key) != len(sig.Key) {
			return n, errors.New("a signature names no key")
		}
		copy(sig.Key[:], s.Key)
		n.Signatures = append(n.Signatures, sig)
	}
	return n, nil
}
