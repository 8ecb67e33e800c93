package logstore

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"sync"

	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
)

// Keys in the stable store. hashicorp/raft defines the first three (raft.go). keyLastVote is
// specific to this package.
var (
	keyCurrentTerm  = []byte("CurrentTerm")
	keyLastVoteTerm = []byte("LastVoteTerm")
	keyLastVoteCand = []byte("LastVoteCand")
	keyLastVote     = []byte("LastVote")
)

const voteFormat = 1

// voteBuffer makes storing a vote atomic. Raft writes a vote's term and its candidate separately,
// and a crash in between could let the node vote twice in one term (hashicorp/raft issue 661).
// voteBuffer holds the term in memory until the candidate arrives, and the store then writes both
// as one value:
//
//	LastVote -> format (1 byte) ‖ term (8 bytes, big endian) ‖ candidate
//
// Reads never use the buffer, only the disk.
type voteBuffer struct {
	mu   sync.Mutex
	term *uint64
}

// errVoteOrder means that raft no longer stores a vote's term before its candidate, which
// voteBuffer relies on.
var errVoteOrder = errors.New("the candidate of a vote was stored before its term")

// Set stores a value durably. If Raft's current term cannot be written, Set exits the process with
// a clear message, because Raft would panic on that error. Other write errors are returned.
func (s *Store) Set(key, value []byte) error {
	switch string(key) {
	case string(keyLastVoteTerm):
		if len(value) != 8 {
			return fmt.Errorf("vote term of %d bytes: %w", len(value), errVoteOrder)
		}
		s.vote.mu.Lock()
		defer s.vote.mu.Unlock()
		term := binary.BigEndian.Uint64(value)
		s.vote.term = &term
		return nil
	case string(keyLastVoteCand):
		s.vote.mu.Lock()
		defer s.vote.mu.Unlock()
		if s.vote.term == nil {
			return errVoteOrder
		}
		vote := binary.BigEndian.AppendUint64([]byte{voteFormat}, *s.vote.term)
		s.vote.term = nil
		key, value = keyLastVote, append(vote, value...)
	}
	return s.guard("write a term or vote to", func() error {
		err := s.file.Set(key, value)
		if err != nil && string(key) == string(keyCurrentTerm) {
			s.fatal(fmt.Errorf("raft log %s: this node's term cannot be written (%w): this node stops; check its disk, then start it again", s.path, err))
		}
		if err != nil {
			return fmt.Errorf("write %s to raft log %s; check the disk: %w", key, s.path, err)
		}
		return nil
	})
}

// Get reads a value. For a missing key it returns raft-boltdb's ErrKeyNotFound unwrapped, because
// raft compares the error's text.
func (s *Store) Get(key []byte) ([]byte, error) {
	part := slices.Clone(key)
	if string(key) == string(keyLastVoteTerm) || string(key) == string(keyLastVoteCand) {
		key = keyLastVote
	}
	value, err := s.file.Get(key)
	if isNotFound(err) {
		return nil, raftboltdb.ErrKeyNotFound
	}
	if err != nil {
		return nil, err
	}
	if string(key) != string(keyLastVote) {
		return value, nil
	}
	if len(value) < 9 || value[0] != voteFormat {
		return nil, &CorruptError{Path: s.path, Err: errors.New("the last vote has an unknown format")}
	}
	if string(part) == string(keyLastVoteTerm) {
		return value[1:9], nil
	}
	return value[9:], nil
}

// SetUint64 is like Set, for a number.
func (s *Store) SetUint64(key []byte, value uint64) error {
	return s.Set(key, binary.BigEndian.AppendUint64(nil, value))
}

// GetUint64 is like Get, for a number.
func (s *Store) GetUint64(key []byte) (uint64, error) {
	value, err := s.Get(key)
	if err != nil {
		return 0, err
	}
	if len(value) != 8 {
		return 0, &CorruptError{Path: s.path, Err: fmt.Errorf("%s has %d bytes instead of 8", key, len(value))}
	}
	return binary.BigEndian.Uint64(value), nil
}
