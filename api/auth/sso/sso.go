// Package sso implements single sign-on with an OpenID provider: the authorization code flow with
// PKCE for browsers, and the device flow for the CLI.
//
// Anyone can begin a login, so the server stores no login state and does no background work. The
// client holds the state in an encrypted ticket, which stays valid if the Raft leader changes. The
// cluster contacts the provider only while it serves a client request, and at a limited rate.
//
// The Raft leader keeps each login's polling schedule only in memory, so a leader change may cause
// one extra request to the provider. Even then, a ticket yields at most one access token.
package sso

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"math"
	"net/netip"
	"sync"
	"time"

	"github.com/hizo/hizo/api/auth/issuer"
	"github.com/hizo/hizo/transport/limit"
)

// Lifetime is the maximum time to complete a login.
const Lifetime = 10 * time.Minute

// Reasons for rejecting a login, in addition to those of package issuer.
const (
	NotBegun issuer.Why = "the login was not begun here"
	Changed  issuer.Why = "the settings of the identity provider have changed"
	TooLate  issuer.Why = "the login took too long"
	Used     issuer.Why = "the login has ended already"
	Busy     issuer.Why = "too many logins are in progress"
)

func reject(why issuer.Why) error { return &issuer.Rejection{Why: why} }

// Rate limits on requests to the identity provider: per client address, and in total.
var (
	perAddress = limit.Rate{Every: 500 * time.Millisecond, Burst: 40}
	total      = limit.Rate{Every: 50 * time.Millisecond, Burst: 200}
)

const (
	// maxTrackedTickets limits the size of Logins.polls. It exceeds the number of logins that the
	// rate limit allows within one Lifetime.
	maxTrackedTickets = 16 << 10
	maxCode           = 8 << 10 // maximum size of an authorization code, in bytes
	// milliseconds added to the poll interval after a slow_down error (RFC 8628, section 3.5)
	slowDownStep    = 5000
	finalPollMargin = 1000 // the last poll happens this many milliseconds before the device code expires
	never           = math.MaxInt64
)

// Cluster holds what a login step needs from its caller: the provider, the cluster's state and the
// client's address.
type Cluster struct {
	Provider *issuer.Provider
	Version  uint64                          // changes whenever the provider's settings change
	Key      func(id string) ([]byte, error) // derives a 32-byte key that is the same on all nodes
	Now      int64                           // cluster time in Unix milliseconds
	From     netip.Addr
}

// Person is the user whom the provider has authenticated.
type Person struct {
	*issuer.Account
	Link    []byte // hash of the code in the one-time link that started the login; nil if there was no link
	Ticket  []byte // hash that identifies this login
	Expires int64  // when the login's ticket expires, in Unix milliseconds
}

func (t *ticket) person(account *issuer.Account) *Person {
	hash := sha256.Sum256([]byte("hizo/sso/login/v1/" + t.ID))
	return &Person{Account: account, Link: t.Link, Ticket: hash[:], Expires: t.Expires}
}

// Logins runs login flows and rate-limits their requests to the provider. It is safe for concurrent
// use. Its methods reject a login with an *issuer.Rejection.
type Logins struct {
	requests *limit.Limiter

	mu sync.Mutex
	// polls and older are two generations of poll states, keyed by ticket ID. When polls is full,
	// it becomes the new older, and polls is reset to an empty map.
	polls, older map[string]*pollState
	approved     map[string]*Person // by Person.Ticket; see keepApproved
}

// pollState tracks when the identity provider may next be contacted for one login. Logins.mu guards
// it.
type pollState struct {
	next, interval int64 // time of the next poll and poll interval, in milliseconds
	inFlight       bool
}

// New returns a Logins. Half of the rate limit on provider requests is reserved for clients from
// networks that had a recent successful login.
func New(known *limit.KnownNetworks, clock func() time.Time) *Logins {
	return &Logins{
		requests: limit.NewLimiter(limit.LimiterConfig{Address: perAddress, Total: total, Now: clock}, known),
		polls:    make(map[string]*pollState),
		approved: make(map[string]*Person),
	}
}

// acquirePoll checks whether the identity provider may be polled now for a login. If so, it marks
// the poll as in flight and returns the poll state. Otherwise it returns nil and the time to wait
// in milliseconds. A wait of `never` means that the ticket cannot be used again.
func (l *Logins) acquirePoll(c *Cluster, t *ticket) (*pollState, int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	u := l.polls[t.ID]
	if u == nil {
		u = l.older[t.ID]
	}
	if u == nil {
		u = &pollState{next: t.FirstPoll, interval: t.Interval}
	}
	switch {
	case u.next == never, u.inFlight && t.Device.Code == "":
		return nil, never
	case c.Now < u.next:
		return nil, u.next - c.Now
	case u.inFlight || !l.requests.Allow(c.From, "").OK:
		return nil, u.interval
	}
	if len(l.polls) >= maxTrackedTickets {
		l.polls, l.older = make(map[string]*pollState), l.polls
	}
	u.inFlight, l.polls[t.ID] = true, u
	return u, 0
}

// BeginBrowser starts a login in a browser. It returns the provider's authorization URL, the OAuth
// state parameter, and the encrypted ticket that the client must pass to FinishBrowser.
func (c *Cluster) BeginBrowser(
	ctx context.Context, redirectURL string, link []byte,
) (address, state, sealed string, err error) {
	t := c.newTicket(link)
	t.Flow = issuer.CodeFlow{
		RedirectURL: redirectURL, State: rand.Text(), Nonce: rand.Text(), Verifier: issuer.NewVerifier(),
	}
	if address, err = c.Provider.AuthorizationURL(ctx, t.Flow); err != nil {
		return "", "", "", err
	}
	sealed, err = c.seal(browserTicket, t)
	return address, t.Flow.State, sealed, err
}

// Callback holds the parameters with which the provider has redirected the browser back (RFC 6749,
// sections 4.1.2 and 4.1.2.1).
type Callback struct{ State, Code, Error, ErrorDescription string }

// FinishBrowser redeems the authorization code that the provider sent back. Each ticket allows only
// one attempt, even if the provider's response is lost.
func (l *Logins) FinishBrowser(ctx context.Context, c *Cluster, sealed string, back Callback) (*Person, error) {
	t, err := c.open(browserTicket, sealed)
	switch {
	case err != nil:
		return nil, err
	case back.State != t.Flow.State:
		return nil, reject(NotBegun)
	case back.Error != "" || back.Code == "" || len(back.Code) > maxCode:
		// It is safe to show the error text, because the OAuth state parameter has been checked.
		// Another site does not know the state, so it cannot inject its own text.
		r := issuer.OAuthError(back.Error, back.ErrorDescription)
		r.ViaBrowser = true
		return nil, r
	}
	switch u, wait := l.acquirePoll(c, t); {
	case wait == never:
		return nil, reject(Used)
	case u == nil:
		return nil, reject(Busy)
	}
	account, err := c.Provider.Redeem(ctx, t.Flow, back.Code, time.UnixMilli(c.Now))
	if err != nil {
		return nil, err
	}
	return t.person(account), nil
}

// Device is what the CLI receives when it starts an OAuth device flow. The device code is not
// exposed: it is encrypted inside Ticket.
type Device struct {
	URL, UserCode, Ticket string
	Expires               int64 // Unix milliseconds
}

// BeginDevice asks the provider for a device code.
func (l *Logins) BeginDevice(ctx context.Context, c *Cluster, link []byte) (*Device, error) {
	if !l.requests.Allow(c.From, "").OK {
		return nil, reject(Busy)
	}
	d, err := c.Provider.BeginDevice(ctx)
	if err != nil {
		return nil, err
	}
	t := c.newTicket(link)
	t.Device, t.Interval = d.DeviceFlow, d.Interval*1000
	t.Expires = c.Now + min(d.Lifetime, int64(Lifetime.Seconds()))*1000
	t.FirstPoll = t.nextPoll(c.Now, t.Interval)
	sealed, err := c.seal(deviceTicket, t)
	return &Device{URL: d.URL, UserCode: d.UserCode, Ticket: sealed, Expires: t.Expires}, err
}

// nextPoll returns the time of the next poll. It shortens the last interval so that one poll
// happens just before the ticket expires. Otherwise an approval in the final seconds would be
// missed.
func (t *ticket) nextPoll(now, interval int64) int64 {
	if last := t.Expires - finalPollMargin; now < last {
		return min(now+interval, last)
	}
	return t.Expires
}

// PollDevice asks the provider whether the user has approved the login. If it is called before the
// poll interval has elapsed, it does not contact the provider. It returns either the authenticated
// user, or the time at which to call again. It returns the same user again until EndDevice.
func (l *Logins) PollDevice(ctx context.Context, c *Cluster, sealed string) (_ *Person, again int64, _ error) {
	t, err := c.open(deviceTicket, sealed)
	if err != nil {
		return nil, 0, err
	}
	u, wait := l.acquirePoll(c, t)
	if wait == never {
		if p := l.findApproved(t); p != nil {
			return p, 0, nil
		}
		return nil, 0, reject(Used)
	}
	if u == nil {
		return nil, c.Now + wait, nil
	}
	account, err := c.Provider.PollDevice(ctx, t.Device, time.UnixMilli(c.Now))
	l.mu.Lock()
	defer l.mu.Unlock()
	u.inFlight, u.next = false, never
	switch why, _ := issuer.Reason(err); {
	case err == nil:
		return l.keepApproved(t.person(account), c.Now), 0, nil
	case why == issuer.SlowDown:
		u.interval += slowDownStep
	case why != issuer.Pending && why != issuer.Unavailable:
		return nil, 0, err
	}
	u.next = t.nextPoll(c.Now, u.interval)
	return nil, u.next, nil
}
