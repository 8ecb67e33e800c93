package postgres

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"regexp"
	"strings"

	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/crypto/secret"
)

// roleNote records which rotation attempt last changed a role, and in which state it left the role.
//
// The password's salt encodes this (scram.go), but pg_hba.conf may keep a node from reading the
// salt. So an administrator also writes a line to the role's comment, in the transaction that sets
// the password:
//
//	hizo: attempt=ID mark=a|u|r back=SALT by=OID/HASH
//
// ID and SALT are hexadecimal. OID identifies the administrator, and HASH the name of its secret
// (secretTag). Every role can read comments, but the line contains nothing that the server does not
// already show to anyone who starts a login.
type roleNote struct {
	id   [saltIDLen]byte
	mark mark
	// restoreSalt is the salt to use when the old password is restored. It is the salt from before
	// the attempt, because a pooler with a copy of the verifier can log in at the server only while
	// both verifiers are identical.
	restoreSalt []byte
}

var noteLine = regexp.MustCompile(`(?m)\n?^hizo: attempt=([0-9a-f]{24}) mark=([aur]) back=((?:[0-9a-f]{2})*) by=\S*`)

// compareAttempt returns a negative number if the note is from an earlier attempt or from none, 0
// if it is from this attempt, and a positive number if it is from a later one.
func (n roleNote) compareAttempt(attempt [16]byte) int {
	if n.mark == markNone {
		return -1
	}
	return bytes.Compare(n.id[:], attempt[:saltIDLen])
}

// secretTag returns the hash that identifies the secret VAULT/PATH at a server.
func (c *call) secretTag(name string) string {
	sum := sha256.Sum256(append(c.Attempt.Cluster[:], name...))
	return hex.EncodeToString(sum[:6])
}

// roleState is the state of a role before a change.
type roleState struct {
	roleNote
	salt     []byte // salt of the current password; nil if unknown
	comment  string // the role's comment, with the note removed
	adminOID string
}

func (p *session) readRole(ctx context.Context, name string) (r roleState, err error) {
	row, err := p.row(ctx,
		`SELECT pg_catalog.shobj_description(oid, 'pg_authid'), rolvaliduntil < now(), (SELECT oid FROM pg_roles WHERE rolname = session_user)
		FROM pg_roles WHERE rolname = $1`, name)
	if err != nil {
		return r, err
	} else if row == nil {
		return r, p.Transient(errors.Join(target.ErrPermanent, errNoRole), "there is no role %s at %s", name, p.server)
	}
	r.comment, r.adminOID = noteLine.ReplaceAllString(row[0], ""), row[2]
	if m := noteLine.FindStringSubmatch(row[0]); m != nil {
		_, _ = hex.Decode(r.id[:], []byte(m[1])) // the regexp guarantees valid hex in both fields
		r.restoreSalt, _ = hex.DecodeString(m[3])
		r.mark = mark(m[2][0])
	}
	if row[1] == "t" || p.pooler {
		return r, nil // the salt shown at login might not be the stored one
	}
	r.salt, err = p.server.salt(ctx, name)
	if p.user != name && (errors.Is(err, errNotScram) || sqlState(err) != "") {
		return r, nil
	} else if err != nil {
		return r, err
	}
	switch id, m := readSalt(r.salt); {
	case id == r.id && m == r.mark:
	case m != markNone && bytes.Compare(id[:], r.id[:]) >= 0:
		r.roleNote = roleNote{id: id, mark: m} // the role has set its own password, or its comment was replaced
	case r.mark == markApplied:
		r.roleNote = roleNote{} // the password that the attempt set was replaced manually
	}
	return r, nil
}

var errNoRole = errors.New("there is no such role")

// setting describes a change to a role's password and note. The zero setting changes nothing.
type setting struct {
	mark        mark
	password    secret.Bytes // new password; if empty, only the note changes
	restoreSalt []byte       // see roleNote.restoreSalt
}

// salt returns the salt of the password that an attempt sets.
func (s setting) salt(attempt [16]byte) []byte {
	if s.mark == markUndone && len(s.restoreSalt) > 0 {
		return s.restoreSalt
	}
	return markedSalt(attempt, s.mark)
}

// change sets a role's password and note in one transaction, and returns the resulting note. If the
// server reports a missing privilege, the error wraps ErrUnchanged.
func (c *call) change(
	ctx context.Context, s *session, role string, decide func(roleState) (setting, error),
) (note roleNote, err error) {
	if role == "" {
		return note, c.Permanent("the secret has no field %s", c.Fields.UsernameField)
	}
	err = s.withRoleLock(ctx, role, func() error {
		found, err := s.readRole(ctx, role)
		if err != nil {
			return err
		}
		note = found.roleNote
		next, err := decide(found)
		if err != nil || next.mark == markNone {
			return err
		}
		if s.user == role {
			next.restoreSalt = nil // a role cannot set its own comment, so the note is stored only in the salt
		}
		note = roleNote{[saltIDLen]byte(c.Attempt.ID[:]), next.mark, next.restoreSalt}
		var statements string
		if next.password.Len() > 0 {
			v, err := verifier(next.password, next.salt(c.Attempt.ID))
			if err != nil {
				return err
			}
			statements = `ALTER ROLE ` + quoteName(role) + ` ` + passwordClause(v) + `;`
		}
		if s.user != role {
			line := fmt.Sprintf("hizo: attempt=%x mark=%c back=%x by=%s/%s", note.id, note.mark, note.restoreSalt,
				found.adminOID, c.secretTag(c.Attempt.Config[target.OptionAdmin]))
			statements += `COMMENT ON ROLE ` + quoteName(role) + ` IS ` +
				quoteText(strings.TrimPrefix(found.comment+"\n"+line, "\n"))
		}
		if err = s.exec(ctx, statements); sqlState(err) == "42501" &&
			(found.compareAttempt(c.Attempt.ID) != 0 || found.mark != markApplied) {
			return target.MarkUnchanged(describeError(ctx, c.Step, s.server.Address, err, role))
		}
		return err
	})
	return note, err
}

// quoteText quotes a string literal. The session's client_encoding is UTF8, in which no multibyte
// character contains a quote byte.
func quoteText(text string) string {
	return `E'` + strings.NewReplacer(`\`, `\\`, `'`, `''`).Replace(text) + `'`
}
