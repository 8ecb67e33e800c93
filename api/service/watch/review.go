package watch

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/internal/grant"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/fsm"
)

// A rotation waits for consumers, and for recipients that declared how long they use a value. It
// should wait only while their principal still has access to the secret. So after every state
// change, the leader authorizes all of them again. This is called a review. A review ignores what
// has changed, so it cannot miss any cause of lost access.

// The leader pauses between access reviews for reviewPauseFactor times the duration of the last
// review. This limits reviews to about 3% of a CPU. minReviewPause and maxReviewPause bound the
// pause.
const (
	reviewPauseFactor = 30
	minReviewPause    = 50 * time.Millisecond
	maxReviewPause    = 5 * time.Second
)

// reviewContinuously repeatedly rechecks, while this node is the leader, whether consumers and
// recipients still have access to their secrets. It runs until ctx is done.
func (s *Service) reviewContinuously(ctx context.Context) {
	for {
		changed, pause := s.hub.store.Notable(), minReviewPause
		if s.gate.Leads() {
			start := time.Now()
			review := s.reviewAccess(ctx)
			pause += min(reviewPauseFactor*time.Since(start), maxReviewPause)
			if n := len(review.Consumers) + len(review.Holds); n > 0 {
				if s.commitReview(ctx, review) && max(len(review.Consumers), len(review.Holds)) == fsm.MaxReviews {
					continue // there may be more
				}
			}
		}
		select {
		case <-time.After(pause):
		case <-ctx.Done():
			return
		}
		select {
		case <-changed:
		case <-time.After(maxReviewPause): // policies can depend on the time
		case <-ctx.Done():
			return
		}
	}
}

// commitReview commits a review, and reports whether it succeeded.
func (s *Service) commitReview(ctx context.Context, review *fsm.AccessReview) bool {
	err := s.gate.RecordInternal(ctx, fsm.Audit{
		Action: string(policy.Consume), Resource: "consumers", Decision: fsm.Allowed,
		Detail: fmt.Sprintf("access has changed for %d consumers and %d recipients", len(review.Consumers),
			len(review.Holds)),
	}, review)
	if err != nil && ctx.Err() == nil {
		s.log.Warn("changes to the access of consumers were not recorded, and will be retried", "error", err)
	}
	return err == nil
}

// reviewAccess returns the consumers and recipients that have gained or lost access, compared with
// the stored state. It skips any whose access cannot be evaluated now, for example because this
// node is no longer the leader.
func (s *Service) reviewAccess(ctx context.Context) *fsm.AccessReview {
	out, r := &fsm.AccessReview{}, reviewer{gate: s.gate, store: s.hub.store}
	for c := range r.store.Registrations() {
		if ctx.Err() != nil || len(out.Consumers) == fsm.MaxReviews {
			break
		}
		if review, err := r.reviewConsumer(c); err == nil && (review.Revoked || !slices.Equal(review.Denied, c.Denied)) {
			out.Consumers = append(out.Consumers, review)
		}
	}
	for h, requester := range r.store.Holds() {
		if ctx.Err() != nil || len(out.Holds) == fsm.MaxReviews {
			break
		}
		a, err := r.attempt(requester)
		allowed := false
		if a != nil {
			allowed, err = grant.MayInject(a, h.Vault, h.Path)
		}
		if err == nil && !allowed {
			out.Holds = append(out.Holds, h)
		}
	}
	return out
}

// reviewer holds the state of one review.
type reviewer struct {
	gate  *gate.Gate
	store *fsm.Store

	principal string                   // the principal that was reviewed last
	attempts  map[string]*gate.Attempt // that principal's attempts, by everything that policies can read
}

// attempt is like Gate.AttemptOf, but reuses an attempt for the many consumers of one principal.
// It returns nil for a nil Requester.
func (r *reviewer) attempt(of *fsm.Requester) (*gate.Attempt, error) {
	if of == nil || r.store.LoginRevoked(of) {
		return nil, nil
	}
	if of.Login.Principal != r.principal || r.attempts == nil {
		r.principal, r.attempts = of.Login.Principal, map[string]*gate.Attempt{}
	}
	key := fmt.Sprintf("%q %q %q %q %q", of.Login.Method, of.Login.Binding, of.Login.Claims, of.Pipeline, of.Addr)
	if len(of.Login.Groups) > 0 {
		key += fmt.Sprintf(" %q %d", of.Login.Groups, of.Login.MaxExpires)
	}
	if a := r.attempts[key]; a != nil {
		return a, nil
	}
	a, err := r.gate.AttemptOf(of)
	r.attempts[key] = a
	return a, err
}

func (r *reviewer) reviewConsumer(c fsm.Registration) (fsm.ConsumerReview, error) {
	review := c.ConsumerReview
	a, err := r.attempt(c.Requester)
	if a == nil {
		review.Revoked = true
		return review, err
	}
	review.Denied = make([]bool, len(c.Uses))
	for i, u := range c.Uses {
		t, access, err := grant.ConsumerSubject(a, gate.Subject{
			Action: policy.Consume, Fallback: policy.Inject, Resource: policy.Secret(u.Vault, u.Path),
			Name: u.Vault + "/" + u.Path,
		})
		if err != nil {
			return review, err
		}
		review.Denied[i] = !access || !r.gate.Allows(a, t)
	}
	return review, nil
}
