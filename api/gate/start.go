package gate

import (
	"context"
	"crypto/sha256"
	"fmt"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/crypto/aad"
	"github.com/hizo/hizo/crypto/envelope"
	"github.com/hizo/hizo/fsm"
)

// Start logs a job in and gives it secret values. It combines Gate.Login and Gate.Do in one Raft
// command. Before the values are handed out, the state machine checks that the credential and the
// authorization are still valid.
//
// A token is stored and returned only if the needsToken callback returns true. The callback runs
// after authorization, and runs again if the gate retries the call.
//
// An error means that the credential was not consumed. The exception is an error that reports an
// unknown outcome.
func (g *Gate) Start(
	ctx context.Context, l *Login, c *Call, needsToken func(*Attempt) bool,
) (res *Result, token *hizov1.LoginResponse, err error) {
	err = g.verifyLogin(ctx, l, func(ctx context.Context, a *Attempt) error {
		a.start = &start{login: l, needsToken: needsToken}
		if res, err = g.runStart(ctx, c, a); err != nil {
			return err
		}
		g.metrics.countLogin(l.Method, "success")
		sendAccessNotice(ctx, a.Store, l.Account, a.Caller.Roles)
		if token = a.start.response; token != nil {
			token.Roles = a.Caller.Roles
		}
		return nil
	})
	return res, token, err
}

// start holds the login state of one attempt of Gate.Start.
type start struct {
	login      *Login
	needsToken func(*Attempt) bool
	token      fsm.Token             // describes the caller; the hash is set only if the token will be stored
	response   *hizov1.LoginResponse // nil if no token is stored
}

// runStart runs one attempt of Gate.Start, after the credential has been verified.
func (g *Gate) runStart(ctx context.Context, c *Call, a *Attempt) (res *Result, err error) {
	l := a.start.login
	if a.origin.web != "" {
		return nil, errLogin()
	}
	if code := l.spentCode(ctx, a); code != fsm.CodeOK {
		// The credential is used or expired. Reject the login before authorization, so that the
		// caller learns nothing about its permissions.
		if _, err = g.logIn(ctx, l, a); err == nil {
			err = loginResult(fsm.Result{Code: code})
		}
		return nil, err
	}
	a.start.token = l.describeToken(a)
	if a.Caller, err = g.loadCaller(ctx, a, &a.start.token, nil); err != nil {
		g.countForged(a, err)
		return nil, err
	}
	a.Caller.cacheKey = identityKey(&a.start.token)
	a.Caller.setAuditClaims(l.auditClaims(map[string]string{}))
	if g.onAuthenticated != nil {
		g.onAuthenticated(ctx)
	}
	if err := g.setSubjects(ctx, c, a); err != nil {
		g.countForged(a, err)
		return nil, err
	}
	res, err = g.runAttempt(ctx, c, a)
	return res, nameObject(err, c, a.Subjects, a.Store)
}

// identityKey returns the key under which a login's authorization decisions are cached. The key is
// a hash of the principal, the login method and the claims, so jobs with equal claims share cache
// entries. The key omits the roles, because role changes are detected separately.
func identityKey(t *fsm.Token) [32]byte {
	b := aad.AppendString(make([]byte, 0, 512), "hizo/start/v1")
	b = aad.AppendString(aad.AppendString(b, t.Principal), t.Method)
	for _, c := range t.Claims {
		b = aad.AppendString(aad.AppendString(b, c.Name), c.Value)
	}
	return sha256.Sum256(b)
}

// addLogin replaces the command's body with an fsm.Start, which combines the login with the
// original body. It also sets the command's audit records.
func (s *start) addLogin(ctx context.Context, c *Call, a *Attempt, verdicts []*verdict, cmd *fsm.Command) (err error) {
	l, body, token, claims := s.login, &fsm.Start{}, s.token, map[string]string{}
	switch b := cmd.Body.(type) {
	case nil:
	case *fsm.ReadVersions:
		body.Delivery.Injection.Refs = b.Refs
	case *fsm.Injection:
		body.Delivery.Injection = *b
	case *fsm.Delivery:
		body.Delivery = *b
	default:
		return fmt.Errorf("a start cannot include the command %T", b)
	}
	if len(verdicts) >= fsm.MaxRefs {
		return apierror.Invalid("request", "a start is about at most %d values: split it", fsm.MaxRefs-1)
	}
	if s.needsToken(a) {
		if s.response, claims["token"], err = l.issueToken(a, &token); err != nil {
			return err
		}
	}
	made, err := l.command(a, token)
	if err != nil {
		return err
	}
	login, ok := made.(*fsm.Login)
	if !ok {
		return fmt.Errorf("a start cannot log in with the command %T", made)
	}
	body.Login, cmd.Body = *login, body
	if l.SingleUse || s.response != nil {
		if cmd.Fingerprint, err = fingerprint(ctx, a.View, l.Mutation); err != nil {
			return err
		}
	} else {
		cmd.Request = [16]byte{} // repeating this request is harmless, so it needs no deduplication
	}

	who := a.Caller.Name
	if claims = l.auditClaims(claims); a.origin.http {
		claims = withProtocol(claims)
	}
	private, err := a.sealPrivate(envelope.AuditBind(who, actionLogin, who), a.origin.addr, c.Reason, a.RequestID,
		envelope.EncodeClaims(claims))
	cmd.Audits = append(make([]fsm.Audit, 0, 1+len(verdicts)), fsm.Audit{
		Action: actionLogin, Resource: who, Decision: fsm.Allowed, Detail: l.Method,
		Generation: a.Cluster.AuditGeneration, Private: private,
	})
	for i, v := range verdicts {
		cmd.Audits = append(cmd.Audits, a.publicAudit(c, &a.Subjects[i], v))
	}
	return err
}
