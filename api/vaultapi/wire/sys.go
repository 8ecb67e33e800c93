package wire

import (
	"net/http"
	"slices"
	"strconv"
	"time"
)

// The HashiCorp Vault release that Hizo reports as its version. Clients parse it as a semantic
// version to decide which API calls they can use.
const (
	apiVersion = "1.15.0+hizo"
	apiDate    = "2023-09-27T00:00:00Z"
)

// Status is the state of one node.
type Status struct {
	Initialized, Sealed, Standby bool
	Unready                      bool // the node cannot serve requests, for example without a leader
	ClusterName, ClusterID       string
	Leader                       string // URL of the leader's client port; empty if unknown
	SharesNeeded, SharesGiven    uint32
}

// StatusPaths are the paths that WriteStatus serves. They need no token.
var StatusPaths = []string{"sys/health", "sys/seal-status", "sys/leader", "sys/init"}

// IsStatus reports whether the request is for one of StatusPaths.
func (r Request) IsStatus() bool { return slices.Contains(StatusPaths, r.Path) }

// WriteStatus serves sys/health, sys/seal-status, sys/leader and sys/init.
func WriteStatus(w http.ResponseWriter, r Request, s Status) {
	if r.Verb != http.MethodGet && r.Verb != http.MethodHead {
		WriteError(w, Errorf(http.StatusMethodNotAllowed,
			"unsupported operation: `hizo cluster` initializes and changes a cluster"))
		return
	}
	switch r.Path {
	case "sys/health":
		code, err := s.healthCode(r)
		if err != nil {
			WriteError(w, err)
			return
		}
		WriteBare(w, code, Object{
			"initialized": s.Initialized, "sealed": s.Sealed, "standby": s.Standby, "performance_standby": false,
			"replication_performance_mode": "disabled", "replication_dr_mode": "disabled",
			"server_time_utc": time.Now().Unix(),
			"version":         apiVersion, "cluster_name": s.ClusterName, "cluster_id": s.ClusterID,
		})
	case "sys/seal-status":
		WriteBare(w, http.StatusOK, Object{
			"type": "shamir", "initialized": s.Initialized, "sealed": s.Sealed, "t": s.SharesNeeded,
			"n":        s.SharesNeeded,
			"progress": s.SharesGiven, "nonce": "", "version": apiVersion, "build_date": apiDate, "migration": false,
			"recovery_seal": false, "storage_type": "raft", "cluster_name": s.ClusterName, "cluster_id": s.ClusterID,
		})
	case "sys/leader":
		WriteBare(w, http.StatusOK, Object{
			"ha_enabled": true, "is_self": !s.Standby, "leader_address": s.Leader, "leader_cluster_address": s.Leader,
			"performance_standby": false, "performance_standby_last_remote_wal": 0,
		})
	default:
		WriteBare(w, http.StatusOK, Object{"initialized": s.Initialized})
	}
}

// healthCode returns the HTTP status for sys/health. Query parameters can override the defaults.
func (s Status) healthCode(r Request) (int, error) {
	standbyOK := r.Query.Has("standbyok")
	if text := r.Query.Get("standbyok"); text != "" {
		var err error
		if standbyOK, err = strconv.ParseBool(text); err != nil {
			return 0, Invalid("standbyok is true or false")
		}
	}
	key, code := "activecode", http.StatusOK
	switch {
	case !s.Initialized:
		key, code = "uninitcode", http.StatusNotImplemented
	// Clients override sealedcode if they want a response from a node that is up but cannot serve.
	case s.Sealed, s.Unready:
		key, code = "sealedcode", http.StatusServiceUnavailable
	case s.Standby && !standbyOK:
		key, code = "standbycode", http.StatusTooManyRequests
	}
	if !r.Query.Has(key) {
		return code, nil
	}
	code, err := strconv.Atoi(r.Query.Get(key))
	if err != nil || code < 200 || code > 999 {
		return 0, Invalid("%s is an HTTP status from 200 to 999", key)
	}
	return code, nil
}
