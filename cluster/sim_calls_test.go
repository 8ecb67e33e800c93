package cluster

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"time"

	"github.com/hizo/hizo/chaos/check"
	"github.com/hizo/hizo/chaos/history"
	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/fsm/fsmtest"
)

// This file simulates client calls for sim_test.go (with Raft) and exact_test.go (without Raft). It
// turns calls into records, as package api/gate does, and checks all responses at the end of a run.
// Each login has its own principal.

const simPrincipal = "user/alice"

// simSetup returns the records that create the cluster, a user and a vault.
func simSetup(now int64) []fsm.Command {
	b := fsmtest.Builder{Time: now}
	return []fsm.Command{b.Genesis(), b.Enroll("alice", "enrolled"), b.Vault("v")}
}

func simPut(store *fsm.Store, request [16]byte, path, value string, cas int64) fsm.Command {
	sum := sha256.Sum256([]byte(path + value))
	version := uint32(1)
	if head, ok := store.Secret("v", path); ok {
		version = head.Next
	}
	data := fsmtest.Sealed("v", path, version)
	data.Ciphertext = []byte(value)
	return fsm.Command{
		Principal: simPrincipal, Request: request, Fingerprint: sum[:8],
		Body:   &fsm.SecretPut{Vault: "v", Path: path, Version: version, CAS: cas, Data: data},
		Audits: []fsm.Audit{{Action: "put", Resource: "v/" + path, Decision: fsm.Allowed}},
	}
}

func simWritten(e history.Event, r fsm.Result, err error) history.Event {
	e = simOutcome(e, err)
	switch {
	case err != nil:
	case r.Code == fsm.CodeConflict:
		e.Outcome, e.Reason = history.No, "CONFLICT"
	case r.Code != fsm.CodeOK:
		e.Outcome, e.Reason = history.No, fmt.Sprintf("code %d", r.Code)
	default:
		e.Version = r.Version
	}
	return e
}

// simReveal builds the command that reads a secret. If login is not empty, the read requires that
// login to be valid. Like package api/gate, simReveal then denies the read immediately if the login
// is not in the node's state.
func simReveal(store *fsm.Store, path, login string) (cmd fsm.Command, rejected bool) {
	cmd = (&fsmtest.Builder{}).Read(simPrincipal, fsm.Ref{Vault: "v", Path: path})
	if login == "" {
		return cmd, false
	}
	principal, object := "user/"+login, fsm.ObjToken(fsmtest.HashOf(login))
	index := store.Index(object)
	if index == 0 {
		return fsm.Command{Principal: principal, Audits: []fsm.Audit{{Action: "reveal", Decision: fsm.Failed}}}, true
	}
	cmd.Principal, cmd.Reads = principal, []fsm.Read{{Object: object, Index: index}}
	return cmd, false
}

func simReleased(e history.Event, r fsm.Result, rejected bool, err error) history.Event {
	if err == nil && rejected {
		err = errors.New("UNAUTHENTICATED")
	}
	if e = simOutcome(e, err); err != nil {
		return e
	}
	switch r.Code {
	case fsm.CodeOK:
		d := r.Value.([]fsm.VersionData)[0]
		e.Version, e.Value, e.Audit = d.Ref.Version, string(d.Data.Ciphertext), r.Audit
	case fsm.CodeNotFound:
	case fsm.CodeExpired:
		e.Outcome, e.Reason = history.No, "UNAUTHENTICATED"
	default:
		e.Outcome, e.Reason = history.No, fmt.Sprintf("code %d", r.Code)
	}
	return e
}

func simLogin(request [16]byte, login string) fsm.Command {
	hash := fsmtest.HashOf(login)
	token := (&fsmtest.Builder{Time: time.Now().UnixMilli()}).Token(simPrincipal, login)
	return fsm.Command{
		Principal: "user/" + login, Request: request, Fingerprint: hash[:8],
		Body:   &fsm.Login{Token: token, ClientKey: hash},
		Audits: []fsm.Audit{{Action: "login", Resource: simPrincipal, Decision: fsm.Allowed}},
	}
}

func simLogout(request [16]byte, login string) fsm.Command {
	hash := fsmtest.HashOf(login)
	return fsm.Command{
		Principal: "user/" + login, Request: request, Fingerprint: hash[:8],
		Body:   &fsm.TokenRevoke{Hash: hash},
		Audits: []fsm.Audit{{Action: "token.revoke", Resource: simPrincipal, Decision: fsm.Allowed}},
	}
}

func simEnded(e history.Event, r fsm.Result, err error) history.Event {
	if e = simOutcome(e, err); err == nil && r.Code != fsm.CodeOK {
		e.Outcome, e.Reason = history.No, fmt.Sprintf("code %d", r.Code)
	}
	return e
}

func simOutcome(e history.Event, err error) history.Event {
	var maybe *UnknownOutcomeError
	switch {
	case err == nil:
		e.Outcome = history.OK
	case errors.As(err, &maybe):
		e.Outcome = history.Unknown
	default:
		e.Outcome, e.Reason = history.No, err.Error()
	}
	return e
}

// simVerify checks the clients' results against each other, and against a store that has applied
// all entries.
func simVerify(store *fsm.Store, events []history.Event) (linear, rejected int, violations []string) {
	violations = check.Requests(events)
	linear, more := check.Linearizable(events, time.Minute)
	violations = append(violations, more...)
	rejected, more = check.Revocation(events)
	violations = append(violations, more...)
	for _, e := range events {
		if e.Outcome == history.OK && e.Audit != 0 {
			violations = append(violations, simRecorded(store, e)...)
		}
	}
	return linear, rejected, append(violations, simInOrder(store)...)
}

// simRecorded checks that the audit log contains the record of the secret read e. It returns a
// violation if the record is missing.
func simRecorded(store *fsm.Store, e history.Event) []string {
	for r, err := range store.AuditRecords(e.Audit, e.Audit+1) {
		if err == nil && r.Action == "reveal" && r.Resource == e.Key && r.Version == e.Version &&
			r.Outcome == fsm.CodeOK {
			return nil
		}
		return []string{fmt.Sprintf("audit: %s v%d was released by record %d, which says %s %s v%d (%v)", e.Key,
			e.Version, e.Audit, r.Action, r.Resource, r.Version, err)}
	}
	return []string{fmt.Sprintf("audit: record %d of a release is not there", e.Audit)}
}

// simInOrder checks the order of the audit log. Each secret read must come after the login that it
// used, and before that login's revocation. simInOrder returns a violation for each read that does
// not. Clients cannot observe this order themselves.
func simInOrder(store *fsm.Store) (violations []string) {
	in := map[string]bool{simPrincipal: true}
	for r, err := range store.AuditRecords(0, store.AuditSize()) {
		if err != nil {
			return append(violations, err.Error())
		}
		if r.Outcome != fsm.CodeOK {
			continue
		}
		switch r.Action {
		case "login":
			in[r.Principal] = true
		case "token.revoke":
			delete(in, r.Principal)
		case "reveal":
			if r.Decision == fsm.Allowed && !in[r.Principal] {
				violations = append(violations, fmt.Sprintf(
					"revocation: record %d releases %s to %s, which is not logged in", r.Seq, r.Resource, r.Principal))
			}
		}
	}
	return violations
}
