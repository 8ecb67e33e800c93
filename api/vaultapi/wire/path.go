package wire

import (
	"context"
	"net/http"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/crypto/lazyregexp"
)

// This file maps Vault's mounts to Hizo's vaults. Hizo stores no mount table: the first segment of
// a path is the vault, and any folder in it can be used as a mount.

// MountsPath is the prefix of the endpoint that looks up which mount holds a path.
const MountsPath = "sys/internal/ui/mounts/"

// KindV1 is the kind of a path that has the form of KV version 1, MOUNT/PATH.
const KindV1 = "v1"

// kinds are the endpoints of KV version 2 in Vault or OpenBao.
var kinds = []string{"data", "metadata", "delete", "undelete", "destroy", "subkeys", "detailed-metadata"}

// isKind reports whether a segment names an endpoint of KV version 2.
func isKind(segment string) bool { return slices.Contains(kinds, segment) }

// V2Paths returns every API path that Request.KV resolves to a secret by the rules of KV version 2.
// For team/db, these include team/data/db and team/db/metadata.
func V2Paths(secret name.Resource) (paths []string) {
	segments := strings.Split(secret.String(), "/")
	for i := 1; i <= len(segments); i++ {
		for _, kind := range kinds {
			r := Request{Path: strings.Join(slices.Concat(segments[:i], []string{kind}, segments[i:]), "/")}
			if _, _, path, err := r.KV(); err == nil && path == secret.Path {
				paths = append(paths, r.Path)
			}
		}
	}
	return paths
}

// CutKind removes the name of an endpoint of KV version 2 from the start of a path below a mount.
// If the path does not start with one, it returns false.
func CutKind(path string) (rest string, found bool) {
	first, rest, _ := strings.Cut(path, "/")
	return rest, isKind(first)
}

// without returns the path that consists of all segments except the one at index i.
func without(segments []string, i int) string {
	return strings.Join(slices.Concat(segments[:i], segments[i+1:]), "/")
}

// ambiguous returns the error for a path in which the end of the mount is not certain.
func ambiguous(vault string) *Error {
	return Invalid("the path is ambiguous, because a segment such as data or metadata can be part of the mount, "+
		"part of the secret's path, or an endpoint of KV version 2: use version 2 with the mount %s, "+
		"as in `vault kv get -mount=%[1]s PATH`", vault)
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
//
// If the mount is a folder, and a later segment could end it too, the path is ambiguous:
// team/a/data/b/data/c names a/b/data/c and a/data/b/c. KV then returns a 400 error.
func (r Request) KV() (vault, kind, path string, err error) {
	segments := strings.Split(r.Path, "/")
	vault, segments = segments[0], segments[1:]
	twoMounts := false
	switch i := slices.IndexFunc(segments, isKind); {
	case i != 0 && (vault == "sys" || vault == "auth"):
		return "", "", "", NoRoute()
	case i >= 0:
		kind = segments[i]
		// In team/a/data/data/c, either segment leaves the same path.
		after := segments[i:]
		for len(after) > 0 && after[0] == kind {
			after = after[1:]
		}
		twoMounts = i > 0 && slices.ContainsFunc(after, isKind)
		segments = slices.Delete(segments, i, i+1)
	case r.Path == vault+"/config" && r.Verb != MethodList:
		kind, segments = "config", nil
	default:
		kind = KindV1
	}
	if _, err := name.Vault(vault); err != nil {
		return "", "", "", Invalid("%v", err)
	}
	if twoMounts {
		return "", "", "", ambiguous(vault)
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

// Exists reports whether a valid path names a secret, or a folder. It must not return true unless
// the caller has permission to find that out.
type Exists func(ctx context.Context, vault, path string) (bool, error)

// CheckUnambiguous returns a 400 error if a KV request has two meanings. For example,
// team/x/data/db is the secret x/db in KV version 2, and the secret x/data/db in version 1. The
// request is rejected if the latter exists. A path whose second segment names an endpoint always
// means version 2, so that every secret stays reachable.
func (r Request) CheckUnambiguous(ctx context.Context, isSecret, isFolder Exists) error {
	vault, literal, _ := strings.Cut(r.Path, "/")
	if _, err := name.Path(literal); err == nil && slices.IndexFunc(strings.Split(literal, "/"), isKind) > 0 {
		exists := isSecret
		if r.Verb == MethodList {
			exists = isFolder
		}
		if found, err := exists(ctx, vault, literal); !found {
			return err
		}
		return ambiguous(vault)
	}
	return nil
}

// otherEndpoint matches a mount's settings, and common reads of Vault's other secrets engines.
// Names that are also common in KV paths, such as keys/NAME, match only below an engine's name.
var otherEndpoint = lazyregexp.New(`/(config|(creds|static-creds?|static-roles|sts)/[^/]+)$|` +
	`(^|/)(aws|database|pki|ssh|totp|transit)/(ca|certs?|code|config|crl|export|issuers?|keys|roles)(/|$)`)

// Missing returns the error for a KV version 1 request that found nothing. It is NotFound, unless
// the client probably meant an endpoint that Hizo does not have.
func (r Request) Missing() *Error {
	if otherEndpoint().MatchString(r.Path) {
		return Invalid("no such secret, or an unsupported path: Hizo has no secrets engine other than KV, " +
			"and has settings only at VAULT/config")
	}
	return NotFound()
}

// AmbiguousConfig returns the error for a read of VAULT/config if the vault has a secret named
// "config". A client of KV version 1 means that secret, and a client of version 2 the settings.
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

// MountLookup returns the response to a request to MountsPath. The mount is the vault, except for
// clients that may be the CLI.
//
// `vault kv get -mount=team/kv db` looks up team/kv, and appends db to whichever mount it gets. The
// mount team/ would make it read team/db. `vault kv get team/kv` sends the same lookup. Therefore
// the CLI gets every path as a mount of its own, even if it is a secret, and everything that it
// appends stays below that path. Other clients must not get that: if a secret is its own mount,
// Spring Vault 4.1.2 takes a field named "data" for the whole secret.
//
// A path that contains the name of an endpoint cannot be its own mount; see mountOfSecret.
func (r Request) MountLookup(ctx context.Context, isSecret, isFolder Exists) (resp *Response, err error) {
	vault, path, _ := r.Mount()
	mount, folder := Mount(vault), strings.Split(path, "/")
	if path == "" || !r.maybeCLI {
		folder = nil
	} else if slices.ContainsFunc(folder, isKind) {
		if folder, err = mountOfSecret(ctx, vault, path, isSecret, isFolder); err != nil {
			return nil, err
		}
	}
	mount["path"] = strings.Join(slices.Concat([]string{vault}, folder), "/") + "/"
	return &Response{Data: mount}, nil
}

// mountOfSecret returns the folder to report as the mount of a path that contains the name of an
// endpoint. The mount ends before that segment, so a client that has used the whole path as -mount
// would read another secret. The lookup therefore fails with status 400 unless the path names a
// secret and no folder. The CLI names a secret literally, and templates use MOUNT/data/PATH. A path
// that ends with the name of an endpoint always fails.
func mountOfSecret(ctx context.Context, vault, path string, isSecret, isFolder Exists) (folder []string, err error) {
	found := func(exists Exists, path string) (found bool) {
		if _, invalid := name.Path(path); invalid == nil && err == nil {
			found, err = exists(ctx, vault, path)
		}
		return found
	}
	segments := strings.Split(path, "/")
	if i := slices.IndexFunc(segments, isKind); !isKind(segments[len(segments)-1]) && !found(isFolder, path) {
		if found(isSecret, without(segments, i)) || found(isSecret, path) {
			return segments[:i], nil
		}
	}
	if err != nil {
		return nil, err
	}
	return nil, ambiguous(vault)
}
