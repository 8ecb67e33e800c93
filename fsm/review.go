package fsm

import (
	"cmp"
	"iter"
	"slices"
	"strings"
)

// Two kinds of clients can delay a secret rotation: registered consumers, and recipients that
// declared how long they will use a value. A client may delay a rotation only while its principal
// has access to the secret.
//
// Apply can't evaluate policies, so the leader checks that access. Each consumer and recipient
// stores the context of its original request (Requester). Whenever the state changes, the leader
// authorizes these requests again. It commits any changes in access as an AccessReview command.

// Requester holds what is needed to authorize a request again later.
type Requester struct {
	// Login is a copy of the request's token. The fields that identify the token or change when it
	// is renewed are cleared.
	Login       Token
	Revocations uint64 // the principal's token revocation count at the time of the request
	Pipeline    string // VAULT/NAME that the request named, or empty
	Addr        string // client's IP address, or empty if unknown
}

// NewRequester returns the Requester for a request with a valid token.
func (s *Store) NewRequester(t Token, pipeline, addr string) *Requester {
	t.Hash, t.MAC, t.Expires, t.Changed = nil, nil, 0, 0
	s.mu.RLock()
	defer s.mu.RUnlock()
	return &Requester{Login: t, Revocations: revocationsOf(s, t.Principal).Tokens, Pipeline: pipeline, Addr: addr}
}

// SameLogin reports whether two requests were made with the same login and for the same pipeline.
// It returns false if other is nil.
func (r *Requester) SameLogin(other *Requester) bool {
	return other != nil && r.Pipeline == other.Pipeline && r.Revocations == other.Revocations &&
		slices.Equal(r.Login.MACBody(), other.Login.MACBody())
}

// LoginRevoked reports whether the login behind the request r has been revoked. That is the case if
// all of the principal's tokens were revoked after the request. It is also the case if the login's
// issuer, claim binding, SSO account or credential was revoked. Logging out and token expiry are
// not revocations, because the process may continue with a new login.
func (s *Store) LoginRevoked(r *Requester) bool {
	s.mu.RLock()
	defer s.mu.RUnlock()
	t := &r.Login
	if revocationsOf(s, t.Principal).Tokens != r.Revocations || !bindingValid(s, t) || !ssoValid(s, t) {
		return true
	}
	// Check the login's certificate or secret ID only before the token's MaxExpires. After that
	// time, a missing credential may have expired instead of being revoked.
	return s.time < t.MaxExpires && (!certificateValid(s, t) || !secretIDValid(s, t))
}

// storedRequester is the stored form of a Requester that Recipient entries refer to. A Requester
// can be large, so one copy serves all the secrets that it read. The copy is kept only while one of
// those reads can delay a rotation.
type storedRequester struct {
	Requester Requester
	Expires   int64
}

func (o *storedRequester) deleteAt() int64 { return o.Expires }

const prefixRequester = "requester/"

// vault returns the vault whose quota a storedRequester counts against, or "" if there is none.
func (r *Requester) vault() string {
	return cmp.Or(VaultOfWorkload(r.Login.Principal), vaultOfName(r.Pipeline))
}

// putRequester stores a Requester, and returns the value for Recipient.Requester. So that it never
// makes a read or a login fail, it adds none once the reader's vault has used half of its logins.
// It then returns "", and only the removal of a share can cancel the read's expiry.
func (t *tx) putRequester(r *Requester) string {
	if r == nil {
		return ""
	}
	hash := scopeHash(encodeObject(r))
	name := prefixRequester + hash
	if d := find[Delegation](t, ObjDelegation(r.vault())); d != nil && t.lookup(name) == nil &&
		t.acceptedUsage(prefixUsage + r.vault()).Used[LimitLogins] >= LimitLogins.Max(d.Quota)/2 {
		return ""
	}
	t.put(name, &storedRequester{Requester: *r, Expires: t.time + millis(MaxLifetime+LifetimeMargin)})
	return hash
}

// AccessReview is the command that records which consumers and recipients of secrets have lost or
// regained access to them. Each list has at most MaxReviews elements. Apply skips an element if the
// consumer has registered again, or the recipient has read the secret again, since the review.
type AccessReview struct {
	Consumers []ConsumerReview
	Holds     []Hold // the expiries to cancel
}

// MaxReviews is the maximum length of each list in an AccessReview. It keeps the encoded command
// smaller than MaxRecord.
const MaxReviews = 256

// ConsumerReview is the result of checking again whether one consumer may access its secrets.
type ConsumerReview struct {
	ConsumerName
	Registered uint64 // Raft index of the registration that was reviewed
	Revoked    bool   // the consumer's login was revoked, so the consumer is deleted
	// Denied has one element for each secret that the consumer uses. True means that the consumer
	// has lost access to that secret. The consumer is then not listed among the secret's consumers,
	// until a later review or registration restores its access.
	Denied []bool
}

// Hold identifies a Recipient that has declared how long it will use a secret value. Such a
// recipient delays the revocation of that value.
type Hold struct {
	Vault, Path           string
	Principal, SharedWith string // as in Recipient
	Last                  int64  // Recipient.Last
}

// Registration describes a registered consumer, together with the result of the last review of its
// access (see AccessReview).
type Registration struct {
	ConsumerReview
	Uses      []Use
	Requester *Requester
}

// Registrations yields all consumers that have a Requester, sorted by principal.
func (s *Store) Registrations() iter.Seq[Registration] {
	return func(yield func(Registration) bool) {
		for _, c := range listAfter[consumer](s, prefixConsumer, "") {
			review := ConsumerReview{
				ConsumerName: ConsumerName{c.Principal, c.ID}, Registered: c.Registered, Denied: c.Denied,
			}
			if c.Requester != nil && !yield(Registration{review, c.Uses, c.Requester}) {
				return
			}
		}
	}
}

// Holds yields the recipients whose declared expiry can still delay a rotation. The Requester is
// nil if the recipient has read through a share that no longer exists. Other recipients are omitted
// if they have no stored Requester.
func (s *Store) Holds() iter.Seq2[Hold, *Requester] {
	return func(yield func(Hold, *Requester) bool) {
		now := s.Time()
		for secret, r := range listAfter[Recipients](s, prefixRecipients, "") {
			vault, path, _ := strings.Cut(secret, "/")
			for _, e := range slices.Concat(r.Old.Entries, r.Current.Entries) {
				if e.Until == 0 || e.Until+millis(LifetimeMargin) <= now {
					continue
				}
				var requester *Requester
				if e.SharedWith == "" || s.sharesSecret(vault, path, e.SharedWith) {
					of, ok := read[storedRequester](s, prefixRequester+e.Requester)
					if !ok {
						continue
					}
					requester = &of.Requester
				}
				if !yield(Hold{vault, path, e.Principal, e.SharedWith, e.Last}, requester) {
					return
				}
			}
		}
	}
}

func (b *AccessReview) apply(t *tx) outcome {
	if len(b.Consumers) > MaxReviews || len(b.Holds) > MaxReviews {
		return reject(CodeLimit)
	}
	for i := range b.Consumers {
		t.reviewConsumer(&b.Consumers[i])
	}
	for _, h := range b.Holds {
		t.cancelHold(h)
	}
	return done()
}

// denyUse records a consumer that loses the secret in c.Uses[i] as a recipient, because its process
// may still use the value.
func (t *tx) denyUse(c *consumer, i int) {
	if u := &c.Uses[i]; !c.Denied[i] && u.Version != 0 && t.tracksRecipients(u.Vault, u.Path) {
		list := t.recipients(u.Vault, u.Path)
		list.add(c.Principal, u.Version, u.Since)
		t.put(objRecipients(u.Vault, u.Path), list)
	}
}

// reviewConsumer applies the result of an access review to one consumer.
func (t *tx) reviewConsumer(r *ConsumerReview) {
	have := find[consumer](t, ObjConsumer(r.Principal, r.ID))
	if have == nil || have.Registered != r.Registered || len(r.Denied) != len(have.Uses) {
		return
	}
	for i := range have.Uses {
		if r.Revoked || r.Denied[i] {
			t.denyUse(have, i)
		}
	}
	if r.Revoked {
		t.dropConsumer(have)
		return
	}
	next := *have
	next.Denied, next.Changed = r.Denied, t.index
	t.put(next.name(), &next)
}

// cancelHold removes the declared expiry from a recipient of a secret, so that rotations no longer
// wait for that recipient.
func (t *tx) cancelHold(h Hold) {
	r := t.recipients(h.Vault, h.Path)
	for _, l := range []*RecipientList{&r.Old, &r.Current} {
		i := slices.IndexFunc(l.Entries, func(e Recipient) bool {
			return e.Principal == h.Principal && e.SharedWith == h.SharedWith && e.Last == h.Last && e.Until != 0
		})
		if i < 0 {
			continue
		}
		e := l.Entries[i]
		l.Entries = slices.Delete(slices.Clone(l.Entries), i, i+1)
		r.add(e.Principal, e.Version, e.Last)
		t.put(objRecipients(h.Vault, h.Path), new(*r))
		t.touchMark(ObjRotations) // wakes a rotation that sleeps until the expiry
	}
}
