package watch

import (
	"crypto/sha256"
	"fmt"
	"maps"
	"strings"
	"sync"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/fsm"
)

// maxNotes is the maximum number of notes that the leader keeps per consumer.
const maxNotes = 8

// notes holds the consumers' explanations of why they still use an old version of a secret. Notes
// are informational and change often, so they are kept in the leader's memory instead of the Raft
// log. Consumers repeat them in their heartbeats.
type notes struct {
	mu sync.Mutex
	of map[fsm.ConsumerName][]note
}

type note struct {
	use  [sha256.Size]byte // digest of vault, path and version; hashed because paths can be long
	text string
}

func useDigest(vault, path string, version uint32) [sha256.Size]byte {
	return sha256.Sum256(fmt.Appendf(nil, "%d %s/%s", version, vault, path))
}

func checkNote(text string) error {
	if len(text) > hizov1.MaxNote || strings.ContainsFunc(text, func(r rune) bool { return r < ' ' || r > '~' }) {
		return apierror.Invalid("note", "a note has at most %d printable ASCII characters", hizov1.MaxNote)
	}
	return nil
}

// set replaces a registered consumer's notes with the notes in `uses`. If `uses` has no notes, set
// changes nothing.
func (n *notes) set(principal, id string, uses []*hizov1.ConsumerUse) {
	var list []note
	for _, u := range uses {
		if u.GetNote() != "" && len(list) < maxNotes {
			list = append(list, note{useDigest(u.GetVault(), u.GetPath(), u.GetVersion()), u.GetNote()})
		}
	}
	if list == nil {
		return
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if key := (fsm.ConsumerName{Principal: principal, ID: id}); n.of[key] != nil || len(n.of) < fsm.MaxConsumers {
		n.of[key] = list
	}
}

// get returns the consumer's note on the secret version that it uses.
func (n *notes) get(c fsm.Consumer) string {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, have := range n.of[fsm.ConsumerName{Principal: c.Principal, ID: c.ID}] {
		if have.use == useDigest(c.Vault, c.Path, c.Version) {
			return have.text
		}
	}
	return ""
}

// prune deletes the notes of consumers that are no longer registered.
func (n *notes) prune(store *fsm.Store) {
	n.mu.Lock()
	defer n.mu.Unlock()
	maps.DeleteFunc(n.of, func(c fsm.ConsumerName, _ []note) bool {
		return store.Index(fsm.ObjConsumer(c.Principal, c.ID)) == 0
	})
}
