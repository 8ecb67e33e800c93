package fsm

import (
	"encoding/binary"
	"encoding/hex"
	"strings"

	"github.com/cockroachdb/pebble/v2"

	"github.com/hizo/hizo/fsm/internal/db"
)

// Leases lists up to `limit` leases of one group, in order of creation. The `of` argument is the
// kind of group, such as LeasesOfRole, and `name` identifies the group, such as "VAULT/NAME". If
// `of` is empty, all leases are listed, sorted by ID.
//
// Pass "" as the cursor for the first page, and the returned cursor for each later page. The
// returned cursor is "" after the last page.
func (s *Store) Leases(of, name, cursor string, limit int) (leases []Lease, next string) {
	prefix := prefixLease
	if of != "" {
		prefix = leasesOf(leaseScope(of, name))
	}
	return s.pageLeases(prefix, cursor, limit, func(string) bool { return true })
}

// VaultLeases lists leases that relate to a vault. If `of` is LeasesOfRole, it lists the leases
// issued by the vault's own lease roles. If `of` is LeasesOfShare, it lists the leases that the
// vault has obtained from roles that other vaults share with it. Pagination works as in
// Store.Leases.
func (s *Store) VaultLeases(of, vault, cursor string, limit int) (leases []Lease, next string) {
	return s.pageLeases(prefixLeaseOf+leaseScope(of, vault+"/"), cursor, limit, func(string) bool { return true })
}

// IrrevocableLeases lists up to limit leases whose database users could not be dropped. Pagination
// works as in Store.Leases.
func (s *Store) IrrevocableLeases(cursor string, limit int) (leases []Lease, next string) {
	return s.pageLeases(prefixLeaseIrrevocable, cursor, limit, func(string) bool { return true })
}

// LeaseQueue lists up to limit leases from a revocation queue (Lease.Queue), earliest first. It
// includes only leases that are due by the cluster time `until`. Pagination works as in
// Store.Leases.
func (s *Store) LeaseQueue(queue string, until int64, cursor string, limit int) (leases []Lease, next string) {
	prefix := leaseQueueOf(queue)
	return s.pageLeases(prefix, cursor, limit, func(key string) bool {
		return int64(binary.BigEndian.Uint64([]byte(key[len(prefix):]))) <= until
	})
}

// pageLeases reads leases through an index whose keys end with the lease ID. A cursor is the hex
// encoding of a key without the prefix.
func (s *Store) pageLeases(prefix, cursor string, limit int, want func(key string) bool) (leases []Lease, next string) {
	from := prefix
	if cursor != "" {
		end, err := hex.DecodeString(cursor)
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
	// Read from a snapshot, so that the index and the leases stay consistent during concurrent
	// writes.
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
		o, _, err := loadObject(snap, name)
		if err != nil {
			s.fatal(err)
		}
		if o != nil { // Verify reports an index entry without a lease
			leases = append(leases, *o.(*Lease))
		}
	}
	if err := it.Error(); err != nil {
		s.fatal(err)
	}
	return leases, ""
}

// LeaseQueues returns a map from the name of each non-empty revocation queue to the time of the
// queue's next attempt to drop a database user. It does one database seek per queue, regardless of
// the number of leases.
func (s *Store) LeaseQueues() map[string]int64 {
	out := map[string]int64{}
	for from := ""; ; {
		key, ok := s.first(prefixLeaseQueue, from)
		if !ok {
			return out
		}
		queue, rest, _ := strings.Cut(key[len(prefixLeaseQueue):], "\x00")
		out[queue] = int64(binary.BigEndian.Uint64([]byte(rest)))
		from = prefixLeaseQueue + queue + "\x01"
	}
}

// LeasesDue returns the cluster time at which the next LeaseSweep command is needed, or 0 if it is
// needed now. The time may be earlier than necessary. The second result is false if no lease is
// waiting to expire or to be swept.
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

// LeaseCounts holds the number of leases by state.
type LeaseCounts struct {
	Held        int // leases that are being created or are active
	Revoking    int // leases whose database users are waiting to be dropped
	Irrevocable int // leases whose database users could not be dropped
}

// LeaseCounts counts the leases by state. It reads only database keys, and takes tens of
// milliseconds for 100,000 leases.
func (s *Store) LeaseCounts() LeaseCounts {
	c := LeaseCounts{Revoking: s.count(prefixLeaseQueue), Irrevocable: s.count(prefixLeaseIrrevocable)}
	c.Held = max(0, s.count(prefixLease)-c.Revoking-c.Irrevocable)
	return c
}
