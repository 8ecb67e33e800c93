package wire

import (
	"net/http"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/name"
)

// This file maps Vault's mounts to Hizo's vaults. Hizo stores no mount table: the first segment of
// a path is the vault, and any folder in it can be used as a mount.

// MountsPath is the prefix of the endpoint that looks up which mount holds a path.
const MountsPath = "sys/internal/ui/mounts/"

// KindV1 is the kind of a path that has the form of KV version 1, MOUNT/PATH.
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

// MountLookup returns the response to a request to MountsPath. It calls isSecret to find out
// whether the path names a secret that the caller can see.
//
// `vault kv get -mount=team/kv db` looks up team/kv, and appends db to whichever mount it gets. The
// mount team/ would make it read team/db. Therefore a path that is not a secret is reported as a
// mount of its own, and everything that the client appends stays below that path.
func MountLookup(vault, path string, isSecret func() (bool, error)) (*Response, error) {
	folder := strings.Split(path, "/")
	if i := slices.IndexFunc(folder, isKind); i >= 0 {
		folder = folder[:i]
	}
	mount := Mount(vault)
	if path != "" && len(folder) > 0 {
		if _, err := name.Path(path); err == nil {
			if found, err := isSecret(); found || err != nil {
				return &Response{Data: mount}, err
			}
		}
		mount["path"] = vault + "/" + strings.Join(folder, "/") + "/"
	}
	return &Response{Data: mount}, nil
}
