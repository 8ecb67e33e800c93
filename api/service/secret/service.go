// Package secret implements SecretService, which writes, reveals, lists and deletes secrets and
// their versions, and injects values into pipeline runs (inject.go).
package secret

import (
	"context"
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/auth/federation"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/grant"
	"github.com/hizo/hizo/api/internal/request"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/crypto/envelope"
	"github.com/hizo/hizo/crypto/secret"
	"github.com/hizo/hizo/fsm"
)

// Config holds the dependencies of a Service.
type Config struct {
	Gate       *gate.Gate
	Limits     *request.Limits
	Federation *federation.Federation
}

// Service implements hizov1.SecretServiceServer.
type Service struct {
	hizov1.UnimplementedSecretServiceServer
	gate       *gate.Gate
	limits     *request.Limits
	federation *federation.Federation
	versions   *reservations
}

// New returns the service.
func New(c Config) *Service {
	return &Service{
		gate:       c.Gate,
		limits:     c.Limits,
		federation: c.Federation,
		versions:   newReservations(),
	}
}

// Put encrypts a value and stores it as the next version of a secret.
func (s *Service) Put(ctx context.Context, req *hizov1.PutRequest) (*hizov1.PutResponse, error) {
	t, err := request.OnSecret(policy.Put, req.GetVault(), req.GetPath())
	if err != nil {
		return nil, err
	}
	if len(req.GetFields()) == 0 && !req.GetAllowEmpty() {
		return nil, apierror.Invalid("fields", "a secret needs at least one field")
	}
	value, err := s.parseValue(req.GetFields())
	if err != nil {
		return nil, err
	}
	defer envelope.WipeValue(value)
	if err := markJSON(value, req.GetJsonFields()); err != nil {
		return nil, err
	}
	return s.storeVersion(ctx, t, req, req.GetFields(), req.Cas, req.GetRejectDroppedFields(),
		func(a *gate.Attempt, g guard, vault fsm.Vault, put *fsm.SecretPut) (err error) {
			if req.GetRejectDroppedFields() {
				if err := checkDroppedFields(a, req); err != nil {
					return err
				}
			}
			put.Dates = newDates(g, req, 0, envelope.FieldNames(value), req.GetFields())
			put.Data, err = a.Encrypt(vault, req.GetPath(), put.Version, value)
			return err
		})
}

// writeRequest is a request that stores a new version of a secret.
type writeRequest interface {
	proto.Message
	GetVault() string
	GetPath() string
	GetJsonFields() []string
	GetRetryKey() string
	GetExpiresUnix() int64
}

// storeVersion stores the secret's next version, whose Data and Dates the `fill` callback sets. The
// `fields` argument holds the fields that the request sets. If `exclusive` is true, storeVersion
// first waits for earlier writes to finish. That is required if the callback reads the secret.
func (s *Service) storeVersion(
	ctx context.Context, t gate.Subject, req writeRequest, fields map[string][]byte, current *uint32, exclusive bool,
	fill func(a *gate.Attempt, g guard, vault fsm.Vault, put *fsm.SecretPut) error,
) (*hizov1.PutResponse, error) {
	if err := checkExpiry(req.GetExpiresUnix()); err != nil {
		return nil, err
	}
	cas := int64(-1)
	if current != nil {
		cas = int64(*current)
	}

	var reserved *reservation
	leave := func(ok bool) {
		if reserved != nil {
			reserved.done(ok)
			reserved = nil
		}
	}
	defer func() { leave(false) }()

	res, err := s.change(ctx, &gate.Call{Subjects: []gate.Subject{t}, Mutation: req},
		func(a *gate.Attempt, g guard) (fsm.Body, error) {
			leave(false) // release the reservation of an earlier attempt
			vault, err := a.FindVault(req.GetVault())
			if err != nil {
				return nil, err
			}
			limited := g.limitsFields()
			reserved, err = s.versions.reserve(ctx, t.Name, exclusive || limited || a.Last, func() uint32 {
				if sec, ok := a.Store.Secret(req.GetVault(), req.GetPath()); ok {
					return sec.Next
				}
				return 1
			})
			if err == nil && limited {
				err = g.checkNoNewFields(fields)
			}
			if err != nil {
				return nil, err
			}
			put := &fsm.SecretPut{Vault: vault.Name, Path: req.GetPath(), Version: reserved.version, CAS: cas}
			if err := fill(a, g, vault, put); err != nil {
				return nil, err
			}
			a.Ordering = &reserved.ordering
			// SecretPutOnce detects a retry by comparing request contents. Use it only if the
			// caller may reveal the secret, because the comparison could confirm a guess of the
			// stored value.
			if cas >= 0 && req.GetRetryKey() != "" && !g.active {
				return (*fsm.SecretPutOnce)(put), nil
			}
			return put, nil
		})
	if err != nil {
		return nil, err
	}
	leave(!res.Duplicate)
	out := &hizov1.PutResponse{Version: res.Version, CreatedUnix: res.Time / 1000}
	if res.Duplicate {
		if v, ok := res.Store.Version(fsm.Ref{Vault: req.GetVault(), Path: req.GetPath(), Version: res.Version}); ok {
			out.CreatedUnix = v.Created / 1000
		}
	}
	return out, nil
}

// parseValue validates the fields of a new version. The caller must wipe the result.
func (s *Service) parseValue(fields map[string][]byte) (map[string]secret.Bytes, error) {
	if len(fields) > s.limits.Fields {
		return nil, apierror.Invalid("fields", "a secret has at most %d fields: use several secrets", s.limits.Fields)
	}
	size := 0
	value := make(map[string]secret.Bytes, len(fields))
	for field, b := range fields {
		if _, err := name.Field(field); err != nil {
			return nil, err
		}
		size += len(field) + len(b)
		value[field] = secret.New(b)
	}
	if size > s.limits.Value {
		return nil, apierror.Newf(hizov1.ReasonTooLarge,
			"the value has %d bytes, at most %d are allowed: store large data elsewhere and its key here", size,
			s.limits.Value)
	}
	return value, nil
}

// Reveal returns a secret's value in plaintext, after the audit record of the call has committed.
func (s *Service) Reveal(ctx context.Context, req *hizov1.RevealRequest) (*hizov1.RevealResponse, error) {
	t, err := request.OnSecret(policy.Reveal, req.GetVault(), req.GetPath())
	if err != nil {
		return nil, err
	}
	if err := request.CheckOptionalField(req.GetField()); err != nil {
		return nil, err
	}
	if err := s.limits.CheckText("reason", req.GetReason()); err != nil {
		return nil, err
	}
	ref := fsm.Ref{Vault: req.GetVault(), Path: req.GetPath(), Version: req.GetVersion()}
	call := &gate.Call{Subjects: []gate.Subject{t}, Reason: req.GetReason()}
	call.Body = func(a *gate.Attempt) (fsm.Body, error) {
		// Audit the field name only if the field exists. Users sometimes pass a secret value as
		// --field by mistake, and that value must not reach the audit log.
		if f := req.GetField(); f != "" && a.IsFieldName(ref, f) {
			call.Detail = "field " + f
		}
		read := fsm.Injection{Refs: []fsm.Ref{ref}, Scan: req.GetScan()}
		if read.Scan {
			undelete := t
			undelete.Action = policy.Undelete
			var err error
			if read.WithDeleted, err = a.Allows(undelete); err != nil {
				return nil, err
			}
		}
		return grant.ReleaseBody(a.Store, fsm.Delivery{Injection: read}), nil
	}
	res, err := s.gate.Do(ctx, call)
	if err != nil {
		return nil, err
	}
	data, err := res.Released(1)
	if err != nil {
		return nil, err
	}
	value, asJSON, err := res.DecryptTyped(data[0])
	if err != nil {
		return nil, err
	}
	out := &hizov1.RevealResponse{
		Version: data[0].Ref.Version, CreatedUnix: data[0].Created / 1000, AuditSequence: res.Audit,
	}
	if req.GetWithMetadata() {
		out.Metadata = loadMetadata(res.Store, ref.Vault, ref.Path)
	}
	if f := req.GetField(); f != "" {
		b, ok := value[f]
		if !ok {
			envelope.WipeValue(value)
			return nil, apierror.NotFound("%s has no field of that name: check its spelling", t.Name)
		}
		out.Fields = map[string][]byte{f: b.Reveal()}
		return out, nil
	}
	out.JsonFields = asJSON
	out.Fields = make(map[string][]byte, len(value))
	for f, b := range value {
		out.Fields[f] = b.Reveal()
	}
	return out, nil
}

// List lists the secrets of a vault. If the caller's Writer role is limited to certain paths, List
// returns only the secrets under those paths.
func (s *Service) List(ctx context.Context, req *hizov1.ListSecretsRequest) (*hizov1.ListSecretsResponse, error) {
	vault := req.GetVault()
	if _, err := name.Vault(vault); err != nil {
		return nil, err
	}
	limit, err := s.limits.PageSize(req.GetLimit())
	if err != nil {
		return nil, err
	}
	if err := s.limits.CheckText("reason", req.GetReason()); err != nil {
		return nil, err
	}
	// Check only the length, because a prefix need not be a valid path.
	if len(req.GetPrefix()) > name.MaxPath || len(req.GetAfter()) > name.MaxPath {
		return nil, apierror.Invalid("prefix", "a prefix has at most %d bytes", name.MaxPath)
	}
	var only []string
	call := &gate.Call{Reason: req.GetReason(), Prepare: func(a *gate.Attempt) (err error) {
		a.Subjects = make([]gate.Subject, 1)
		a.Subjects[0], only, err = grant.OnSecretList(a, vault, req.GetPrefix())
		return err
	}}
	return gate.ReadPage(ctx, s.gate, call, req, func(res *gate.Result) (*hizov1.ListSecretsResponse, error) {
		if _, ok := res.Store.Vault(vault); !ok {
			return nil, apierror.New(hizov1.ReasonNotFound)
		}
		found, now := findSecrets(res.Store, req, only, limit+1), res.Now
		list := request.SortedAfter(found, req.GetAfter(), func(sec *fsm.Secret) string { return sec.Path })
		items, next := request.FillPage(s.limits.NewPage(limit), list,
			func(sec *fsm.Secret) *hizov1.ListSecretsResponse_Item { return summarize(res.Store, sec, now) })
		continuation, err := res.PageContinuation(req, next)
		return &hizov1.ListSecretsResponse{
			Items: items, More: next != "", MaxAgeSeconds: res.Store.MaxAge(vault) / 1000, Continuation: continuation,
		}, err
	})
}

// findSecrets returns the secrets that match a request. The result includes the first `limit`
// matches, and may include more. If `only` is not empty, the result is restricted to secrets at or
// below those paths, and may be unsorted and contain duplicates.
func findSecrets(store *fsm.Store, req *hizov1.ListSecretsRequest, only []string, limit int) (found []*fsm.Secret) {
	if len(only) == 0 {
		return store.Secrets(req.GetVault(), req.GetPrefix(), req.GetAfter(), limit)
	}
	for _, path := range only {
		if sec, ok := store.Secret(req.GetVault(), path); ok {
			found = append(found, &sec)
		}
		found = append(found, store.Secrets(req.GetVault(), path+"/", req.GetAfter(), limit)...)
	}
	return found
}

// Versions describes the versions of a secret.
func (s *Service) Versions(ctx context.Context, req *hizov1.VersionsRequest) (*hizov1.VersionsResponse, error) {
	t, err := request.OnSecret(policy.Versions, req.GetVault(), req.GetPath())
	if err != nil {
		return nil, err
	}
	var restriction *string
	call := &gate.Call{Prepare: func(a *gate.Attempt) (err error) {
		a.Subjects = []gate.Subject{t}
		restriction, err = writeRestriction(a, t)
		return err
	}}
	return gate.Read(ctx, s.gate, call,
		func(res *gate.Result) (*hizov1.VersionsResponse, error) {
			out, err := versionsOf(res.Store, req.GetVault(), req.GetPath(), req.GetWithMetadata())
			if head, ok := res.Store.Secret(req.GetVault(), req.GetPath()); ok && err == nil {
				out.Summary, out.WriteRestriction = summarize(res.Store, &head, res.Time), restriction
			}
			return out, err
		})
}

func versionsOf(store *fsm.Store, vault, path string, withMetadata bool) (*hizov1.VersionsResponse, error) {
	head, _ := store.Secret(vault, path)
	versions := store.Versions(vault, path)
	out := &hizov1.VersionsResponse{Current: head.Current}
	if withMetadata {
		out.Metadata = loadMetadata(store, vault, path)
	}
	if len(versions) == 0 && out.Metadata == nil {
		return nil, apierror.New(hizov1.ReasonNotFound)
	}
	for _, v := range versions {
		item := &hizov1.VersionsResponse_Item{
			Version: v.Number, Stage: stageText[v.Stage], CreatedUnix: v.Created / 1000, By: v.By,
		}
		if v.Deleted != 0 {
			item.DeletedUnix = max(1, v.Deleted/1000)
		}
		out.Items = append(out.Items, item)
	}
	return out, nil
}

var stageText = map[fsm.Stage]string{
	fsm.StagePending: "pending", fsm.StageCurrent: "current", fsm.StagePrevious: "previous",
	fsm.StageOld: "old", fsm.StageDestroyed: "destroyed",
}

// Delete marks versions of a secret as deleted. They cannot be read until Undelete restores them.
func (s *Service) Delete(
	ctx context.Context, req *hizov1.ChangeVersionsRequest,
) (*hizov1.ChangeVersionsResponse, error) {
	return s.changeVersions(ctx, policy.Delete, req, func(b fsm.SecretDelete) fsm.Body { return &b })
}

// Undelete restores deleted versions.
func (s *Service) Undelete(
	ctx context.Context, req *hizov1.ChangeVersionsRequest,
) (*hizov1.ChangeVersionsResponse, error) {
	return s.changeVersions(ctx, policy.Undelete, req, func(b fsm.SecretDelete) fsm.Body {
		return (*fsm.SecretRestore)(&b)
	})
}

// Destroy permanently removes versions and their data keys.
func (s *Service) Destroy(
	ctx context.Context, req *hizov1.ChangeVersionsRequest,
) (*hizov1.ChangeVersionsResponse, error) {
	if len(req.GetVersions()) == 0 {
		return nil, apierror.Invalid("versions", "say which versions to destroy: it can't be taken back")
	}
	return s.changeVersions(ctx, policy.Destroy, req, func(b fsm.SecretDelete) fsm.Body {
		return (*fsm.SecretDestroy)(&b)
	})
}

func (s *Service) changeVersions(
	ctx context.Context, action policy.Action, req *hizov1.ChangeVersionsRequest, body func(fsm.SecretDelete) fsm.Body,
) (*hizov1.ChangeVersionsResponse, error) {
	t, err := request.OnSecret(action, req.GetVault(), req.GetPath())
	if err != nil {
		return nil, err
	}
	if len(req.GetVersions()) > s.limits.Versions {
		return nil, apierror.Invalid("versions", "at most %d versions at a time", s.limits.Versions)
	}
	for _, v := range req.GetVersions() {
		if v == 0 {
			return nil, apierror.Invalid("versions", "versions are numbered from 1")
		}
	}
	versions := req.GetVersions()
	if len(versions) > 0 {
		t.Detail = fmt.Sprint("versions ", versions)
	}
	res, err := s.change(ctx, &gate.Call{Subjects: []gate.Subject{t}, Mutation: req},
		func(a *gate.Attempt, _ guard) (fsm.Body, error) {
			if req.GetLenient() && len(req.GetVersions()) > 0 {
				left := changeableVersions(a, req)
				if len(left) == 0 {
					return nil, apierror.New(hizov1.ReasonNotFound)
				}
				versions = left
			}
			return body(fsm.SecretDelete{Vault: req.GetVault(), Path: req.GetPath(), Versions: versions}), nil
		})
	if err != nil {
		return nil, err
	}
	if len(versions) == 0 {
		versions = []uint32{res.Version}
	}
	return &hizov1.ChangeVersionsResponse{Versions: versions}, nil
}

// changeableVersions returns the requested version numbers, except for versions that do not exist
// or are destroyed.
func changeableVersions(a *gate.Attempt, req *hizov1.ChangeVersionsRequest) (numbers []uint32) {
	a.DependOn(fsm.ObjSecret(req.GetVault(), req.GetPath()))
	for _, v := range a.Store.Versions(req.GetVault(), req.GetPath()) {
		if v.Stage != fsm.StageDestroyed && slices.Contains(req.GetVersions(), v.Number) {
			numbers = append(numbers, v.Number)
		}
	}
	return numbers
}

// Purge permanently removes a secret with all its versions.
func (s *Service) Purge(ctx context.Context, req *hizov1.PurgeRequest) (*hizov1.PurgeResponse, error) {
	t, err := request.OnSecret(policy.Destroy, req.GetVault(), req.GetPath())
	if err != nil {
		return nil, err
	}
	_, err = s.change(ctx, &gate.Call{
		Subjects: []gate.Subject{t}, Mutation: req, Detail: "the whole secret; version numbers begin at 1 again",
	}, func(*gate.Attempt, guard) (fsm.Body, error) {
		return &fsm.SecretPurge{Vault: req.GetVault(), Path: req.GetPath()}, nil
	})
	if err != nil {
		if apierror.From(err).Reason == hizov1.ReasonConflict {
			err = apierror.Conflict("%s is in use by a rotation, a lease role or a running job: end these first, or destroy its versions with `hizo secret destroy --version N`", t.Name)
		}
		return nil, err
	}
	return &hizov1.PurgeResponse{}, nil
}
