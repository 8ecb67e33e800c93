package tpm

import (
	"errors"
	"testing"
	"time"

	"github.com/hizo/hizo/crypto/seal"
)

func TestCloseDuringHungCommand(t *testing.T) {
	s := &Seal{cfg: Config{Timeout: time.Millisecond}, turn: make(semaphore, 1)}
	s.turn.enter(t.Context()) // as a command does until the device responds
	defer s.turn.leave()
	if err := s.Close(); !errors.Is(err, seal.ErrDevice) {
		t.Errorf("got error %v, want %v", err, seal.ErrDevice)
	}
}
