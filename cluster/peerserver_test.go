package cluster

import (
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
)

// A member that sends too many records is rate-limited, without affecting the other members.
func TestLimitsAreEachMembersOwn(t *testing.T) {
	synctest.Test(t, testLimitsAreEachMembersOwn) // no time passes, so the buckets are not refilled
}

func testLimitsAreEachMembersOwn(t *testing.T) {
	s := &peerServer{}
	for range recordBurst {
		if err := s.throttle("n1"); err != nil {
			t.Fatal(err)
		}
	}
	if err := s.throttle("n1"); !errors.Is(err, ErrOverloaded) {
		t.Errorf("record %d of one member: %v", recordBurst+1, err)
	}
	if err := s.throttle("n2"); err != nil {
		t.Errorf("another member: %v", err)
	}
	if err := s.forwards.allow("n1", forwardRate, forwardBurst, forwardBurst); err != nil {
		t.Fatal(err)
	}
	if err := s.forwards.allow("n1", forwardRate, forwardBurst, maxForwarded); !errors.Is(err, ErrOverloaded) {
		t.Errorf("more bytes than the burst: %v", err)
	}
	if err := s.forwards.allow("n2", forwardRate, forwardBurst, maxForwarded); err != nil {
		t.Errorf("another member: %v", err)
	}
}

func TestLimitsForgetQuietMembers(t *testing.T) {
	var l memberLimiter
	if err := l.allow("busy", 0.001, 1, 1); err != nil {
		t.Fatal(err)
	}
	for i := range 100 {
		if err := l.allow(fmt.Sprint("n", i), 1, 1, 0); err != nil {
			t.Fatal(err)
		}
	}
	if len(l.buckets) != 2 || l.buckets["busy"] == nil {
		t.Errorf("%d members are remembered, want the busy one and the newest", len(l.buckets))
	}
}
