// Package history records the calls of clients in a chaos run, with their results. Each call is one
// line of JSON. It is written when the call returns, so the file is useful even if the run crashes.
package history

import (
	"bufio"
	"encoding/json"
	"fmt"
	"os"
	"sync"
	"time"
)

// Outcome is the result of a call, as the client knows it.
type Outcome string

// Possible outcomes of a call.
const (
	OK      Outcome = "ok"
	No      Outcome = "no"      // the call was rejected and had no effect
	Unknown Outcome = "unknown" // the call may have taken effect, or may still do so
)

// Values of Event.Kind.
const (
	Put    = "put"
	CAS    = "cas"
	Reveal = "reveal"
	Inject = "inject"
	Login  = "login"
	Revoke = "revoke"
	UseOf  = "use" // a Reveal call that tests whether a token still works
	Rotate = "rotate"
	Backup = "backup"

	// Start means that a job logged in and received its variables. Event.Token names its login
	// binding or secret ID.
	Start  = "start"
	Bind   = "bind"   // a login binding was created; Event.Token holds its name
	Unbind = "unbind" // a login binding was deleted; Event.Token holds its name
	Unset  = "unset"  // a pipeline variable was removed; Event.Token holds its name

	Share   = "share"   // a secret was shared with another vault; Event.Token names this share
	Unshare = "unshare" // the share was removed

	Reread       = "reread"        // a Reveal call for a specific version number
	RotatedLogin = "rotated-login" // a login to Redis with the current value of a rotated secret

	Lease      = "lease"       // a lease was issued; Event.Token holds the lease id
	LeaseLogin = "lease-login" // a login to Redis with the credentials of a lease
	LeaseRenew = "lease-renew"
	LeaseEnd   = "lease-end" // a lease was revoked

	// Watch events. They are not calls, so their outcome is always OK.
	WatchStart = "watch-start" // a watch begins; Event.Value lists the watched secrets
	WatchAgain = "watch-again" // the watch reconnects and resumes from its cursor
	// WatchReset means that the watch restarted from the current state, and skipped the events that
	// it missed.
	WatchReset = "watch-reset"
	Told       = "told"      // the watch reports a new current version
	WatchEnd   = "watch-end" // the watch stopped without being closed by the client; Event.Reason says why
)

// Event is one call, or one event of a watch.
type Event struct {
	ID     int
	Client string
	// Principal is the caller. It is set only if the checker should verify that the call's audit
	// record names this caller.
	Principal string `json:",omitempty"`
	Kind      string
	Key       string `json:",omitempty"` // vault/path
	// Value is the secret value that the call wrote or received. Values are random.
	Value string `json:",omitempty"`
	// CAS is the version that a compare-and-set requires.
	CAS     uint32 `json:",omitempty"`
	Version uint32 `json:",omitempty"` // version that the call wrote or received
	// sequence number of the audit record, if the call returned a secret value
	Audit   uint64 `json:",omitempty"`
	Token   string `json:",omitempty"` // name of the token that the call used or revoked
	Request string `json:",omitempty"`

	OneTime bool       `json:",omitempty"` // for Start events: whether the job's credential is single-use
	Values  []Variable `json:",omitempty"` // for Start events: the variables that the job received

	Call, Return time.Duration // times since the start of the run; Return is 0 if the call never returned
	Outcome      Outcome
	Reason       string `json:",omitempty"`
}

// Variable is one variable that a starting job received. Key, Value, Version and Audit have the
// same meaning as in Event.
type Variable struct {
	Name, Key, Value string
	Version          uint32
	Audit            uint64
}

// Recorder writes a history. It is safe for concurrent use.
type Recorder struct {
	start time.Time

	mu     sync.Mutex
	file   *os.File
	out    *bufio.Writer
	events []Event
	open   map[int]Event
	next   int

	succeeded map[string]time.Duration // start time of the last successful call of each kind
}

// NewRecorder creates the file of a history.
func NewRecorder(path string) (*Recorder, error) {
	f, err := os.Create(path)
	if err != nil {
		return nil, err
	}
	return &Recorder{
		start: time.Now(), file: f, out: bufio.NewWriter(f), open: map[int]Event{},
		succeeded: map[string]time.Duration{},
	}, nil
}

// Now returns the time since the start of the run.
func (r *Recorder) Now() time.Duration { return time.Since(r.start) }

// Begin records the start of a call.
func (r *Recorder) Begin(e Event) Event {
	r.mu.Lock()
	defer r.mu.Unlock()
	e.ID = r.next
	r.next++
	e.Call = time.Since(r.start)
	r.open[e.ID] = e
	return e
}

// End records the result of a call.
func (r *Recorder) End(e Event) {
	e.Return = time.Since(r.start)
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.open, e.ID)
	if e.Outcome == OK {
		r.succeeded[e.Kind] = max(r.succeeded[e.Kind], e.Call)
	}
	r.keep(e)
}

// Succeeded reports whether any call of this kind that began after the given time has succeeded.
func (r *Recorder) Succeeded(kind string, after time.Duration) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.succeeded[kind] > after
}

func (r *Recorder) keep(e Event) {
	r.events = append(r.events, e)
	line, err := json.Marshal(e)
	if err != nil {
		panic(fmt.Sprintf("history: %v", err)) // every Event can be encoded
	}
	_, _ = r.out.Write(append(line, '\n')) // Recorder.Close reports write errors
}

// Close closes the file and returns all events. Calls that have not returned yet get the outcome
// Unknown.
func (r *Recorder) Close() ([]Event, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, e := range r.open {
		e.Outcome = Unknown
		r.keep(e)
	}
	clear(r.open)
	if err := r.out.Flush(); err != nil {
		return nil, err
	}
	return r.events, r.file.Close()
}
