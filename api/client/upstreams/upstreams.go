// Package upstreams is the client library for brokers. A broker connects to a server (the upstream)
// on behalf of a job, so that the job never sees the credential. The package fetches an upstream's
// settings and credential, waits for changes or for the loss of access, and reports connections to
// the audit log.
//
// Connection counts are kept in memory between reports. If a broker is killed, the counts since its
// last report are lost.
package upstreams

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/inject"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/crypto/hybrid"
	"github.com/hizo/hizo/crypto/secret"
)

const (
	reportEvery        = 10 * time.Second
	finalReportTimeout = 5 * time.Second // timeout of the final report in Run
)

// Handle is the client that a broker (credential proxy) uses to get the settings and credential for
// one upstream server. It is safe for concurrent use.
type Handle struct {
	cluster   *client.Client
	name      name.Upstream
	execution string
	check     bool

	// counts since the Handle was created
	connections, rejected, withheld atomic.Uint64
	unrecorded                      atomic.Bool
}

// New returns a handle without contacting the cluster. The execution argument identifies the job's
// run in the audit log.
func New(cluster *client.Client, n name.Upstream, execution string) *Handle {
	return &Handle{cluster: cluster, name: n, execution: execution}
}

// NewCheck is like New, but for testing an upstream's configuration as a user with the
// SecurityEngineer role. The returned handle supports only Fetch and Leases.
func NewCheck(cluster *client.Client, n name.Upstream) *Handle {
	return &Handle{cluster: cluster, name: n, execution: "hizo upstream check", check: true}
}

// Release holds an upstream server's connection settings and credential, as returned by one Fetch
// call. Use them only together: never combine the Fields of one Release with the Options of
// another.
type Release struct {
	Kind    string
	Options map[string]string
	Fields  map[string]secret.Bytes // the credential, as the fields of a secret
	Secret  string                  // VAULT/PATH of the secret that holds the credential, or empty
	Version uint32                  // version of the secret
	// VAULT/ROLE that issues dynamic credentials, or empty; see Handle.Leases
	LeaseRole  string
	Revision   uint64 // changes whenever the upstream's settings change
	RecordEach bool   // if true, each connection must be audited before it is opened
	// OldSessionsEnd is the time at which a secret rotation will terminate upstream sessions that
	// use an older version of the credential. It is expressed in this machine's clock, and is zero
	// if no rotation will terminate those sessions.
	OldSessionsEnd time.Time
}

// State identifies the version of an upstream's settings (Revision) and of its credential
// (Version).
type State struct {
	Revision uint64
	Version  uint32
}

// State returns the revision of r's settings and the version of its credential, to pass to
// Handle.Await.
func (r *Release) State() State { return State{r.Revision, r.Version} }

// Wipe overwrites the credential.
func (r *Release) Wipe() {
	for _, value := range r.Fields {
		value.Wipe()
	}
}

// Fetch gets the upstream and its current credential from the leader, encrypted to an ephemeral
// HPKE key (RFC 9180). Each call adds an audit record. The caller wipes the result.
//
// It returns the errors of client.Client.Invoke, or hybrid.ErrOpen if the response does not
// decrypt. Use client.IsDenial to tell whether an error means that access was revoked.
func (h *Handle) Fetch(ctx context.Context) (*Release, error) {
	key, err := hybrid.NewKey()
	if err != nil {
		return nil, err
	}
	resp, err := h.cluster.Upstreams().ReleaseUpstream(ctx, &hizov1.ReleaseUpstreamRequest{
		Vault: h.name.Vault, Name: h.name.Name, ExecutionKey: key.Public(), Execution: h.execution, Check: h.check,
	})
	if err != nil {
		return nil, err
	}
	to := inject.UpstreamTarget{Cluster: resp.GetClusterId(), Principal: resp.GetPrincipal(), Upstream: h.name}
	opened, err := inject.OpenUpstream(key, to, resp.GetSealed())
	if err != nil {
		return nil, err
	}
	u := opened.GetUpstream()
	r := &Release{
		Kind: u.GetKind(), Options: u.GetOptions(), Fields: map[string]secret.Bytes{}, Secret: u.GetSecret(),
		Version:   opened.GetVersion(),
		LeaseRole: u.GetLeaseRole(), Revision: u.GetRevision(), RecordEach: u.GetRecordEach(),
	}
	if opened.OldSessionsEndMs != nil {
		r.OldSessionsEnd = time.Now().Add(time.Duration(opened.GetOldSessionsEndMs()) * time.Millisecond)
	}
	for field, value := range opened.GetFields() {
		r.Fields[field] = secret.New(value)
	}
	return r, nil
}

// Await long-polls the cluster until the upstream's state differs from `have`, or for at most two
// seconds. It returns the current state. A nil error confirms that the broker still has access.
// Errors are those of client.Client.Invoke; client.IsDenial tells whether access was revoked.
func (h *Handle) Await(ctx context.Context, have State) (State, error) {
	now, err := h.cluster.Upstreams().AwaitUpstream(ctx, &hizov1.AwaitUpstreamRequest{
		Vault: h.name.Vault, Name: h.name.Name, Have: &hizov1.UpstreamState{
			Revision: have.Revision, Version: have.Version,
		},
	})
	return State{now.GetRevision(), now.GetVersion()}, err
}

// Connection increments the connection count. The broker calls it before it opens a connection to
// the upstream. If r.RecordEach is set, Connection also waits until an audit record is committed.
// If auditing fails, it returns the error from client.Client.Invoke, and the broker must not open
// the connection.
func (h *Handle) Connection(ctx context.Context, r *Release) error {
	n := h.connections.Add(1)
	if r.RecordEach {
		return h.record(ctx, n, true)
	}
	h.unrecorded.Store(true)
	return nil
}

// LoginRejected increments the count of rejected logins. Call it when the upstream server rejects a
// credential that is up to date.
func (h *Handle) LoginRejected() {
	h.rejected.Add(1)
	h.unrecorded.Store(true)
}

// ResponseWithheld increments and returns the count of withheld responses. Call it when the broker
// masks or blocks an upstream response because the response contains the credential.
func (h *Handle) ResponseWithheld() uint64 {
	defer h.unrecorded.Store(true)
	return h.withheld.Add(1)
}

// Run reports changed connection counts to the audit log every 10 seconds. When ctx is done, it
// sends a final report, with a timeout of 5 seconds. It returns the error of that final report, or
// nil if the counts were audited.
func (h *Handle) Run(ctx context.Context) error {
	for {
		select {
		case <-time.After(reportEvery):
			_ = h.report(ctx) // on failure, the next report includes these counts
		case <-ctx.Done():
			last, cancel := context.WithTimeout(context.WithoutCancel(ctx), finalReportTimeout)
			defer cancel()
			return h.report(last)
		}
	}
}

func (h *Handle) report(ctx context.Context) error {
	if !h.unrecorded.Swap(false) {
		return nil
	}
	err := h.record(ctx, h.connections.Load(), false)
	if err == nil || client.IsReason(err, hizov1.ReasonPermissionDenied) ||
		client.IsReason(err, hizov1.ReasonNotFound) {
		return nil // the cluster audits the counts even when it rejects the report
	}
	h.unrecorded.Store(true)
	return fmt.Errorf("record the connections to %s: %w", h.name, err)
}

func (h *Handle) record(ctx context.Context, connections uint64, opening bool) error {
	_, err := h.cluster.Upstreams().RecordConnections(ctx, &hizov1.RecordConnectionsRequest{
		Vault: h.name.Vault, Name: h.name.Name, Execution: h.execution, Connections: connections,
		RejectedLogins: h.rejected.Load(), WithheldResponses: h.withheld.Load(), Opening: opening,
	})
	return err
}

// Leases returns a stub for obtaining the upstream's dynamic credentials (see Release.LeaseRole).
// Its Issue and Renew calls require only the permission to connect to the upstream, and no separate
// permission for leases.
func (h *Handle) Leases() hizov1.LeaseServiceClient { return leasesOf{h.cluster.Leases(), h} }

type leasesOf struct {
	hizov1.LeaseServiceClient
	h *Handle
}

func (l leasesOf) Issue(
	ctx context.Context, req *hizov1.IssueLeaseRequest, opts ...grpc.CallOption,
) (*hizov1.IssueLeaseResponse, error) {
	req = proto.CloneOf(req)
	req.Upstream, req.Check = l.h.name.Name, l.h.check
	return l.LeaseServiceClient.Issue(ctx, req, opts...)
}

func (l leasesOf) Renew(
	ctx context.Context, req *hizov1.RenewLeaseRequest, opts ...grpc.CallOption,
) (*hizov1.Lease, error) {
	req = proto.CloneOf(req)
	req.Upstream = l.h.name.Name
	return l.LeaseServiceClient.Renew(ctx, req, opts...)
}
