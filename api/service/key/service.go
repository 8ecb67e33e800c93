// Package key implements KeyService, which lists and rotates the cluster's own keys and the key
// holders' shares. The service only commits a rotation request. The leader performs the rotation in
// the background.
package key

import (
	"cmp"
	"context"
	"errors"
	"slices"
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
	KeyHoldersBody(recipients []string, threshold int) (fsm.KeyHoldersPropose, error)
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

// onKeys returns the authorization subject for an action on a group of keys, such as "root",
// "certificates" or "vault/NAME".
func onKeys(action policy.Action, subject string) gate.Subject {
	if subject != "" && !slices.Contains(fixedSubjects, subject) && !strings.HasPrefix(subject, "vault/") {
		subject = "?" // it may be a secret pasted by mistake
	}
	return gate.Subject{Action: action, Resource: policy.System(), Name: subject}
}

// RotateVault adds a new generation of a vault's encryption key.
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

// fixedSubjects lists the names of keys other than vault/NAME.
var fixedSubjects = []string{fsm.KeyRoot, fsm.KeyNodeShares, fsm.KeyKeyHolderShares, fsm.KeyCertificates, fsm.KeyVaults}

// checkSubject validates the name of the keys to rotate.
func checkSubject(store *fsm.Store, text string) error {
	if slices.Contains(fixedSubjects, text) {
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
	return errSubject()
}

func errSubject() error {
	return apierror.Invalid("subject", "rotate root, node-shares, key-holder-shares, certificates, vaults, or vault/NAME")
}

// Rotate starts a key rotation. If a rotation of the same keys is already running, Rotate lets it
// continue.
func (s *Service) Rotate(ctx context.Context, req *hizov1.RotateRequest) (*hizov1.KeyRotation, error) {
	what := req.GetSubject()
	t := onKeys(policy.KeysRotate, what)
	c := &gate.Call{Mutation: req}
	if len(req.GetKeyHolders()) > 0 || req.GetThreshold() > 0 {
		if what != fsm.KeyKeyHolderShares {
			return nil, apierror.Invalid("key_holders", "key holders and threshold are for key-holder-shares only")
		}
		t.Action = policy.KeysHolders
	}
	if len(what) > maxSubject {
		return nil, errSubject()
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
	if what == fsm.KeyKeyHolderShares {
		if len(req.GetKeyHolders()) > 0 {
			if _, err := request.ParseKeyHolders(req.GetKeyHolders()); err != nil {
				return nil, err
			}
		}
		c.Body = func(a *gate.Attempt) (fsm.Body, error) {
			body, err := s.proposeKeyHolders(a, req)
			if err != nil {
				return nil, err
			}
			c.Detail = body.Set.Describe()
			return body, nil
		}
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

// proposeKeyHolders generates new Shamir shares for the key holders.
func (s *Service) proposeKeyHolders(a *gate.Attempt, req *hizov1.RotateRequest) (*fsm.KeyHoldersPropose, error) {
	a.DependOn(fsm.ObjCluster)
	a.DependOn(fsm.ObjKeyHoldersNext)
	if next, _ := a.Store.KeyHolderSets(); next != nil {
		return nil, apierror.Conflict("new key holders' shares wait for their key holders already: have them confirmed (hizo operator confirm), or drop them (hizo cluster rotate key-holder-shares --abort)")
	}
	keyHolders := len(req.GetKeyHolders())
	if keyHolders == 0 {
		keyHolders = len(a.Cluster.KeyHolderRecipients)
	}
	if t := int(req.GetThreshold()); t > keyHolders && keyHolders > 0 {
		return nil, apierror.Invalid("threshold", "the threshold is between 1 and the number of key holders, %d",
			keyHolders)
	}
	body, err := s.keys.KeyHoldersBody(req.GetKeyHolders(), int(req.GetThreshold()))
	if errors.Is(err, cluster.ErrNoRecipients) {
		return nil, apierror.Invalid("key_holders", "%s", err)
	}
	if errors.Is(err, shares.ErrThreshold) {
		return nil, apierror.Invalid("threshold", "%s", err)
	}
	return &body, err
}

// SetKeySchedule sets or removes the rotation schedule of a group of keys.
func (s *Service) SetKeySchedule(ctx context.Context, req *hizov1.SetKeyScheduleRequest) (*hizov1.KeyRotation, error) {
	what := req.GetSubject()
	if len(what) > maxSubject {
		return nil, errSubject()
	}
	in := req.GetSchedule()
	call := &gate.Call{
		Mutation: req, Subjects: []gate.Subject{onKeys(policy.KeysSchedule, what)},
	}
	call.Body = func(a *gate.Attempt) (fsm.Body, error) {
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
		call.Detail = schedule.Spec{
			Every: time.Duration(k.Every) * time.Millisecond, Cron: k.Cron, Zone: k.Zone, Window: k.Window,
		}.String()
		return &fsm.KeySchedule{
			Name: what, Every: k.Every, Cron: k.Cron, Zone: k.Zone, Window: k.Window, Next: next,
		}, err
	}
	res, err := s.gate.Do(ctx, call)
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

// ListKeyRotations lists scheduled, running and finished key rotations. It also reports, for each
// vault, how many data keys are still encrypted with an old vault key.
func (s *Service) ListKeyRotations(
	ctx context.Context, req *hizov1.ListKeyRotationsRequest,
) (*hizov1.ListKeyRotationsResponse, error) {
	return gate.Read(ctx, s.gate, &gate.Call{
		Subjects: []gate.Subject{onKeys(policy.KeysList, "")},
	}, func(res *gate.Result) (*hizov1.ListKeyRotationsResponse, error) {
		// `all` holds the key rotations and then the vaults, so that both are paginated as one
		// list.
		var all []proto.Message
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
			// k is newer than the generations seen so far, so all data keys counted up to now are
			// encrypted with an old vault key.
			if k.Generation > v.KeyGeneration {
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

// KeyHolderShares returns the key holders' Shamir share files. Each file is encrypted to its
// holder's public key, in the age format.
func (s *Service) KeyHolderShares(
	ctx context.Context, _ *hizov1.KeyHolderSharesRequest,
) (*hizov1.KeyHolderSharesResponse, error) {
	return gate.Read(ctx, s.gate, &gate.Call{
		Subjects: []gate.Subject{onKeys(policy.KeysConfirm, fsm.KeyKeyHolderShares)},
	}, func(res *gate.Result) (*hizov1.KeyHolderSharesResponse, error) {
		next, current := res.Store.KeyHolderSets()
		set := cmp.Or(next, current)
		if set == nil {
			return nil, apierror.NotFound(
				"the key holders' shares have not been rotated: those of `hizo cluster init` are in force")
		}
		if err := res.VerifyMAC(*set, set.MAC, fsm.ObjKeyHoldersNext); err != nil {
			return nil, err
		}
		return keyHoldersToProto(set, next == nil), nil
	})
}

func keyHoldersToProto(set *fsm.KeyHolderSet, inForce bool) *hizov1.KeyHolderSharesResponse {
	out := &hizov1.KeyHolderSharesResponse{
		InForce: inForce, Threshold: uint32(set.Threshold), Confirmed: uint32(set.Confirmations()),
		Needed:       uint32(set.RequiredConfirmations()),
		ProposedUnix: set.Proposed / 1000,
	}
	for i, r := range set.Recipients {
		out.Shares = append(out.Shares, &hizov1.KeyHolderShare{
			KeyHolder: uint32(i + 1), Recipient: r, File: set.Files[i], ConfirmedUnix: set.Confirmed[i] / 1000,
		})
	}
	return out
}

// ConfirmKeyHolderShare records that a key holder has received a new Shamir share. The leader
// activates the new shares once enough key holders have confirmed.
func (s *Service) ConfirmKeyHolderShare(
	ctx context.Context, req *hizov1.ConfirmKeyHolderShareRequest,
) (*hizov1.KeyHolderSharesResponse, error) {
	if len(req.GetCode()) != 32 || req.GetKeyHolder() == 0 || req.GetKeyHolder() > request.MaxKeyHolders {
		return nil, apierror.Invalid("code", "send what `hizo operator confirm` derives from the new share")
	}
	t := onKeys(policy.KeysConfirm, fsm.KeyKeyHolderShares)
	res, err := s.gate.Do(ctx, &gate.Call{
		Mutation: req, Subjects: []gate.Subject{t},
		Body: func(*gate.Attempt) (fsm.Body, error) {
			return &fsm.KeyHoldersConfirm{Index: int(req.GetKeyHolder()), Code: req.GetCode()}, nil
		},
	})
	if err != nil {
		return nil, err
	}
	next, current := res.Store.KeyHolderSets()
	set := cmp.Or(next, current)
	if set == nil {
		return nil, apierror.WithObject(apierror.New(hizov1.ReasonNotFound), "set of key holder shares")
	}
	out := keyHoldersToProto(set, next == nil)
	for _, share := range out.Shares {
		share.File = nil // clients must fetch share files with KeyHolderShares, which is audited separately
	}
	return out, nil
}

// AbortKeyHolderShares discards the key holders' new Shamir shares that have not been activated
// yet.
func (s *Service) AbortKeyHolderShares(
	ctx context.Context, req *hizov1.AbortKeyHolderSharesRequest,
) (*hizov1.AbortKeyHolderSharesResponse, error) {
	_, err := s.gate.Do(ctx, &gate.Call{
		Mutation: req,
		Subjects: []gate.Subject{onKeys(policy.KeysRotate, fsm.KeyKeyHolderShares)},
		Body: func(a *gate.Attempt) (fsm.Body, error) {
			a.DependOn(fsm.ObjKeyHoldersNext)
			next, _ := a.Store.KeyHolderSets()
			if next == nil {
				return nil, apierror.NotFound("no key holders' shares wait for their key holders")
			}
			return &fsm.KeyHoldersAbort{Deal: next.Deal}, nil
		},
	})
	if err != nil {
		return nil, err
	}
	return &hizov1.AbortKeyHolderSharesResponse{}, nil
}
