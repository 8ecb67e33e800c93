package postgres

import (
	"bytes"
	"context"
	"crypto/hmac"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/crypto/durable"
	"github.com/hizo/hizo/crypto/secret"
	"github.com/hizo/hizo/transport/outbound"
)

// A companion is a sidecar process of PgBouncer. It keeps the password hashes (SCRAM verifiers) in
// PgBouncer's auth_file in sync with PostgreSQL. After each password change, Hizo sends it a signed
// HTTP request (target.SignRequest). This file has both the client and the server.

const (
	companionPort     = 6433
	companionPath     = "/hizo/pgbouncer/1"
	companionKeyField = "pgbouncer_key" // field of the administrator's secret that holds the signing key

	// CompanionKeySize is the minimum length in bytes of the key that signs requests to a
	// Companion.
	CompanionKeySize = 16
)

// companionRequest is the body of a request to the PgBouncer sidecar (see Companion).
type companionRequest struct {
	Role     string `json:"role"`
	Verifier string `json:"verifier"` // the role's new SCRAM verifier; if empty, the request is a dry run
	// Change identifies the password change, and later changes sort after earlier ones. It is the
	// rotation's ID in hex, followed by one letter for the rotation's state (see the `mark` type).
	Change string `json:"change"`
}

// publish sends a role's SCRAM verifier to all PgBouncer sidecars. If one sidecar fails, it still
// tries the rest. The `note` argument is the result of the c.change call that set the password.
func (c *call) publish(ctx context.Context, role string, s setting, note roleNote) (failed error) {
	for _, at := range c.companions {
		v, err := verifier(s.password, s.salt(c.Attempt.ID, note.iterations))
		if err == nil {
			err = c.sendToCompanion(ctx, at, companionRequest{role, v, fmt.Sprintf("%x%c", c.Attempt.ID, s.mark)})
		}
		if err != nil {
			failed = err
		}
	}
	return failed
}

func (c *call) checkCompanions(ctx context.Context, roles []string) error {
	for _, at := range c.companions {
		for _, role := range roles {
			if err := c.sendToCompanion(ctx, at, companionRequest{Role: role}); err != nil {
				return err
			}
		}
	}
	return nil
}

func (c *call) sendToCompanion(ctx context.Context, at target.Address, request companionRequest) error {
	key := bytes.TrimSpace(c.Attempt.Admin[companionKeyField].Reveal())
	if len(key) < CompanionKeySize {
		return c.Permanent("option auth_file_at needs the companion's key, of at least %d bytes, in the field %s of the administrator's secret", CompanionKeySize, companionKeyField)
	}
	body, err := json.Marshal(request)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, 15*time.Second) // half of a step, to leave time for the other companions
	defer cancel()
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, companionPath, bytes.NewReader(body))
	if err != nil {
		return err
	}
	r.Header.Set("Content-Type", "application/json")
	// Sign before the host is added to the URL, because the sidecar does not know its own external
	// address.
	target.SignRequest(r, body, key, "hizo", time.Now())
	r.URL.Scheme, r.URL.Host = "https", at.String()
	if at.TLS == nil {
		r.URL.Scheme = "http"
	}
	response, err := outbound.New(outbound.Config{TLS: at.TLS}).RoundTrip(r)
	if err != nil {
		return c.NetworkError(ctx, at, err)
	}
	_ = response.Body.Close() // only the status matters
	switch response.StatusCode {
	case http.StatusNoContent:
		return nil
	case http.StatusUnauthorized:
		return c.Permanent("the companion at %s does not accept the signature: compare its --key-file with the field %s of the administrator's secret, and its clock with this node's", at, companionKeyField)
	case http.StatusForbidden:
		return c.Permanent("the companion at %s is not allowed to change %s: add the role to its --roles",
			at, request.Role)
	}
	return c.Transient(nil, "the companion at %s responded with status %d: see its log, and whether PgBouncer runs",
		at, response.StatusCode)
}

// Companion is the http.Handler of `hizod pgbouncer`, a sidecar that updates PgBouncer's auth_file.
// It runs as PgBouncer's user. A request cannot choose the file, and can only set the SCRAM
// verifier of a role listed in Roles. A crash leaves either the old file or the new one.
//
// PgBouncer ignores anything after the second field of a line. The companion stores the ID of the
// last change there, so that it can ignore delayed requests for earlier changes:
//
//	"train_a" "SCRAM-SHA-256$4096:…" hizo=CHANGE
type Companion struct {
	AuthFile, PIDFile string // PgBouncer's auth_file and pidfile
	Roles             []string
	Key               secret.Bytes // key that signs requests, at least CompanionKeySize bytes
	// Report is called after each attempt to update AuthFile. err is nil if the update succeeded.
	Report func(role string, err error)

	mu sync.Mutex // held while AuthFile is read and replaced
}

var (
	signatureTime = regexp.MustCompile(`;created=(\d{1,12});`)
	changeText    = regexp.MustCompile(`^[0-9a-f]{32}[aur]$`)
)

func (c *Companion) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	var request companionRequest
	body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, 4<<10))
	switch {
	case err != nil || !c.verifySignature(r, body):
		w.WriteHeader(http.StatusUnauthorized)
	case json.Unmarshal(body, &request) != nil, request.Verifier != "" &&
		(!scramText.MatchString(request.Verifier) || !changeText.MatchString(request.Change)):
		w.WriteHeader(http.StatusBadRequest)
	case !slices.Contains(c.Roles, request.Role):
		w.WriteHeader(http.StatusForbidden)
	default:
		if err := c.update(request); err != nil {
			c.Report(request.Role, err)
			w.WriteHeader(http.StatusServiceUnavailable)
			return
		}
		w.WriteHeader(http.StatusNoContent)
	}
}

// verifySignature recomputes the signature of a request, and compares it with the one received.
func (c *Companion) verifySignature(r *http.Request, body []byte) bool {
	m := signatureTime.FindStringSubmatch(r.Header.Get("Signature-Input"))
	if m == nil || c.Key.Len() < CompanionKeySize {
		return false
	}
	seconds, _ := strconv.ParseInt(m[1], 10, 64) // the regexp has validated the number
	again, created := r.Clone(r.Context()), time.Unix(seconds, 0)
	target.SignRequest(again, body, c.Key.Reveal(), "hizo", created)
	return hmac.Equal([]byte(again.Header.Get("Signature")), []byte(r.Header.Get("Signature"))) &&
		time.Since(created).Abs() < 5*time.Minute
}

func (c *Companion) update(request companionRequest) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	text, err := os.ReadFile(c.AuthFile)
	if err != nil {
		return err
	}
	if request.Verifier == "" {
		const writable = 2 // W_OK of access(2)
		if err := syscall.Access(filepath.Dir(c.AuthFile), writable); err != nil {
			return fmt.Errorf("the directory of %s is not writable: %w", c.AuthFile, err)
		}
		return c.signal(0)
	}
	name := quoteName(request.Role) // auth_file quotes names like SQL identifiers
	var next strings.Builder
	for line := range strings.Lines(string(text)) {
		rest, found := strings.CutPrefix(strings.TrimSpace(line), name)
		if !found || strings.HasPrefix(rest, `"`) {
			next.WriteString(strings.TrimSuffix(line, "\n") + "\n")
		} else if _, change, _ := strings.Cut(rest, `" hizo=`); change > request.Change {
			return nil
		}
	}
	fmt.Fprintf(&next, "%s \"%s\" hizo=%s\n", name, request.Verifier, request.Change)
	if err := durable.Rewrite(c.AuthFile, []byte(next.String())); err != nil {
		return err
	}
	c.Report(request.Role, nil)
	return c.signal(syscall.SIGHUP) // SIGHUP is equivalent to PgBouncer's RELOAD command
}

func (c *Companion) signal(s syscall.Signal) error {
	text, err := os.ReadFile(c.PIDFile)
	if err != nil {
		return err
	}
	pid, err := strconv.ParseInt(strings.TrimSpace(string(text)), 10, 32)
	if err != nil || pid < 1 {
		return fmt.Errorf("%s holds no process id", c.PIDFile)
	}
	return os.NewSyscallError("signal PgBouncer", syscall.Kill(int(pid), s))
}
