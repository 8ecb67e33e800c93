package wire

import (
	"cmp"
	"encoding/json"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/google/uuid"

	"github.com/hizo/hizo/api/hizov1"
)

// Version describes one version of a secret.
type Version struct {
	Number           uint32
	Created, Deleted int64 // Unix seconds; Deleted is 0 unless the version is deleted
	Destroyed        bool
	Custom           map[string]string // custom metadata, shared by all versions of the secret
}

type versionJSON struct {
	Version   uint32            `json:"version"`
	Created   string            `json:"created_time"`
	Deleted   string            `json:"deletion_time"`
	Destroyed bool              `json:"destroyed"`
	Custom    map[string]string `json:"custom_metadata"`
}

type secretJSON struct {
	Data     Object      `json:"data"`
	Metadata versionJSON `json:"metadata"`
}

func (v Version) json() versionJSON {
	return versionJSON{v.Number, Time(v.Created), Time(v.Deleted), v.Destroyed, v.Custom}
}

// Secret returns the response to a read of a secret. `kind` is the kind of endpoint, either "data"
// or KindV1. The fields listed in secret.JsonFields hold JSON text, where an empty value means
// null. All other fields are strings. Secret returns an error if a field is not valid UTF-8.
func Secret(kind string, secret *hizov1.RevealResponse) (*Response, error) {
	fields, jsonFields := secret.GetFields(), secret.GetJsonFields()
	data := make(Object, len(fields))
	for field, value := range fields {
		isJSON := slices.Contains(jsonFields, field)
		switch {
		case !utf8.Valid(value):
			return nil, Invalid("the field %s is not UTF-8 text, which JSON can't carry: store it as base64, or get it with the command hizo", field)
		case isJSON && len(value) == 0:
			data[field] = nil
		case isJSON && json.Valid(value):
			data[field] = json.RawMessage(value)
		default:
			data[field] = string(value)
		}
	}
	if kind == KindV1 {
		return &Response{Data: data}, nil
	}
	v := Version{Number: secret.GetVersion(), Created: secret.GetCreatedUnix(), Custom: secret.GetMetadata().GetCustom()}
	return &Response{Data: secretJSON{data, v.json()}}, nil
}

// versionsIn returns the versions up to the current one, oldest first. It omits later versions,
// which belong to an unfinished rotation.
func versionsIn(secret *hizov1.VersionsResponse) (list []Version) {
	for _, v := range secret.GetItems() {
		if v.GetVersion() <= secret.GetCurrent() {
			list = append(list, Version{
				Number: v.GetVersion(), Created: v.GetCreatedUnix(), Deleted: v.GetDeletedUnix(),
				Destroyed: v.GetStage() == "destroyed",
				Custom:    secret.GetMetadata().GetCustom(),
			})
		}
	}
	return list
}

// Gone returns the response to a read of a deleted or destroyed version: a 404 with the version's
// metadata. It returns nil if the version is neither deleted nor destroyed. Version number 0 means
// the current version.
func Gone(secret *hizov1.VersionsResponse, number uint32) *Response {
	for _, v := range versionsIn(secret) {
		if v.Number == cmp.Or(number, secret.GetCurrent()) && (v.Deleted != 0 || v.Destroyed) {
			return &Response{Status: http.StatusNotFound, Data: secretJSON{Metadata: v.json()}}
		}
	}
	return nil
}

// Written returns the response to a write.
func Written(v Version) *Response { return &Response{Data: v.json()} }

// Config returns the KV configuration, which is the same for every mount and secret.
func Config() Object {
	return Object{"max_versions": 0, "cas_required": false, "delete_version_after": "0s"}
}

// Metadata returns the response to a metadata read. It returns NotFound if the secret has neither a
// version nor metadata.
func Metadata(secret *hizov1.VersionsResponse) (*Response, error) {
	versions, noted := versionsIn(secret), secret.GetMetadata()
	first, last := Version{Created: noted.GetCreatedUnix()}, Version{}
	if len(versions) > 0 {
		first, last = versions[0], versions[len(versions)-1]
	} else if noted == nil {
		return nil, NotFound()
	}
	all := make(Object, len(versions))
	for _, v := range versions {
		all[strconv.FormatUint(uint64(v.Number), 10)] = Object{
			"created_time": Time(v.Created), "deletion_time": Time(v.Deleted), "destroyed": v.Destroyed,
		}
	}
	data := Config()
	data["current_version"], data["oldest_version"] = last.Number, first.Number
	if first.Number == 1 {
		data["oldest_version"] = 0 // Vault reports 0 as long as version 1 still exists
	}
	data["created_time"] = Time(min(first.Created, cmp.Or(noted.GetCreatedUnix(), first.Created)))
	data["updated_time"] = Time(max(last.Created, noted.GetUpdatedUnix()))
	data["custom_metadata"], data["versions"] = noted.GetCustom(), all
	return &Response{Data: data}, nil
}

// Keys returns the direct children of a folder, given the full paths of the secrets. The folder ""
// is the whole vault. Keys returns NotFound for an empty folder.
func Keys(folder string, paths []string) (*Response, error) {
	if folder != "" {
		folder += "/"
	}
	var keys []string
	for _, path := range paths {
		if rest, ok := strings.CutPrefix(path, folder); ok {
			keys = append(keys, strings.SplitAfterN(rest, "/", 2)[0])
		}
	}
	if len(keys) == 0 {
		return nil, NotFound()
	}
	slices.Sort(keys)
	return &Response{Data: Object{"keys": slices.Compact(keys)}}, nil
}

// Mount describes a vault as a KV version 2 mount, for Response.Data.
func Mount(vault string) Object {
	return Object{
		"path": vault + "/", "type": "kv", "options": Object{"version": "2"}, "accessor": "kv_" + vault,
		"description": "", "uuid": uuid.NewSHA1(uuid.NameSpaceURL, []byte("hizo://"+vault)).String(),
		"config": Object{"default_lease_ttl": 0, "max_lease_ttl": 0, "force_no_cache": false},
		"local":  false, "seal_wrap": false, "external_entropy_access": false,
	}
}
