package fsm

import (
	"encoding/binary"
	"encoding/hex"
	"errors"
	"strings"

	"github.com/cockroachdb/pebble/v2"

	"github.com/hizo/hizo/fsm/internal/db"
)

// ObjLeaseRole returns the key "leaserole/VAULT/NAME" of a lease role.
func ObjLeaseRole(vault, name string) string { return "leaserole/" + vault + "/" + name }

// ObjLease names a lease.
func ObjLease(id [16]byte) string { return prefixLease + LeaseText(id) }

// LeaseText returns a lease ID as users and audit records write it: 32 lowercase hex digits.
func LeaseText(id [16]byte) string { return hex.EncodeToString(id[:]) }

// ParseLease decodes a result of LeaseText. It returns an error unless text is exactly 32 lowercase
// hex digits.
func ParseLease(text string) (id [16]byte, err error) {
	b, err := hex.DecodeString(text)
	if err != nil || len(b) != len(id) || hex.EncodeToString(b) != text {
		return id, errors.New("the id of a lease has 32 digits of 0-9 and a-f")
	}
	return [16]byte(b), nil
}

const (
	prefixLease            = "lease/"
	prefixLeaseTerms       = "leaseterms/"
	prefixLeaseDue         = "leasedue/"
	prefixLeaseQueue       = "leasequeue/"
	prefixLeaseIrrevocable = "leasedead/"
	prefixLeaseOf          = "leaseof/"
	prefixLeaseMark        = "leasemark/"
)

func objLeaseHash(id []byte) string          { return prefixLease + hex.EncodeToString(id) }
func objLeaseTerms(revision [16]byte) string { return prefixLeaseTerms + LeaseText(revision) }
func objLeaseIrrevocable(id [16]byte) string { return prefixLeaseIrrevocable + string(id[:]) }
func leasesOf(scope string) string           { return prefixLeaseOf + scope + "\x00" }
func leaseQueueOf(server string) string      { return prefixLeaseQueue + server + "\x00" }

func objLeaseDue(at int64, id [16]byte) string {
	return prefixLeaseDue + string(be64(uint64(at))) + string(id[:])
}

func objLeaseQueue(server string, at int64, id [16]byte) string {
	return leaseQueueOf(server) + string(be64(uint64(at))) + string(id[:])
}

func objLeaseOf(scope string, created uint64, id [16]byte) string {
	return leasesOf(scope) + string(be64(created)) + string(id[:])
}

// leaseOfKey reads what stands behind the scope in a name of leaseof/.
func leaseOfKey(end string) (created uint64, id [16]byte) {
	copy(id[:], end[8:])
	return binary.BigEndian.Uint64([]byte(end)), id
}

// LeaseRole returns a role.
func (s *Store) LeaseRole(vault, name string) (LeaseRole, bool) {
	return read[LeaseRole](s, ObjLeaseRole(vault, name))
}

// LeaseTerms returns a role as it was in a revision, and how many leases that revision has.
func (s *Store) LeaseTerms(revision [16]byte) (LeaseRole, uint32, bool) {
	terms, ok := read[leaseTerms](s, objLeaseTerms(revision))
	return terms.Role, terms.Leases, ok
}

// Lease returns a lease.
func (s *Store) Lease(id [16]byte) (Lease, bool) { return read[Lease](s, ObjLease(id)) }

// Leases lists at most limit leases of a scope, for example LeasesOfRole and a role, in the order
// in which they were made. With of == "" it lists the leases of all scopes by id. place is a
// cursor: "" for the first page, and then next, which is empty after the last page.
func (s *Store) Leases(of, name, place string, limit int) (leases []Lease, next string) {
	prefix := prefixLease
	if of != "" {
		prefix = leasesOf(leaseScope(of, name))
	}
	return s.pageLeases(prefix, place, limit, func(string) bool { return true })
}

// IrrevocableLeases lists at most limit irrevocable leases. It pages like Leases.
func (s *Store) IrrevocableLeases(place string, limit int) (leases []Lease, next string) {
	return s.pageLeases(prefixLeaseIrrevocable, place, limit, func(string) bool { return true })
}

// LeaseQueue lists at most limit leases whose users are to be dropped at a server until a time, the
// earliest first. It pages like Leases.
func (s *Store) LeaseQueue(server string, until int64, place string, limit int) (leases []Lease, next string) {
	prefix := leaseQueueOf(server)
	return s.pageLeases(prefix, place, limit, func(key string) bool {
		return int64(binary.BigEndian.Uint64([]byte(key[len(prefix):]))) <= until
	})
}

// pageLeases reads leases by the keys of an index, which end with the id. A place is the hex of
// what follows the prefix.
func (s *Store) pageLeases(prefix, place string, limit int, want func(key string) bool) (leases []Lease, next string) {
	from := prefix
	if place != "" {
		end, err := hex.DecodeString(place)
		if err != nil {
			return nil, ""
		}
		from = prefix + string(end) + "\x00"
	}
	d := s.acquire()
	if d == nil {
		return nil, ""
	}
	defer d.Release()
	// The snapshot shows the index and the leases as of one moment, although Apply goes on.
	snap := db.Pebble(d).NewSnapshot()
	defer snap.Close()
	it, err := snap.NewIter(&pebble.IterOptions{LowerBound: []byte(from), UpperBound: prefixEnd(prefix)})
	if err != nil {
		s.fatal(err)
	}
	defer it.Close()
	last := ""
	for ok := it.First(); ok; ok = it.Next() {
		key := string(it.Key())
		if !want(key) {
			break
		}
		if len(leases) == limit {
			return leases, hex.EncodeToString([]byte(last))
		}
		last = key[len(prefix):]
		name := key
		if prefix != prefixLease {
			name = ObjLease([16]byte([]byte(key[len(key)-16:])))
		}
		data, closer, err := snap.Get([]byte(name))
		if errors.Is(err, pebble.ErrNotFound) {
			continue // Verify reports it
		}
		if err != nil {
			s.fatal(err)
		}
		o, err := decodeObject(name, data)
		if err := errors.Join(err, closer.Close()); err != nil {
			s.fatal(err)
		}
		leases = append(leases, *o.(*Lease))
	}
	if err := it.Error(); err != nil {
		s.fatal(err)
	}
	return leases, ""
}

// LeaseServers lists the servers at which users are to be dropped, with the time of the earliest
// next try. It seeks once for each server, however many leases there are.
func (s *Store) LeaseServers() map[string]int64 {
	out := map[string]int64{}
	for from := ""; ; {
		key, ok := s.first(prefixLeaseQueue, from)
		if !ok {
			return out
		}
		server, rest, _ := strings.Cut(key[len(prefixLeaseQueue):], "\x00")
		out[server] = int64(binary.BigEndian.Uint64([]byte(rest)))
		from = prefixLeaseQueue + server + "\x01"
	}
}

// LeasesDue says when LeaseSweep has something to do next: 0 means now, false means not before
// there are other leases. The time may be too early.
func (s *Store) LeasesDue() (int64, bool) {
	if _, marked := s.first(prefixLeaseMark, ""); marked {
		return 0, true
	}
	key, ok := s.first(prefixLeaseDue, "")
	if !ok {
		return 0, false
	}
	return leaseDueAt(key), true
}

// LeaseCounts says how many leases there are.
type LeaseCounts struct {
	Held        int // creating or active
	Revoking    int // their users are to be dropped
	Irrevocable int // their users could not be dropped
}

// LeaseCounts counts the leases. It reads keys only: 100,000 leases take some ten milliseconds.
func (s *Store) LeaseCounts() LeaseCounts {
	c := LeaseCounts{Revoking: s.count(prefixLeaseQueue), Irrevocable: s.count(prefixLeaseIrrevocable)}
	c.Held = max(0, s.count(prefixLease)-c.Revoking-c.Irrevocable)
	return c
}
