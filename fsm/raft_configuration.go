package fsm

import (
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/cockroachdb/pebble/v2"
	"github.com/hashicorp/raft"

	"github.com/hizo/hizo/fsm/internal/db"
)

// StoreConfiguration implements raft.ConfigurationStore. It stores the Raft configuration as
// node-local data for offline tools, and the list of voters as replicated state (ObjVoters).
//
// It does not advance the store's Position, because Raft does not pass the entry's term. After a
// restart, Raft may call it again with configurations that were already applied.
func (s *Store) StoreConfiguration(index uint64, configuration raft.Configuration) {
	s.applying.Lock()
	defer s.applying.Unlock()
	t := newTx(s, index, 0)
	value := append(be64(index), raft.EncodeConfiguration(configuration)...)
	t.must(batchOf(t).Set([]byte(localConfiguration), value, nil))
	var next voters
	for _, server := range configuration.Servers {
		if server.Suffrage == raft.Voter {
			next.IDs = append(next.IDs, string(server.ID))
		}
	}
	next.Changed = index
	store := t.cluster() != nil && s.Index(ObjVoters) < index
	encoded := encodeObject(&next)
	if store {
		t.must(batchOf(t).Set([]byte(ObjVoters), encoded, nil))
	}
	s.mu.Lock()
	t.must(db.Pebble(s.db).Apply(batchOf(t), pebble.NoSync))
	if store {
		s.cacheObject(ObjVoters, &next, len(encoded))
	}
	s.mu.Unlock()
	t.must(batchOf(t).Close())
	s.waiters.signal(ObjVoters)
	s.wake()
}

// Configuration returns the newest Raft configuration and its log index. The index is 0 if no
// configuration is stored. Configuration returns ErrMalformed for a truncated value, or another
// error if the store is closed or unreadable.
func (s *Store) Configuration() (raft.Configuration, uint64, error) {
	d := s.acquire()
	if d == nil {
		return raft.Configuration{}, 0, errClosed
	}
	defer d.Release()
	data, closer, err := db.Pebble(d).Get([]byte(localConfiguration))
	if errors.Is(err, pebble.ErrNotFound) {
		return raft.Configuration{}, 0, nil
	}
	if err != nil {
		return raft.Configuration{}, 0, fmt.Errorf("read raft configuration: %w", err)
	}
	defer closer.Close()
	if len(data) < 8 {
		return raft.Configuration{}, 0, fmt.Errorf("read raft configuration: %w", ErrMalformed)
	}
	return raft.DecodeConfiguration(data[8:]), binary.BigEndian.Uint64(data), nil
}
