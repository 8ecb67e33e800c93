package gate

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/crypto/envelope"
	"github.com/hizo/hizo/fsm"
)

// Ceremony commits an action that key holders authorize with their key shares instead of a token.
// The `body` callback verifies the shares, and returns the Raft command and audit records to
// commit. If the command is nil, nothing is committed.
func (g *Gate) Ceremony(ctx context.Context, body func(attempt *Attempt) (fsm.Body, []fsm.Audit, error)) error {
	from := originOf(ctx)
	ctx, done := auditContext(ctx)
	defer done()
	for range maxAttempts {
		attempt, err := g.newAttempt(&Call{}, from)
		if err != nil {
			return err
		}
		command, audits, err := body(attempt)
		if err != nil || command == nil {
			return err
		}
		for i := range audits {
			a := &audits[i]
			bind := envelope.AuditBind(anonymousText, a.Action, a.Resource)
			if a.Private, err = attempt.sealPrivate(bind, from.addr, "", [16]byte{},
				envelope.EncodeClaims(nil)); err != nil {
				return err
			}
			a.Decision, a.Generation = fsm.Allowed, attempt.Cluster.AuditGeneration
		}
		result, err := g.node.Propose(ctx, fsm.Command{
			Principal: anonymousText, Reads: attempt.readSet(), Audits: audits, Body: command,
		})
		if err != nil {
			return err
		}
		if err := loginResult(result); !errors.Is(err, ErrSuperseded) {
			return err
		}
	}
	return apierror.New(hizov1.ReasonSuperseded)
}

// sendAccessNotice warns the caller that the holders of the key shares have used break-glass access
// to enroll a new SecurityEngineer. The warning helps to detect abuse. It is sent only to users who
// have a role, and clients display it only once.
func sendAccessNotice(ctx context.Context, store *fsm.Store, who name.Principal, roles []string) {
	a, _ := store.Access()
	if len(roles) == 0 || a.Enrolled == 0 {
		return
	}
	// Do not warn users who were created after the break-glass access, such as the new
	// SecurityEngineer.
	if u, _ := store.User(who.Name); u.Created > a.Enrolled {
		return
	}
	text := fmt.Sprintf("%s: %s let a new SecurityEngineer in. If you don't know why, ask them, and look at `hizo role list`",
		time.UnixMilli(a.Enrolled).UTC().Format("2006-01-02 15:04Z"), FormatKeyHolders(a.KeyHolders))
	_ = grpc.SetHeader(ctx, metadata.Pairs(hizov1.MetaNotice, text)) // fails only outside a gRPC call
}

// FormatKeyHolders formats a list of key holders, identified by their share numbers.
func FormatKeyHolders(numbers []uint32) string {
	if len(numbers) == 1 {
		return fmt.Sprintf("key holder %d", numbers[0])
	}
	return "key holders " + strings.Trim(strings.ReplaceAll(fmt.Sprint(numbers), " ", ", "), "[]")
}
