// Package pipeline implements PipelineService, which manages pipelines, with their workloads,
// users, variables and encryption keys. It also re-encrypts and revokes encrypted variables
// (encrypted.go), and predicts what the next run would receive (check.go). Package secret delivers
// the values to a run.
package pipeline

import (
	"context"
	"encoding/hex"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/grant"
	"github.com/hizo/hizo/api/internal/request"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/fsm"
)

// CA signs the public keys of pipelines; cluster.KeyManager implements it.
type CA interface {
	SignByCA(statement []byte) ([]byte, error)
}

// Config holds the dependencies of a Service.
type Config struct {
	Gate   *gate.Gate
	Limits *request.Limits
	CA     CA
}

// Service implements hizov1.PipelineServiceServer.
type Service struct {
	hizov1.UnimplementedPipelineServiceServer
	gate   *gate.Gate
	limits *request.Limits
	ca     CA
}

// New returns the service.
func New(c Config) *Service {
	return &Service{gate: c.Gate, limits: c.Limits, ca: c.CA}
}

// CreatePipeline creates a pipeline with its own key. If the request names workloads that run the
// pipeline, the caller also needs the pipeline.grant permission.
func (s *Service) CreatePipeline(ctx context.Context, req *hizov1.CreatePipelineRequest) (*hizov1.Pipeline, error) {
	p, err := request.ParsePipeline(req.GetVault(), req.GetName())
	if err != nil {
		return nil, err
	}
	add, err := parseIdentities(p.Vault, req.GetIdentities())
	if err != nil {
		return nil, err
	}
	subjects := append([]gate.Subject{
		request.OnPipeline(policy.PipelineCreate, p, ""),
	}, identitySubjects(p, add, nil)...)
	res, err := s.gate.Do(ctx, &gate.Call{
		Mutation: req, Subjects: subjects,
		Body: func(a *gate.Attempt) (fsm.Body, error) {
			if _, err := a.FindVault(p.Vault); err != nil {
				return nil, err
			}
			if err := checkRunnable(a, p, add); err != nil {
				return nil, err
			}
			key, err := newPipelineKey(a, p)
			if err != nil {
				return nil, err
			}
			made := fsm.Pipeline{Vault: p.Vault, Name: p.Name, Identities: add, Keys: []fsm.PipelineKey{key}}
			made.MAC, err = a.MAC(made)
			return &fsm.PipelinePut{Pipeline: made, Create: true}, err
		},
	})
	if err != nil {
		return nil, err
	}
	return loadPipeline(res, p)
}

// checkRunnable returns an error if a workload in `add` cannot run the pipeline. The state machine
// would reject such a workload too, but without an explanation.
func checkRunnable(a *gate.Attempt, p name.PipelineName, add []string) error {
	for _, id := range add {
		a.DependOn(fsm.ObjRunner(id))
		if other, ok := a.Store.PipelineOf(id); ok && (other.Vault != p.Vault || other.Name != p.Name) {
			return apierror.Newf(hizov1.ReasonExists,
				"%s runs the pipeline %s/%s already, and a workload runs only one pipeline: make another workload", id,
				other.Vault, other.Name)
		}
		w := strings.TrimPrefix(id, "workload/")
		if _, ok := a.Store.Workload(w); !ok {
			return apierror.NotFound("workload %s not found: create it with `hizo workload create %s`", w, w)
		}
	}
	return nil
}

// parseIdentities parses the names of workloads in a vault, and returns their principals, sorted.
func parseIdentities(vault string, given []string) ([]string, error) {
	if len(given) > fsm.MaxPipelineIdentities {
		return nil, apierror.Invalid("identities", "at most %d identities run one pipeline", fsm.MaxPipelineIdentities)
	}
	var out []string
	for _, n := range given {
		if vault != "user" && strings.HasPrefix(n, "user/") {
			return nil, apierror.Invalid("identities",
				"this takes workloads: for people, use `hizo pipeline allow` and `hizo pipeline disallow`")
		}
		p, err := request.ParseOwnWorkload(vault, n)
		if err != nil {
			return nil, err
		}
		out = append(out, p.String())
	}
	slices.Sort(out)
	return slices.Compact(out), nil
}

func identitySubjects(p name.PipelineName, add, remove []string) []gate.Subject {
	var out []gate.Subject
	for _, id := range add {
		out = append(out, request.OnPipeline(policy.PipelineGrant, p, "is run by "+id))
		out[len(out)-1].About = []string{id}
	}
	for _, id := range remove {
		out = append(out, request.OnPipeline(policy.PipelineGrant, p, "is no longer run by "+id))
		out[len(out)-1].About = []string{id}
	}
	return out
}

// pipelineChange describes an update to one pipeline.
type pipelineChange struct {
	request proto.Message
	name    name.PipelineName
	// subjects returns the actions and resources to authorize. Its argument p is the stored
	// pipeline, or an empty Pipeline if none exists.
	subjects func(p *fsm.Pipeline) ([]gate.Subject, error)
	edit     func(a *gate.Attempt, p *fsm.Pipeline) error // modifies p, a copy of the stored pipeline
	// removes reports whether the change takes something away from the stored pipeline p, and adds
	// nothing (see gate.Call.Removes). `now` is the cluster time in Unix milliseconds.
	removes func(p *fsm.Pipeline, now int64) bool
}

// updatePipeline replaces a pipeline with an edited copy. If the stored pipeline changes
// concurrently, the update is retried, so that the other change is not overwritten.
func (s *Service) updatePipeline(ctx context.Context, c pipelineChange) (*gate.Result, error) {
	var have fsm.Pipeline
	var exists bool
	var call *gate.Call
	call = &gate.Call{
		Mutation: c.request,
		Prepare: func(a *gate.Attempt) (err error) {
			// A denial error shows the subjects, which could reveal the pipeline's contents. So
			// derive the subjects from the stored pipeline only if the caller may view that
			// pipeline.
			have, exists = fsm.Pipeline{}, false
			if s.gate.Allows(a, request.OnPipeline(policy.PipelineShow, c.name, "")) {
				if have, exists, err = a.FindPipeline(c.name); err != nil {
					return err
				}
			}
			call.Removes, a.Rewrites = exists && c.removes(&have, a.Now), len(have.MACBody())
			a.Subjects, err = c.subjects(&have)
			return err
		},
		Body: func(a *gate.Attempt) (fsm.Body, error) {
			if !exists {
				return nil, request.PipelineNotFound(c.name)
			}
			next := have
			next.Identities, next.Variables, next.Keys = slices.Clone(have.Identities), slices.Clone(have.Variables),
				slices.Clone(have.Keys)
			if err := c.edit(a, &next); err != nil {
				return nil, err
			}
			var err error
			next.MAC, err = a.MAC(next)
			return &fsm.PipelinePut{Pipeline: next}, err
		},
	}
	return s.gate.Do(ctx, call)
}

// SetIdentities adds and removes the workloads that run a pipeline.
func (s *Service) SetIdentities(ctx context.Context, req *hizov1.SetIdentitiesRequest) (*hizov1.Pipeline, error) {
	p, err := request.ParsePipeline(req.GetVault(), req.GetName())
	if err != nil {
		return nil, err
	}
	add, err := parseIdentities(p.Vault, req.GetAdd())
	if err != nil {
		return nil, err
	}
	remove, err := parseIdentities(p.Vault, req.GetRemove())
	if err != nil {
		return nil, err
	}
	if len(add)+len(remove) == 0 {
		return nil, apierror.Invalid("add", "name at least one workload to add or to remove")
	}
	res, err := s.updatePipeline(ctx, pipelineChange{
		request: req, name: p,
		subjects: func(*fsm.Pipeline) ([]gate.Subject, error) { return identitySubjects(p, add, remove), nil },
		removes: func(have *fsm.Pipeline, _ int64) bool {
			return len(add) == 0 && slices.ContainsFunc(remove, func(id string) bool {
				return slices.Contains(have.Identities, id)
			})
		},
		edit: func(a *gate.Attempt, next *fsm.Pipeline) error {
			if err := checkRunnable(a, p, add); err != nil {
				return err
			}
			for _, id := range remove { // a typo must not look like a revocation
				if a.Store.Index(id) == 0 {
					return apierror.NotFound("%s not found: see `hizo pipeline show %s`", id, p)
				}
				if other, ok := a.Store.PipelineOf(id); ok && other.Name != p.Name {
					return apierror.NotFound("%s does not run %s, but %s/%s", id, p, other.Vault, other.Name)
				}
			}
			next.Identities = append(next.Identities, add...)
			slices.Sort(next.Identities)
			next.Identities = slices.DeleteFunc(slices.Compact(next.Identities), func(id string) bool {
				return slices.Contains(remove, id)
			})
			if len(next.Identities) > fsm.MaxPipelineIdentities {
				return apierror.Invalid("add", "at most %d identities run one pipeline", fsm.MaxPipelineIdentities)
			}
			return nil
		},
	})
	if err != nil {
		return nil, err
	}
	return loadPipeline(res, p)
}

// SetOffline sets how long a machine may cache a pipeline's values for offline use. It requires the
// pipeline.grant permission, because cached values cannot be revoked.
func (s *Service) SetOffline(ctx context.Context, req *hizov1.SetOfflineRequest) (*hizov1.Pipeline, error) {
	p, err := request.ParsePipeline(req.GetVault(), req.GetName())
	if err != nil {
		return nil, err
	}
	if req.GetSeconds() > fsm.MaxPipelineOffline {
		return nil, apierror.Invalid("seconds", "values are kept for %d hours at most", fsm.MaxPipelineOffline/3600)
	}
	res, err := s.updatePipeline(ctx, pipelineChange{
		request: req, name: p,
		subjects: func(*fsm.Pipeline) ([]gate.Subject, error) {
			return []gate.Subject{
				request.OnPipeline(policy.PipelineGrant,
					p, fmt.Sprintf("values may be kept for %d s", req.GetSeconds())),
			}, nil
		},
		removes: func(have *fsm.Pipeline, _ int64) bool { return req.GetSeconds() == 0 && have.Offline != 0 },
		edit: func(_ *gate.Attempt, next *fsm.Pipeline) error {
			next.Offline = req.GetSeconds()
			return nil
		},
	})
	if err != nil {
		return nil, err
	}
	return loadPipeline(res, p)
}

// DeletePipeline deletes a pipeline with its grants and keys. Values that were encrypted to these
// keys can never be decrypted again.
func (s *Service) DeletePipeline(
	ctx context.Context, req *hizov1.DeletePipelineRequest,
) (*hizov1.DeletePipelineResponse, error) {
	p, err := request.ParsePipeline(req.GetVault(), req.GetName())
	if err != nil {
		return nil, err
	}
	_, err = s.gate.Do(ctx, &gate.Call{
		Mutation: req,
		Subjects: []gate.Subject{request.OnPipeline(policy.PipelineDelete, p, "")},
		Body: func(*gate.Attempt) (fsm.Body, error) {
			return &fsm.PipelineDelete{Vault: p.Vault, Name: p.Name}, nil
		},
	})
	if err != nil {
		return nil, err
	}
	return &hizov1.DeletePipelineResponse{}, nil
}

// showCall returns a gate.Call that authorizes reading a pipeline. Users who may run the pipeline
// may also read it.
func showCall(p name.PipelineName, detail string) *gate.Call {
	return &gate.Call{Prepare: func(a *gate.Attempt) (err error) {
		t := request.OnPipeline(policy.PipelineShow, p, detail)
		t.Granted, err = a.MayRun(p)
		a.Subjects = []gate.Subject{t}
		return err
	}}
}

// GetPipeline describes a pipeline.
func (s *Service) GetPipeline(ctx context.Context, req *hizov1.GetPipelineRequest) (*hizov1.Pipeline, error) {
	p, err := request.ParsePipeline(req.GetVault(), req.GetName())
	if err != nil {
		return nil, err
	}
	return gate.Read(ctx, s.gate, showCall(p, ""), func(res *gate.Result) (*hizov1.Pipeline, error) {
		out, err := loadPipeline(res, p)
		if err == nil {
			out.RevokedVariables = uint32(len(res.Store.EncryptedVariableRevocations(p.Vault, p.Name)))
		}
		return out, err
	})
}

// ListPipelines lists the pipelines in the caller's vaults, and those that the caller may run.
func (s *Service) ListPipelines(
	ctx context.Context, req *hizov1.ListPipelinesRequest,
) (*hizov1.ListPipelinesResponse, error) {
	t, err := request.OnVaults(policy.PipelineList, req.GetVault())
	if err != nil {
		return nil, err
	}
	limit, err := s.limits.PageSize(req.GetLimit())
	if err != nil {
		return nil, err
	}
	if len(req.GetAfter()) > name.MaxVault+1+name.MaxPipeline {
		return nil, apierror.Invalid("after", "no pipeline has so long a name")
	}
	call := &gate.Call{Prepare: func(a *gate.Attempt) error {
		a.Subjects = []gate.Subject{t}
		a.Subjects[0].Granted = len(grant.RunnablePipelines(a, req.GetVault())) > 0
		return nil
	}}
	return gate.Read(ctx, s.gate, call, func(res *gate.Result) (*hizov1.ListPipelinesResponse, error) {
		a, err := s.gate.Recheck(ctx, res, call)
		if err != nil {
			return nil, err
		}
		list, err := grant.VisiblePipelines(a, req.GetVault(), req.GetAfter())
		if err != nil {
			return nil, err
		}
		items, next := request.FillPage(s.limits.NewPage(limit), list, func(p fsm.Pipeline) *hizov1.ListPipelinesResponse_Item {
			return &hizov1.ListPipelinesResponse_Item{
				Vault: p.Vault, Name: p.Name, Identities: uint32(len(p.Identities)),
				Variables: uint32(len(p.Variables)), CreatedUnix: p.Created / 1000, Runners: grant.Runners(a.Store, &p),
			}
		})
		return &hizov1.ListPipelinesResponse{Items: items, More: next != ""}, nil
	})
}

// loadPipeline returns the current state of a pipeline.
func loadPipeline(res *gate.Result, n name.PipelineName) (*hizov1.Pipeline, error) {
	p, ok := res.Store.Pipeline(n.Vault, n.Name)
	if !ok {
		return nil, request.PipelineNotFound(n)
	}
	out := &hizov1.Pipeline{
		Vault: p.Vault, Name: p.Name, Identities: p.Identities, CreatedUnix: p.Created / 1000,
		OfflineSeconds: p.Offline,
	}
	for _, u := range res.Store.PipelineUsers(n.Vault, n.Name) {
		out.Users = append(out.Users, u.Principal)
	}
	for _, v := range p.Variables {
		out.Variables = append(out.Variables, &hizov1.PipelineVariable{
			Name: grant.DisplayName(v.Name), Reference: v.Reference, Encrypted: string(v.Encrypted),
		})
	}
	allowed, _ := res.Store.IDAudiences(n.Vault, n.Name)
	out.Audiences = map[string]uint32{}
	for _, audience := range allowed.Audiences {
		out.Audiences[audience.Name] = audience.Seconds
	}
	for _, k := range p.Keys {
		out.Keys = append(out.Keys, keyToProto(k))
	}
	return out, nil
}

func keyToProto(k fsm.PipelineKey) *hizov1.PipelineKey {
	return &hizov1.PipelineKey{Id: hex.EncodeToString(k.ID), CreatedUnix: k.Created / 1000, UntilUnix: k.Until / 1000}
}
