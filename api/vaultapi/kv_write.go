package vaultapi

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
	data object
	cas  *uint32
	// retryKey is derived from the caller's token. The server uses it to recognize a retried
	// check-and-set write.
	retryKey string
}

func parseWrite(r request) (w write, _ error) {
	body, err := r.body()
	if err != nil {
		return w, err
	}
	if w.data, err = body.object("data"); err != nil {
		return w, err
	}
	if w.data == nil {
		return w, wire.Invalid(`no data provided: send {"data":{"NAME":"VALUE"}}`)
	}
	options, err := body.object("options")
	if err != nil || isNull(options["cas"]) {
		return w, err
	}
	cas, err := number("the check-and-set parameter", options["cas"])
	w.cas, w.retryKey = &cas, fmt.Sprintf("%x", sha256.Sum256([]byte("hizo retry key\x00"+wire.TokenOf(r.http))))
	return w, err
}

// fieldsOf converts the members of a JSON object to secret fields. Strings are unquoted, null
// becomes empty, and other values stay as JSON text. jsonFields names the non-string fields. It is
// sorted, so that a retried write yields an identical request.
func fieldsOf(data object) (fields map[string][]byte, jsonFields []string) {
	fields = make(map[string][]byte, len(data))
	for field, value := range data {
		if value[0] == '"' {
			fields[field] = []byte(unquote(value))
			continue
		}
		var text bytes.Buffer
		if !isNull(value) {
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

func (h *handler) put(ctx context.Context, r request, vault, path string) (*wire.Response, error) {
	w, err := parseWrite(r)
	if err != nil {
		return nil, err
	}
	req := &hizov1.PutRequest{Vault: vault, Path: path, Cas: w.cas, RetryKey: w.retryKey, AllowEmpty: true}
	req.Fields, req.JsonFields = fieldsOf(w.data)
	return writeResponse(mutate(ctx, h.secrets.Put, req))
}

func (r request) checkMergePatch() error {
	if kind, _, _ := mime.ParseMediaType(r.http.Header.Get("Content-Type")); kind != "application/merge-patch+json" {
		return wire.Errorf(http.StatusUnsupportedMediaType,
			"PATCH needs the header Content-Type: application/merge-patch+json")
	}
	return nil
}

// patchTries is the maximum number of read-modify-write attempts for one patch. An attempt fails if
// the secret changes concurrently.
const patchTries = 10

// patch applies a JSON merge patch (RFC 7396).
func (h *handler) patch(ctx context.Context, r request, vault, path string) (*wire.Response, error) {
	if err := r.checkMergePatch(); err != nil {
		return nil, err
	}
	w, err := parseWrite(r)
	if err != nil {
		return nil, err
	}
	for range patchTries {
		req, err := h.updateFor(ctx, w, vault, path)
		if err != nil {
			return nil, bare404(err)
		}
		if out, err := mutate(ctx, h.secrets.Update, req); w.cas != nil || !wrongCAS(err) {
			return writeResponse(out, bare404(err))
		}
	}
	return nil, wire.Errorf(http.StatusTooManyRequests,
		"the secret kept changing, and the patch was not applied: try again")
}

// updateFor converts a merge patch to an UpdateRequest. It reads the current secret (an audited
// Reveal call) only if the patch sets a field to a JSON object, which must be merged with the old
// value.
func (h *handler) updateFor(ctx context.Context, w write, vault, path string) (_ *hizov1.UpdateRequest, err error) {
	req := &hizov1.UpdateRequest{Vault: vault, Path: path, Cas: w.cas, RetryKey: w.retryKey, Lenient: true}
	set := object{}
	var old *hizov1.RevealResponse
	for _, field := range slices.Sorted(maps.Keys(w.data)) {
		value := w.data[field]
		if isNull(value) {
			req.Unset = append(req.Unset, field)
			continue
		}
		if value[0] == '{' && old == nil {
			if old, err = h.secrets.Reveal(ctx, &hizov1.RevealRequest{Vault: vault, Path: path}); err != nil {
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
