package proxy

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"

	"github.com/hizo/hizo/api/proxy/internal/redact"

	"github.com/hizo/hizo/crypto/lazyregexp"
	"github.com/hizo/hizo/crypto/secret"
)

var credentialPath = lazyregexp.New(
	`(?i)(\b|_)(tokens?|(api)?keys?|oauth2?|credentials?|secrets?|password|sessions?|login|sts|iam|admin)(\b|_)`)

func (h *httpAPI) Check(ctx context.Context, fields map[string]secret.Bytes) ([]Finding, error) {
	ctx, cancel := context.WithTimeout(ctx, 2*loginTimeout)
	defer cancel()
	defer h.transport.CloseIdleConnections()
	key, err := h.key(fields)
	if err != nil {
		return nil, err
	}
	path := h.checkPath
	for _, r := range h.rules {
		if fixed := strings.TrimSuffix(r.path, "/**"); r.allows("GET", fixed) && !strings.Contains(fixed, "*") {
			path = cmp.Or(path, fixed)
		}
	}
	path = cmp.Or(path, "/")
	status, echoed, err := h.probe(ctx, path, fields["username"], key)
	if err != nil {
		return nil, err
	}
	if status == http.StatusUnauthorized {
		return nil, fmt.Errorf("%w: GET %s returns 401", errRejected, path)
	}
	wrongStatus, wrongEchoed, err := h.probe(ctx, path, fields["username"], secret.New([]byte(h.prefix+rand.Text())))
	if err != nil {
		return nil, err
	}
	found := []Finding{fact("The login works: GET %s returns %d, and %d with a wrong key.", path, status, wrongStatus)}
	if status >= 300 || wrongStatus < 300 {
		found[0] = warning("The login is not proven: GET %s returns %d, and %d with a wrong key. Set the option check to a path that needs the key.", path, status, wrongStatus)
	}
	warn := func(holds bool, format string, a ...any) {
		if holds {
			found = append(found, warning(format, a...))
		}
	}
	warn(echoed || wrongEchoed,
		"The server repeats the key in its response to GET %s. The broker hides only whole keys in common encodings: allow no such path.", path)
	warn(h.base.Scheme == "http", "With tls=disable, an attacker on the network can read the key.")
	warn(h.parameter != "", "The key is sent in the URL, which servers and proxies often log.")
	warn(key.Len() >= redact.MinLength && !redact.LooksRandom(key.Reveal()),
		"The key is short or does not look random, so it may occur in ordinary data. "+
			"Downloads that contain it fail: use a random key.")
	warn(key.Len() < redact.MinLength, "The key is shorter than %d bytes, so the broker does not hide it in responses.",
		redact.MinLength)
	for _, r := range h.rules {
		warn(strings.Trim(r.path, "/*") == "" && r.path != "/" ||
			strings.HasSuffix(r.path, "**") && r.method != "GET" && r.method != "HEAD",
			"%s %s also allows paths that create or show credentials, if the server has any there. List the paths that jobs need.", r.method, r.path)
		warn(credentialPath().MatchString(r.path),
			"By its name, %s %s may give a job a credential of its own, or replace this one.", r.method, r.path)
	}
	return append(found,
		fact("A job can read, change and spend all that the allowed requests can. The broker does not inspect their queries or bodies.")), nil
}

// probe sends a GET, and reports whether the headers or the first MiB of the response contain the
// key.
func (h *httpAPI) probe(ctx context.Context, path string, user, key secret.Bytes) (status int, echoed bool, err error) {
	r, err := http.NewRequest(http.MethodGet, h.base.String()+path, nil)
	if err != nil {
		return 0, false, errors.New("the option check is no valid path")
	}
	scrub := h.scrubber(user, key)
	defer scrub.Wipe()
	resp, err := h.send(ctx, r, user, key)
	if err != nil {
		return 0, false, errors.New(scrub.Text(err.Error()))
	}
	defer resp.Body.Close()
	// after a read error, still search the part that was read
	body, _ := io.ReadAll(io.LimitReader(resp.Body, 1<<20))
	text := fmt.Sprint(resp.Header, string(body))
	return resp.StatusCode, scrub.Text(text) != text, nil
}
