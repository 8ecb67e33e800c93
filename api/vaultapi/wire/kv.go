package wire

import (
	"encoding/json"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"
)

// Version describes one version of a secret.
type Version struct {
	Number           uint32
	Created, Deleted int64 // Unix seconds; Deleted is 0 while the version is alive
	Destroyed        bool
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
	return versionJSON{v.Number, Time(v.Created), Time(v.Deleted), v.Destroyed, nil}
}

// Secret answers a read. jsonFields hold JSON text, or no bytes for null; the others are strings. It refuses a field that JSON
// would damage, and names it.
func Secret(v Version, fields map[string][]byte, jsonFields []string) (*Answer, error) {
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
	return &Answer{Data: secretJSON{data, v.json()}}, nil
}

// Gone answers a read of a deleted or destroyed version: 404, with the version's metadata.
func Gone(v Version) *Answer {
	return &Answer{Status: http.StatusNotFound, Data: secretJSON{Metadata: v.json()}}
}

// Written answers a write.
func Written(v Version) *Answer { return &Answer{Data: v.json()} }

// Config is the configuration of every mount and secret.
func Config() Object {
	return Object{"max_versions": 0, "cas_required": false, "delete_version_after": "0s"}
}

// Metadata describes a secret. It needs one version at least, the oldest first and the current one last.
func Metadata(versions []Version) *Answer {
	first, last := versions[0], versions[len(versions)-1]
	all := make(Object, len(versions))
	for _, v := range versions {
		all[strconv.FormatUint(uint64(v.Number), 10)] = Object{
			"created_time": Time(v.Created), "deletion_time": Time(v.Deleted), "destroyed": v.Destroyed,
		}
	}
	data := Config()
	data["current_version"], data["oldest_version"] = last.Number, first.Number
	if first.Number == 1 {
		data["oldest_version"] = 0 // as Vault says until it has dropped a version
	}
	data["created_time"], data["updated_time"] = Time(first.Created), Time(last.Created)
	data["custom_metadata"], data["versions"] = nil, all
	return &Answer{Data: data}
}

// Keys lists what is directly in a folder ("" is the whole vault), from the full paths of secrets. An empty folder is NotFound.
func Keys(folder string, paths []string) (*Answer, error) {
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
	return &Answer{Data: Object{"keys": slices.Compact(keys)}}, nil
}

// Mount describes a vault as a mount of KV version 2. It is the data of an answer.
func Mount(vault string) Object {
	return Object{
		"path": vault + "/", "type": "kv", "options": Object{"version": "2"}, "accessor": "kv_" + vault, "description": "",
		"config": Object{"default_lease_ttl": 0, "max_lease_ttl": 0, "force_no_cache": false},
		"local":  false, "seal_wrap": false, "external_entropy_access": false,
	}
}
