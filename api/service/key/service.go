// Package key implements KeyService, which lists and rotates the cluster's own keys and the key
// holders' shares. It only commits the request; the leader performs the rotation in the background.
package key

import (
	"context"
	"errors"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/request"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/schedule"
	"github.com/hizo/hizo/crypto/shares"
	"github.com/hizo/hizo/fsm"
)

// Keys builds the commands that rotate keys; cluster.KeyManager implements it.
type Keys interface {
	CheckRotatable(subject string) error
	VaultKeyBody(vault string) (fsm.KeyAdd, error)
	OperatorsBody(recipients []string, threshold int) (fsm.OperatorsPropose, error)
}

// Config holds the dependencies of a Service.
type Config struct {
	Gate   *gate.Gate
	Limits *request.Limits
	Keys   Keys
}

// Service implements hizov1.KeyServiceServer.
type Service struct {
	hizov1.UnimplementedKeyServiceServer
	gate   *gate.Gate
	limits *request.Limits
	keys   Keys
}

// New returns the service.
func New(c Config) *Service {
	return &Service{gate: c.Gate, limits: c.Limits, keys: c.Keys}
}

// onKeys returns the subject of an action on a group of keys, such as "root", "certificates" or
// "vault/NAME".
func onKeys(action policy.Action, subject string) gate.Subject {
	return gate.Subject{Action: action, Resource: policy.System(), Name: subject}
}

// RotateVault adds a key generation to a vault.
func (s *Service) RotateVault(
	ctx context.Context, req *hizov1.RotateVaultRequest,
) (*hizov1.RotateVaultResponse, error) {
	vault := req.GetVault()
	if _, err := name.Vault(vault); err != nil {
		return nil, err
	}
	res, err := s.gate.Do(ctx, &gate.Call{
		Mutation: req,
		Subjects: []gate.Subject{{Action: policy.VaultRotateKey, Resource: policy.Vault(vault), Name: vault}},
		Body: func(a *gate.Attempt) (fsm.Body, error) {
			if _, ok := a.Store.Vault(vault); !ok {
				return nil, apierror.New(hizov1.ReasonNotFound)
			}
			body, err := s.keys.VaultKeyBody(vault)
			return &body, err
		},
	})
	if err != nil {
		return nil, err
	}
	v, _ := res.Store.Vault(vault)
	return &hizov1.RotateVaultResponse{Vault: vault, KeyGeneration: v.Generation}, nil
}

// checkSubject validates the name of the keys to rotate.
func checkSubject(store *fsm.Store, text string) error {
	switch text {
	case fsm.KeyRoot, fsm.KeyNodeShares, fsm.KeyOperatorShares, fsm.KeyCertificates, fsm.KeyVaults:
		return nil
	}
	if vault, ok := strings.CutPrefix(text, "vault/"); ok {
		if _, err := name.Vault(vault); err != nil {
			return err
		}
		if _, ok := store.Vault(vault); !ok {
			return apierror.New(hizov1.ReasonNotFound)
		}
		return nil
	}
	return apierror.Invalid("subject", "rotate root, node-shares, operator-shares, certificates, vaults, or vault/NAME")
}

// Rotate starts a key rotation. If that rotation is already in progress, it continues.
func (s *Service) Rotate(ctx context.Context, req *hizov1.RotateRequest) (*hizov1.KeyRotation, error) {
	what := req.GetSubject()
	t := onKeys(policy.KeysRotate, what)
	c := &gate.Call{Mutation: req}
	if len(req.GetOperators()) > 0 || req.GetThreshold() > 0 {
		if what != fsm.KeyOperatorShares {
			return nil, apierror.Invalid("operators", "operators and threshold are for operator-shares only")
		}
		t.Action = policy.KeysOperators
	}
	if len(what) > maxSubject {
		return nil, apierror.Invalid("subject",
			"rotate root, node-shares, operator-shares, certificates, vaults, or vault/NAME")
	}
	c.Body = func(a *gate.Attempt) (fsm.Body, error) {
		if err := checkSubject(a.Store, what); err != nil {
			return nil, err
		}
		if err := s.keys.CheckRotatable(what); err != nil {
			return nil, apierror.Conflict("%s", err.Error())
		}
		return &fsm.KeyRotationBegin{Name: what}, nil
	}
	if what == fsm.KeyOperatorShares {
		if len(req.GetOperators()) > 0 {
			if _, err := request.ParseOperators(req.GetOperators()); err != nil {
				return nil, err
			}
		}
		c.Body = func(a *gate.Attempt) (fsm.Body, error) { return s.proposeOperators(a, req) }
	}
	c.Subjects = []gate.Subject{t}
	res, err := s.gate.Do(ctx, c)
	if err != nil {
		return nil, err
	}
	k, _ := res.Store.KeyRotation(what)
	return rotationToProto(k), nil
}

// maxSubject is the maximum length of a key group's name. It fits "vault/" followed by any vault
// name.
const maxSubject = 128

// proposeOperators generates new shares for the key holders.
func (s *Service) proposeOperators(a *gate.Attempt, req *hizov1.RotateRequest) (fsm.Body, error) {
	a.DependOn(fsm.ObjCluster)
	a.DependOn(fsm.ObjOperatorsNext)
	if next, _ := a.Store.OperatorSets(); next != nil {
		return nil, apierror.Conflict("new operators' shares wait for their operators already: have them confirmed (hizo operator confirm), or drop them (hizo cluster rotate operator-shares --abort)")
	}
	operators := len(req.GetOperators())
	if operators == 0 {
		operators = len(a.Cluster.OperatorRecipients)
	}
	if t := int(req.GetThreshold()); t > operators && operators > 0 {
		return nil, apierror.Invalid("threshold", "the threshold is between 1 and the number of operators, %d",
			operators)
	}
	body, err := s.keys.OperatorsBody(req.GetOperators(), int(req.GetThreshold()))
	if errors.Is(err, cluster.ErrNoRecipients) {
		return nil, apierror.Invalid("operators", "%s", err)
	}
	if errors.Is(err, shares.ErrThreshold) {
		return nil, apierror.Invalid("threshold", "%s", err)
	}
	return &body, err
}

// SetKeySchedule sets or removes a schedule.
func (s *Service) SetKeySchedule(ctx context.Context, req *hizov1.SetKeyScheduleRequest) (*hizov1.KeyRotation, error) {
	what := req.GetSubject()
	if len(what) > maxSubject {
		return nil, apierror.Invalid("subject",
			"a subject is root, node-shares, operator-shares, certificates, vaults, or vault/NAME")
	}
	in := req.GetSchedule()
	res, err := s.gate.Do(ctx, &gate.Call{
		Mutation: req, Subjects: []gate.Subject{onKeys(policy.KeysSchedule, what)},
		Body: func(a *gate.Attempt) (fsm.Body, error) {
			if err := checkSubject(a.Store, what); err != nil {
				return nil, err
			}
			k := fsm.KeyRotation{
				Every: in.GetEverySeconds() * 1000, Cron: in.GetCron(), Zone: in.GetZone(), Window: in.GetWindow(),
			}
			if in != nil && (in.GetEverySeconds() < 0 || in.GetEverySeconds() > int64(schedule.MaxEvery/time.Second) ||
				k.Every == 0 && k.Cron == "") {
				return nil, apierror.Invalid("schedule", "give an interval or a cron expression")
			}
			next, err := cluster.NextKeyRotation(k, time.UnixMilli(a.Now))
			if errors.Is(err, schedule.ErrSpec) {
				return nil, apierror.Invalid("schedule", "%s", err)
			}
			return &fsm.KeySchedule{
				Name: what, Every: k.Every, Cron: k.Cron, Zone: k.Zone, Window: k.Window, Next: next,
			}, nil
		},
	})
	if err != nil {
		return nil, err
	}
	k, _ := res.Store.KeyRotation(what)
	return rotationToProto(k), nil
}

func rotationToProto(k fsm.KeyRotation) *hizov1.KeyRotation {
	out := &hizov1.KeyRotation{
		Subject: k.Name, NextUnix: k.Next / 1000, SinceUnix: k.Due / 1000, LastUnix: k.Last / 1000,
	}
	if k.Next != 0 {
		out.Schedule = &hizov1.KeySchedule{EverySeconds: k.Every / 1000, Cron: k.Cron, Zone: k.Zone, Window: k.Window}
	}
	return out
}

// ListKeyRotations lists scheduled, running and finished key rotations, and how many data keys of
// each vault are still wrapped by an old key.
func (s *Service) ListKeyRotations(
	ctx context.Context, req *hizov1.ListKeyRotationsRequest,
) (*hizov1.ListKeyRotationsResponse, error) {
	return gate.Read(ctx, s.gate, &gate.Call{
		Subjects: []gate.Subject{onKeys(policy.KeysList, "")},
	}, func(res *gate.Result) (*hizov1.ListKeyRotationsResponse, error) {
		var all []proto.Message // the response's two lists are paginated as one
		for _, k := range res.Store.KeyRotations() {
			all = append(all, rotationToProto(k))
		}
		vaults := make(map[string]*hizov1.VaultKeys)
		for _, k := range res.Store.Keys() {
			vault, ok := strings.CutPrefix(k.Purpose, "vault/")
			if !ok {
				continue
			}
			v := vaults[vault]
			if v == nil {
				v = &hizov1.VaultKeys{Vault: vault}
				vaults[vault] = v
				all = append(all, v)
			}
			if k.Generation > v.KeyGeneration { // keys are sorted by generation
				v.StaleDataKeys += v.DataKeys
				if v.KeyGeneration != 0 {
					v.OlderGenerations++
				}
				v.KeyGeneration, v.DataKeys = k.Generation, k.Live
			}
		}
		sorted := request.SortedAfter(all, req.GetAfter(), func(m proto.Message) string {
			if v, ok := m.(*hizov1.VaultKeys); ok {
				return "vault " + v.GetVault()
			}
			return "rotation " + m.(*hizov1.KeyRotation).GetSubject()
		})
		items, next := request.FillPage(s.limits.NewPage(s.limits.ListPage), sorted, request.AsIs)
		out := &hizov1.ListKeyRotationsResponse{Next: next}
		for _, m := range items {
			switch m := m.(type) {
			case *hizov1.KeyRotation:
				out.Rotations = append(out.Rotations, m)
			case *hizov1.VaultKeys:
				out.Vaults = append(out.Vaults, m)
			}
		}
		return out, nil
	})
}

// OperatorShares returns the key holders' share files. Each is encrypted to its holder's age
// identity.
func (s *Service) OperatorShares(
	ctx context.Context, _ *hizov1.OperatorSharesRequest,
) (*hizov1.OperatorSharesResponse, error) {
	return gate.Read(ctx, s.gate, &gate.Call{
		Subjects: []gate.Subject{onKeys(policy.KeysConfirm, fsm.KeyOperatorShares)},
	}, func(res *gate.Result) (*hizov1.OperatorSharesResponse, error) {
		next, current := res.Store.OperatorSets()
		set := next
		if set == nil {
			set = current
		}
		if set == nil {
			return nil, apierror.NotFound(
				"the operators' shares have not been rotated: those of `hizo cluster init` are in force")
		}
		if err := res.VerifyMAC(*set, set.MAC, fsm.ObjOperatorsNext); err != nil {
			return nil, err
		}
		return operatorsToProto(set, next == nil), nil
	})
}

func operatorsToProto(set *fsm.OperatorSet, inForce bool) *hizov1.OperatorSharesResponse {
	out := &hizov1.OperatorSharesResponse{
		InForce: inForce, Threshold: uint32(set.Threshold), Confirmed: uint32(set.Confirmations()),
		Needed:       uint32(set.RequiredConfirmations()),
		ProposedUnix: set.Proposed / 1000,
	}
	for i, r := range set.Recipients {
		out.Shares = append(out.Shares, &hizov1.OperatorShare{
			Operator: uint32(i + 1), Recipient: r, File: set.Files[i], ConfirmedUnix: set.Confirmed[i] / 1000,
		})
	}
	return out
}

// ConfirmOperatorShare records that a key holder has received a new share. The leader activates the
// new shares once enough key holders have confirmed.
func (s *Service) ConfirmOperatorShare(
	ctx context.Context, req *hizov1.ConfirmOperatorShareRequest,
) (*hizov1.OperatorSharesResponse, error) {
	if len(req.GetCode()) != 32 || req.GetOperator() == 0 || req.GetOperator() > request.MaxOperators {
		return nil, apierror.Invalid("code", "send what `hizo operator confirm` makes of the new share")
	}
	t := onKeys(policy.KeysConfirm, fsm.KeyOperatorShares)
	res, err := s.gate.Do(ctx, &gate.Call{
		Mutation: req, Subjects: []gate.Subject{t},
		Body: func(*gate.Attempt) (fsm.Body, error) {
			return &fsm.OperatorsConfirm{Index: int(req.GetOperator()), Code: req.GetCode()}, nil
		},
	})
	if err != nil {
		return nil, err
	}
	next, current := res.Store.OperatorSets()
	set := next
	if set == nil {
		set = current
	}
	if set == nil {
		return nil, apierror.WithObject(apierror.New(hizov1.ReasonNotFound), "set of operator shares")
	}
	out := operatorsToProto(set, next == nil)
	for _, share := range out.Shares {
		share.File = nil // only OperatorShares returns the share files, and it is audited separately
	}
	return out, nil
}

// AbortOperatorShares discards the pending shares.
func (s *Service) AbortOperatorShares(
	ctx context.Context, req *hizov1.AbortOperatorSharesRequest,
) (*hizov1.AbortOperatorSharesResponse, error) {
	_, err := s.gate.Do(ctx, &gate.Call{
		Mutation: req,
		Subjects: []gate.Subject{onKeys(policy.KeysRotate, fsm.KeyOperatorShares)},
		Body: func(a *gate.Attempt) (fsm.Body, error) {
			a.DependOn(fsm.ObjOperatorsNext)
			next, _ := a.Store.OperatorSets()
			if next == nil {
				return nil, apierror.NotFound("no operators' shares wait for their operators")
			}
			return &fsm.OperatorsAbort{Deal: next.Deal}, nil
		},
	})
	if err != nil {
		return nil, err
	}
	return &hizov1.AbortOperatorSharesResponse{}, nil
}
