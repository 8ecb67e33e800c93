package fsmtest

import (
	"crypto/sha256"

	"github.com/hizo/hizo/fsm"
)

// KeyHolders returns a fake set of key holders' unseal shares, one for each recipient. Key holder i
// confirms their share with the code KeyHolderCode(i).
func KeyHolders(deal string, threshold int, recipients ...string) fsm.KeyHolderSet {
	s := fsm.KeyHolderSet{
		Deal: []byte(deal), Key: []byte("key"), Recipients: recipients, Threshold: threshold, MAC: []byte("mac"),
	}
	for i := range recipients {
		code := sha256.Sum256(KeyHolderCode(i + 1))
		s.Files, s.Proofs = append(s.Files, []byte("file")), append(s.Proofs, code[:])
	}
	return s
}

// KeyHolderCode returns the confirmation code of key holder i.
func KeyHolderCode(i int) []byte { return []byte{'c', 'o', 'd', 'e', byte(i)} }

// keys returns a random command for key rotation or backups.
func (r *Random) keys(who, vault string) fsm.Command {
	subject := []string{
		fsm.KeyRoot, fsm.KeyNodeShares, fsm.KeyKeyHolderShares, fsm.KeyCertificates, fsm.KeyVaults,
		"vault/" + vault, "nothing",
	}[r.rng.IntN(7)]
	purpose := "vault/" + vault
	newest := r.store.KeyGeneration(purpose)
	switch r.rng.IntN(12) {
	case 0:
		body := fsm.KeySchedule{Name: subject, Every: 60_000, Zone: "UTC", Next: r.Time + 60_000}
		if r.rng.IntN(3) == 0 {
			body = fsm.KeySchedule{Name: subject}
		}
		return r.Command(who, "keys.schedule", subject, &body)
	case 1:
		return r.Command(who, "keys.rotate", subject, &fsm.KeyRotationBegin{
			Name: subject, Next: int64(r.rng.IntN(2)) * (r.Time + 60_000), Skip: r.rng.IntN(4) == 0,
		})
	case 2:
		return r.Command(who, "keys.rotate", subject, &fsm.KeyRotationBegin{Name: subject, Done: true})
	case 3, 4:
		return r.Command(who, "keys.retire", purpose, &fsm.KeyRetire{
			Purpose: purpose, Generation: 1 + uint32(r.rng.IntN(int(newest)+1)),
		})
	case 5:
		return r.Command(who, "keys.holders", "", &fsm.KeyHoldersPropose{
			Set: KeyHolders("deal", 1+r.rng.IntN(2), "age1a", "age1b", "age1c"),
		})
	case 6, 7:
		body := fsm.KeyHoldersConfirm{Index: 1 + r.rng.IntN(3)}
		body.Code = KeyHolderCode(body.Index)
		if r.rng.IntN(3) == 0 {
			body.Code = KeyHolderCode(1 + r.rng.IntN(3))
		}
		return r.Command(who, "keys.holders", "", &body)
	case 8:
		return r.Command(who, "keys.holders", "", &fsm.KeyHoldersCommit{
			Deal: []byte("deal"), KeyHolderRoot: []byte("root"), MAC: []byte("mac"),
		})
	case 9:
		switch r.rng.IntN(4) {
		case 0:
			last, _ := r.store.LastBackup()
			kept := r.Command(who, "", "", &fsm.BackupVerified{Seq: last.Seq})
			kept.Audits = nil
			return kept
		case 1:
			return r.Command(who, "", "", &fsm.Backup{
				Name: r.name("backup", 4), Digest: make([]byte, sha256.Size), MAC: make([]byte, sha256.Size), Bytes: 7,
				Records: uint64(r.rng.IntN(int(r.store.AuditSize()) + 2)), Index: r.store.Position().Index,
			})
		}
		return r.Command(who, "keys.holders", "", &fsm.KeyHoldersAbort{Deal: []byte("deal")})
	default:
		body := fsm.KeyRewrap{Vault: vault, Generation: newest}
		list, _ := r.store.StaleData(vault, newest, "", 1+r.rng.IntN(4))
		for _, stale := range list {
			from := stale.Data.Generation
			if r.rng.IntN(8) == 0 {
				from++ // simulates a data key that was rewrapped concurrently
			}
			body.Items = append(body.Items, fsm.RewrappedKey{
				Path: stale.Path, Version: stale.Version, From: from, WrappedKey: []byte("rewrapped"),
			})
		}
		cmd := r.Command(who, "", "", &body)
		cmd.Audits = nil
		return cmd
	}
}
