package observe

import (
	"encoding/json"
	"fmt"
	"net/http"
	"time"

	"github.com/hizo/hizo/api/internal/lag"
	"github.com/hizo/hizo/cluster"
)

// Reasons why a node is not ready, as /readyz reports them.
const (
	Starting       = "starting"
	Stopping       = "stopping"
	NotInitialized = "not-initialized"
	Sealed         = "sealed"
	Leaderless     = "leaderless"
	Behind         = "behind"
	DiskFull       = "disk-full"
	Stalled        = "stalled"
)

// Reason is one reason why a node is not ready. Text says how to resolve it.
type Reason struct {
	Reason string `json:"reason"`
	Text   string `json:"text"`
}

// Readiness is the response of /readyz. It contains only what `hizo cluster status` shows to
// unauthenticated clients.
type Readiness struct {
	Ready       bool     `json:"ready"`
	Node        string   `json:"node"`
	Initialized bool     `json:"initialized"`
	Sealed      bool     `json:"sealed"`
	Leading     bool     `json:"leading"`
	Leader      string   `json:"leader"`
	LagMS       int64    `json:"lag_ms"`
	Reasons     []Reason `json:"reasons"`
}

// evaluateReadiness derives a node's readiness from its status and the results of
// lag.Tracker.Behind.
func evaluateReadiness(st cluster.Status, late, silent time.Duration) Readiness {
	r := Readiness{
		Node: st.ID, Initialized: st.Initialized, Sealed: st.Sealed || st.SealedFlag, Leading: st.IsLeader,
		Leader: st.Leader.ID, LagMS: late.Milliseconds(), Reasons: []Reason{},
	}
	// If the leader has stopped responding, report at least the time since its last response as
	// replication lag.
	if st.Leader.ID != "" && silent > lag.MaxLate {
		r.LagMS = max(late, silent).Milliseconds()
	}
	addReason := func(reason, format string, args ...any) {
		r.Reasons = append(r.Reasons, Reason{reason, fmt.Sprintf(format, args...)})
	}
	switch {
	case !st.Initialized:
		addReason(NotInitialized, "this node belongs to no cluster yet: run hizo cluster init, or give it a join token")
	case st.SealedFlag:
		addReason(Sealed,
			"the cluster was sealed manually (hizo cluster seal): enter the key holders' shares with hizo cluster unseal")
	case st.Sealed:
		addReason(Sealed,
			"this node holds no keys: wait until enough nodes are up to unseal each other, or enter the key holders' shares with hizo cluster unseal")
	}
	switch {
	case !st.Initialized:
	case st.Leader.ID == "":
		addReason(Leaderless,
			"no leader is known: a quorum of voters must be up and reachable; a removed node (hizo cluster members) must join again")
	case st.IsLeader && !st.Accepting:
		addReason(Leaderless,
			"this node leads, but commits no requests: if that lasts, check the voters' clocks and seals")
	case late > lag.MaxLate:
		addReason(Behind,
			"the state of this node is %s behind its leader's: it catches up by itself while it can reach the leader and its disk keeps up", late.Round(100*time.Millisecond))
	case silent > lag.MaxSilent:
		addReason(Behind,
			"the leader %s has not reported its applied index for %s: this node may be partitioned from it",
			st.Leader.ID, silent.Round(time.Second))
	}
	// Low disk space makes a follower unready, but not the leader. Such a node is the leader only
	// if no other voter has more space, and administrators must still be able to reach it through a
	// load balancer to free space. A full disk makes any node unready.
	if d := st.Disk; d.Low && !st.IsLeader || d.Full {
		addReason(DiskFull, "%s", d.Describe())
	}
	r.Ready = len(r.Reasons) == 0
	return r
}

func (s *Server) readyz(w http.ResponseWriter, _ *http.Request) {
	r := s.Readiness()
	code := http.StatusOK
	if !r.Ready {
		code = http.StatusServiceUnavailable
	}
	writeJSON(w, code, r)
}

// Readiness returns the response of /readyz.
func (s *Server) Readiness() Readiness {
	node := s.node.Load()
	if s.stopping.Load() || node == nil {
		r := Readiness{Node: s.cfg.Node, Reasons: []Reason{{Starting, "this node is loading its state"}}}
		if s.stopping.Load() {
			r.Reasons[0] = Reason{Stopping, "this node is shutting down: use another node"}
		}
		return r
	}
	if err := node.Stalled(); err != nil { // check this first, because other calls may block
		return Readiness{Node: s.cfg.Node, Reasons: []Reason{{Stalled, err.Error()}}}
	}
	late, silent := s.lag.Behind(node.Applied())
	return evaluateReadiness(node.Status(), late, silent)
}

// Health is the response of /healthz.
type Health struct {
	Alive bool   `json:"alive"`
	Node  string `json:"node"`
	Text  string `json:"text,omitempty"`
}

// healthz reports whether the process is working. It ignores problems that a restart would not fix,
// such as a sealed node, a lost quorum or a full disk.
func (s *Server) healthz(w http.ResponseWriter, _ *http.Request) {
	h, code := Health{Alive: true, Node: s.cfg.Node}, http.StatusOK
	if node := s.node.Load(); node != nil && !s.stopping.Load() {
		if err := node.Stalled(); err != nil {
			h.Alive, h.Text, code = false, err.Error(), http.StatusServiceUnavailable
		}
	}
	writeJSON(w, code, h)
}

func writeJSON(w http.ResponseWriter, code int, body any) {
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Cache-Control", "no-store")
	w.WriteHeader(code)
	enc := json.NewEncoder(w)
	enc.SetEscapeHTML(false)
	_ = enc.Encode(body) // an error means that the client has disconnected
}
