package wire

import (
	"context"
	"net/http"
	"regexp"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/name"
)

// This file maps Vault's mounts to Hizo's vaults. Hizo stores no mount table: the first segment of
// a path is the vault, and any folder in it can be used as a mount.

// MountsPath is the prefix of the endpoint that looks up which mount holds a path.
const MountsPath = "sys/internal/ui/mounts/"

// KindV1 is the endpoint kind that Request.KV returns for a path in the KV version 1 form,
// MOUNT/PATH.
const KindV1 = "v1"

// isKind reports whether a segment names an endpoint of KV version 2 in Vault or OpenBao.
func isKind(segment string) bool {
	return slices.Contains([]string{
		"data", "metadata", "delete", "undelete", "destroy", "subkeys", "detailed-metadata",
	}, segment)
}

// KV splits a KV API path into the vault, the kind of endpoint and the secret's path. The first
// segment that names an endpoint of KV version 2 ends the mount:
//
//	API path          vault   kind    path
//	ml/data/db/main   ml      data    db/main
//	team/kv/data/db   team    data    kv/db
//	legacy/app        legacy  KindV1  app
//	ml/config         ml      config
//
// The secret's path is empty only for "config", and when the whole vault is listed. A read of a
// path that no secret can have returns NotFound, together with the vault and the kind.
func (r Request) KV() (vault, kind, path string, err error) {
	segments := strings.Split(r.Path, "/")
	vault, segments = segments[0], segments[1:]
	switch i := slices.IndexFunc(segments, isKind); {
	case i != 0 && (vault == "sys" || vault == "auth"):
		return "", "", "", NoRoute()
	case i >= 0:
		kind = segments[i]
		segments = slices.Delete(segments, i, i+1)
	case r.Path == vault+"/config" && r.Verb != MethodList:
		kind, segments = "config", nil
	default:
		kind = KindV1
	}
	if _, err := name.Vault(vault); err != nil {
		return "", "", "", Invalid("%v", err)
	}
	path = strings.Join(segments, "/")
	_, err = name.Path(path)
	switch {
	case err == nil, path == "" && (kind == "config" || r.Verb == MethodList):
		return vault, kind, path, nil
	case path != "" && slices.Contains([]string{KindV1, "data", "metadata"}, kind) &&
		(r.Verb == http.MethodGet || r.Verb == MethodList):
		return vault, kind, "", NotFound()
	}
	return "", "", "", Invalid("%v", err)
}

// Exists is a function that reports whether a secret or folder exists at a valid path. It may
// return true only if the caller has permission to know that.
type Exists func(ctx context.Context, vault, path string) (bool, error)

// CheckUnambiguous returns a 400 error if a KV request could refer to two different secrets. For
// example, team/x/data/db means the secret x/db in KV version 2, but the secret x/data/db in
// version 1. The request is rejected if x/data/db exists. If the second segment of a path is an
// endpoint name, the path always means version 2, so that every secret stays reachable.
func (r Request) CheckUnambiguous(ctx context.Context, isSecret, isFolder Exists) error {
	vault, literal, _ := strings.Cut(r.Path, "/")
	switch {
	case slices.IndexFunc(strings.Split(literal, "/"), isKind) <= 0:
		return nil
	case r.Verb == MethodList:
		return rejectExisting(ctx, vault, literal, isFolder)
	}
	return rejectExisting(ctx, vault, literal, isSecret)
}

// rejectExisting returns a 400 error if a secret or folder exists at path. It is called for paths
// that are ambiguous because they contain an endpoint name, such as "data".
func rejectExisting(ctx context.Context, vault, path string, exists Exists) error {
	if _, err := name.Path(path); err == nil {
		if found, err := exists(ctx, vault, path); !found {
			return err
		}
		return Invalid("%s/%s is ambiguous: it exists, and it contains the name of a KV version 2 endpoint; "+
			"use version 2 with the mount %[1]s, as in `vault kv get -mount=%[1]s PATH`", vault, path)
	}
	return nil
}

// otherEndpoint matches the path of a mount's settings, and paths that are commonly read from
// Vault's other secrets engines. Patterns that are also common in KV paths, such as keys/NAME,
// match only after the name of such an engine.
var otherEndpoint = regexp.MustCompile(`/(config|(creds|static-creds?|static-roles|sts)/[^/]+)$|` +
	`(^|/)(aws|database|pki|ssh|totp|transit)/(ca|certs?|code|config|crl|export|issuers?|keys|roles)(/|$)`)

// Missing returns the error for a KV version 1 request that found nothing. If the client probably
// meant an endpoint that Hizo does not have, the error is a 400. Otherwise it is NotFound.
func (r Request) Missing() *Error {
	if otherEndpoint.MatchString(r.Path) {
		return Invalid("no such secret, or an unsupported path: Hizo has no secrets engine other than KV, " +
			"and has settings only at VAULT/config")
	}
	return NotFound()
}

// AmbiguousConfig returns the error for a read of VAULT/config if the vault has a secret named
// "config". To a KV version 1 client, that path means the secret. To a version 2 client, it means
// the mount's settings.
func AmbiguousConfig(vault string) *Error {
	return Invalid("%s/config names both the mount's settings and a secret: read the secret at %[1]s/data/config", vault)
}

// Mount returns the vault and the rest of the path in a request to MountsPath. It validates
// neither.
func (r Request) Mount() (vault, path string, ok bool) {
	rest, ok := strings.CutPrefix(r.Path, MountsPath)
	vault, path, _ = strings.Cut(rest, "/")
	return vault, path, ok
}

// MountLookup returns the response to a request to MountsPath.
//
// `vault kv get -mount=team/kv db` looks up team/kv, and appends db to the mount in the response.
// If the response were team/, the CLI would wrongly read team/db. `vault kv get team/kv` sends the
// same lookup, so the two cases cannot be told apart. For the CLI, MountLookup therefore returns
// the requested path itself as the mount, even if the path is a secret.
//
// For other clients, MountLookup returns the vault as the mount if the path is a secret and not
// also a folder. Spring Vault 4.1.2 misreads a field named "data" if the secret is its own mount.
//
// A mount cannot contain an endpoint name, so the mount ends before such a segment. If a path with
// such a segment is a folder, the client may be using it as a mount, and the lookup fails with
// status 400.
func (r Request) MountLookup(ctx context.Context, isSecret, isFolder Exists) (*Response, error) {
	vault, path, _ := r.Mount()
	folder := strings.Split(path, "/")
	if i := slices.IndexFunc(folder, isKind); i >= 0 {
		if err := rejectExisting(ctx, vault, path, isFolder); err != nil {
			return nil, err
		}
		folder = folder[:i]
	} else if _, err := name.Path(path); err == nil && !r.maybeCLI {
		found, err := isSecret(ctx, vault, path)
		if found {
			if found, err = isFolder(ctx, vault, path); !found {
				folder = nil
			}
		}
		if err != nil {
			return nil, err
		}
	}
	mount := Mount(vault)
	if path != "" && len(folder) > 0 {
		mount["path"] = vault + "/" + strings.Join(folder, "/") + "/"
	}
	return &Response{Data: mount}, nil
}
