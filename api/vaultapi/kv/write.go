package kv

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"maps"
	"mime"
	"net/http"
	"slices"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/vaultapi/wire"
)

// write is the parsed body of a request that writes or patches a secret.
type write struct {
	data wire.Body
	cas  *uint32
	// retryKey is derived from the caller's token. The server uses it to recognize a retried
	// check-and-set write.
	retryKey string
}

func parseWrite(r wire.Request) (w write, _ error) {
	body, err := r.Body()
	if err != nil {
		return w, err
	}
	if w.data, err = body.Object("data"); err != nil {
		return w, err
	}
	if w.data == nil {
		return w, wire.Invalid(`no data provided: send {"data":{"NAME":"VALUE"}}`)
	}
	options, err := body.Object("options")
	if err != nil || wire.IsNull(options["cas"]) {
		return w, err
	}
	cas, err := wire.Number("the check-and-set parameter", options["cas"])
	w.cas, w.retryKey = &cas, fmt.Sprintf("%x", sha256.Sum256([]byte("hizo retry key\x00"+wire.TokenOf(r.HTTP))))
	return w, err
}

// fieldsOf converts the members of a JSON object to secret fields. Strings are unquoted, null
// becomes empty, and other values stay as JSON text. jsonFields names the non-string fields. It is
// sorted, so that a retried write yields an identical request.
func fieldsOf(data wire.Body) (fields map[string][]byte, jsonFields []string) {
	fields = make(map[string][]byte, len(data))
	for field, value := range data {
		if value[0] == '"' {
			fields[field] = []byte(wire.Unquote(value))
			continue
		}
		var text bytes.Buffer
		if !wire.IsNull(value) {
			_ = json.Compact(&text, value) // cannot fail: the JSON is already validated
		}
		fields[field], jsonFields = text.Bytes(), append(jsonFields, field)
	}
	slices.Sort(jsonFields)
	return fields, jsonFields
}

func writeResponse(out *hizov1.PutResponse, err error) (*wire.Response, error) {
	return wire.Written(wire.Version{Number: out.GetVersion(), Created: out.GetCreatedUnix()}), err
}

func (h Handler) put(ctx context.Context, r target) (*wire.Response, error) {
	w, err := parseWrite(r.Request)
	if err != nil {
		return nil, err
	}
	req := &hizov1.PutRequest{Vault: r.vault, Path: r.path, Cas: w.cas, RetryKey: w.retryKey, AllowEmpty: true}
	req.Fields, req.JsonFields = fieldsOf(w.data)
	return writeResponse(wire.Mutate(ctx, h.Secrets.Put, req))
}

func checkMergePatch(r wire.Request) error {
	if kind, _, _ := mime.ParseMediaType(r.HTTP.Header.Get("Content-Type")); kind != "application/merge-patch+json" {
		return wire.Errorf(http.StatusUnsupportedMediaType,
			"PATCH needs the header Content-Type: application/merge-patch+json")
	}
	return nil
}

// patchTries is the maximum number of read-modify-write attempts for one patch. An attempt fails if
// the secret changes concurrently.
const patchTries = 10

// patch applies a JSON merge patch (RFC 7396).
func (h Handler) patch(ctx context.Context, r target) (*wire.Response, error) {
	if err := checkMergePatch(r.Request); err != nil {
		return nil, err
	}
	w, err := parseWrite(r.Request)
	if err != nil {
		return nil, err
	}
	for range patchTries {
		req, err := h.updateFor(ctx, w, r.vault, r.path)
		if err != nil {
			return nil, bare404(err)
		}
		if out, err := wire.Mutate(ctx, h.Secrets.Update, req); w.cas != nil || !wire.IsWrongCAS(err) {
			return writeResponse(out, bare404(err))
		}
	}
	return nil, wire.Errorf(http.StatusTooManyRequests,
		"the secret kept changing, and the patch was not applied: try again")
}

// updateFor converts a merge patch to an UpdateRequest. It reads the current secret (an audited
// Reveal call) only if the patch sets a field to a JSON object, which must be merged with the old
// value.
func (h Handler) updateFor(ctx context.Context, w write, vault, path string) (_ *hizov1.UpdateRequest, err error) {
	req := &hizov1.UpdateRequest{Vault: vault, Path: path, Cas: w.cas, RetryKey: w.retryKey, Lenient: true}
	set := wire.Body{}
	var old *hizov1.RevealResponse
	for _, field := range slices.Sorted(maps.Keys(w.data)) {
		value := w.data[field]
		if wire.IsNull(value) {
			req.Unset = append(req.Unset, field)
			continue
		}
		if value[0] == '{' && old == nil {
			if old, err = h.Secrets.Reveal(ctx, &hizov1.RevealRequest{Vault: vault, Path: path}); err != nil {
				return nil, err
			}
			if w.cas == nil {
				req.Cas = new(old.GetVersion())
				// The client expects a newer version than the one just read. Fail now: a concurrent
				// write could create the expected version, and a merge based on stale data would
				// then pass the check-and-set.
			} else if *w.cas > old.GetVersion() {
				return nil, wire.Invalid("check-and-set parameter did not match the current version")
			}
		}
		var target []byte
		if slices.Contains(old.GetJsonFields(), field) {
			target = old.GetFields()[field]
		}
		set[field] = merge(target, value)
	}
	req.Set, req.JsonFields = fieldsOf(set)
	return req, nil
}
