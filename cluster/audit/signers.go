package audit

import (
	"bytes"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"golang.org/x/mod/sumdb/tlog"
)

// Field values of the audit records that change the set of signers. They must match what the state
// machine (package fsm) writes.
const (
	actionGenesis   = "genesis"
	actionApprove   = "approve"
	actionRemove    = "remove"
	actionBackup    = "backup"
	actionRestore   = "restore"
	actionRecover   = "recover"
	outcomeOK       = 1
	detailDuplicate = "duplicate" // marks the record of a repeated request, which changed nothing
)

// Limits on the signers. They bound memory, because a record adds a signer before any checkpoint
// has proven it.
const (
	maxMembers      = 1000
	maxMemberDetail = 4 << 10 // bytes
)

// unsignedChange is a record that changed the members, and that nothing has authenticated yet.
type unsignedChange struct {
	what string // description for the user
	hash tlog.Hash
}

// applyMembership updates `live`, the members as of the newest record, if r is a membership record.
// The change reaches s.Signers at the next checkpoint, unless the trust file vouches for it.
func (s *State) applyMembership(r Record, hash tlog.Hash, live Signers) error {
	if r.Outcome != outcomeOK || r.Detail == detailDuplicate {
		return nil
	}
	switch r.Action {
	case actionGenesis, actionApprove, actionRemove, actionRestore:
	case actionRecover:
		return s.applyRecovery(r, hash, live)
	default:
		return nil
	}
	cluster, node, key, restore, err := parseSigner(r.Action, r.Detail)
	if err != nil || cluster != s.Cluster || len(r.Detail) > maxMemberDetail {
		return errors.New("a membership record names no valid member")
	}
	trusted := slices.Contains(s.Restores, hash)
	old, wasMember := live[node]
	noteUnsigned := func(changed bool) {
		if changed && !trusted && len(s.unsigned) < maxRestores {
			what := fmt.Sprintf("%s %.64q in record %d", r.Action, node, r.Seq)
			s.unsigned = append(s.unsigned, unsignedChange{what, hash})
		}
	}
	switch r.Action {
	case actionApprove:
		if len(live) >= maxMembers {
			return fmt.Errorf("the cluster would have more than %d members", maxMembers)
		}
		live[node] = key
		noteUnsigned(!wasMember || !bytes.Equal(old, key))
		return nil
	case actionRemove:
		delete(live, node)
		noteUnsigned(wasMember)
		if trusted {
			return s.adoptSigners(live)
		}
		return nil
	case actionGenesis:
		if r.Seq != 0 {
			return errors.New("there is a second genesis record")
		}
		if hash != s.Genesis {
			return errors.New("the first record is not the trusted one")
		}
	case actionRestore:
		if !trusted {
			return fmt.Errorf("it says that the cluster was restored from a backup, which no earlier record can prove: "+
				"if that is true, use the trust file that hizod restore printed, which ends in %x", hash[:])
		}
		s.Restore = restore
	}
	// A genesis or restore record names the only member, so earlier changes do not matter.
	clear(live)
	live[node], s.unsigned = key, nil
	return s.adoptSigners(live)
}

// applyRecovery handles the record of a recovery from quorum loss, which removed a majority of the
// members. The lost members cannot sign that change, so the trust file must list the record's hash.
func (s *State) applyRecovery(r Record, hash tlog.Hash, live Signers) error {
	if !slices.Contains(s.Restores, hash) {
		return fmt.Errorf("it says that most nodes were lost permanently and that the cluster continued without them "+
			"(%s), which the other nodes can't prove (docs/operate/disaster-recovery.md): %s", r.Detail, s.advise(hash))
	}
	first, _, _ := strings.Cut(r.Detail, " ")
	names, ok := strings.CutPrefix(first, "abandoned=")
	if !ok || names == "" {
		return ErrLeaf
	}
	for node := range strings.SplitSeq(names, ",") {
		delete(live, node)
	}
	if len(live) == 0 {
		return ErrLeaf
	}
	return s.adoptSigners(live)
}

// adoptSigners makes `live` the signers without a checkpoint, after a record that the trust file
// lists. A record's hash does not cover earlier records, so anyone could put forged membership
// changes in front of a trusted record. The trust file must therefore list those changes too.
func (s *State) adoptSigners(live Signers) error {
	if len(s.unsigned) > 0 {
		return fmt.Errorf("the trust file lists this record, but not the membership changes before it: %s", s.advise())
	}
	s.Signers = maps.Clone(live)
	return nil
}

// advise tells the user how to trust the unsigned changes, and the records with the given hashes.
func (s *State) advise(more ...tlog.Hash) string {
	var changes, hashes []string
	for _, c := range s.unsigned {
		changes, hashes = append(changes, c.what), append(hashes, hex.EncodeToString(c.hash[:]))
	}
	for _, h := range more {
		hashes = append(hashes, hex.EncodeToString(h[:]))
	}
	condition := "if that is true"
	if len(changes) > 0 {
		condition = "if you know that all of this happened (" + strings.Join(changes, ", ") + ")"
	}
	return fmt.Sprintf("%s, append %s to the line of the trust file, after a space",
		condition, strings.Join(hashes, " "))
}

// checkQuorum checks that a majority of s.Signers signed the checkpoint n. After a member removal,
// too few of those signers may remain to form a majority. The error then says which hashes the
// trust file must list.
func (s *State) checkQuorum(n Note, live Signers) error {
	err := n.CheckSignatures(s.Signers, live)
	if err == nil {
		s.unsigned = nil
		return nil
	}
	left := 0
	for node, key := range s.Signers {
		if bytes.Equal(live[node], key) {
			left++
		}
	}
	if len(s.unsigned) == 0 || left*2 > len(s.Signers) || n.CheckSignatures(live, nil) != nil {
		return err
	}
	return fmt.Errorf("%w. So many members were removed that the others can't confirm it (docs/operate/backup.md): %s",
		err, s.advise())
}

// ParseMemberRecord returns the node and its public key from a record that adds a signer. ok is
// false for any other record.
func ParseMemberRecord(action, detail string) (node string, key []byte, ok bool) {
	if action != actionGenesis && action != actionApprove && action != actionRestore {
		return "", nil, false
	}
	_, node, key, _, err := parseSigner(action, detail)
	return node, key, err == nil
}

// parseSigner parses the Detail field of a membership record, which has the form "cluster=HEX
// node=ID key=BASE64". For a restore record, it also returns the ID of the restore.
func parseSigner(action, detail string) (cluster, node string, key []byte, restore string, err error) {
	if action != actionRestore {
		cluster, node, key, err = parseMember(detail)
		return cluster, node, key, "", err
	}
	fields := strings.SplitN(detail, " ", 5)
	if len(fields) != 5 {
		return "", "", nil, "", ErrLeaf
	}
	if cluster, node, key, err = parseMember(strings.Join(fields[:3], " ")); err != nil {
		return "", "", nil, "", err
	}
	restore, ok := strings.CutPrefix(fields[3], "origin="+Origin(cluster)+"/")
	if !ok || restore == "" || strings.ContainsAny(restore, "/\n") {
		return "", "", nil, "", ErrLeaf
	}
	return cluster, node, key, restore, nil
}

// parseMember reads "cluster=HEX node=ID key=BASE64".
func parseMember(detail string) (cluster, node string, key []byte, err error) {
	fields := strings.Split(detail, " ")
	if len(fields) == 3 {
		var ok1, ok2, ok3 bool
		var text string
		cluster, ok1 = strings.CutPrefix(fields[0], "cluster=")
		node, ok2 = strings.CutPrefix(fields[1], "node=")
		text, ok3 = strings.CutPrefix(fields[2], "key=")
		if key, err = base64.StdEncoding.Strict().DecodeString(text); err == nil && ok1 && ok2 && ok3 {
			return cluster, node, key, nil
		}
	}
	return "", "", nil, ErrLeaf
}
