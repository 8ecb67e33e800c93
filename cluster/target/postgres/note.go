package postgres

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"

	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/crypto/secret"
)

// roleNote records which rotation attempt last changed a role, and in which state it left the role.
//
// The same information is encoded in the password's salt (scram.go), but pg_hba.conf may prevent a
// node from reading the salt. So when Hizo is logged in as an administrator, the transaction that
// sets the password also adds this line to the role's SQL comment:
//
//	hizo: attempt=ID mark=a|u|r iterations=N back=N:SALT by=OID/HASH
//
// ID and SALT are hexadecimal, and each N is an iteration count. OID is the administrator role's
// object ID, and HASH identifies the secret that holds the administrator's credentials (see
// secretTag). Every role can read comments. That is safe, because the line reveals no more than the
// server shows to anyone who starts a login.
type roleNote struct {
	id         [saltIDLen]byte
	mark       mark
	iterations int // iteration count of the password that the attempt set
	// restoreSalt is the salt of the old password. A rollback reuses this salt to recreate the
	// original SCRAM verifier, so that a connection pooler's copy of the verifier keeps working.
	restoreSalt scramSalt
}

var noteLine = regexp.MustCompile(
	`(?m)\n?^hizo: attempt=([0-9a-f]{24}) mark=([aur]) iterations=(\d{1,8}) back=(\d{1,8}):((?:[0-9a-f]{2})*) by=\S*`)

// compareAttempt compares the rotation ID recorded in the note with the given ID. The result is
// negative if the note is empty or from an earlier rotation, 0 if it is from the same rotation, and
// positive if it is from a later one.
func (n roleNote) compareAttempt(attempt [16]byte) int {
	if n.mark == markNone {
		return -1
	}
	return bytes.Compare(n.id[:], attempt[:saltIDLen])
}

// secretTag returns a short hash of the cluster ID and the secret's name (VAULT/PATH). It
// identifies the secret in a role's SQL comment.
func (c *call) secretTag(name string) string {
	sum := sha256.Sum256(append(c.Attempt.Cluster[:], name...))
	return hex.EncodeToString(sum[:6])
}

// roleState is the state of a role before a change.
type roleState struct {
	roleNote
	salt     scramSalt // salt of the current password; empty if unknown
	comment  string    // the role's SQL comment, without the line that Hizo writes (see roleNote)
	adminOID string
}

func (p *session) readRole(ctx context.Context, name string) (r roleState, err error) {
	row, err := p.row(ctx,
		`SELECT pg_catalog.shobj_description(oid, 'pg_authid'), rolvaliduntil < now(), (SELECT oid FROM pg_roles WHERE rolname = session_user)
		FROM pg_roles WHERE rolname = $1`, name)
	if err != nil {
		return r, err
	} else if row == nil {
		return r, p.Transient(errors.Join(target.ErrPermanent, errNoRole), "role %s not found at %s", name, p.server)
	}
	r.comment, r.adminOID = noteLine.ReplaceAllString(row[0], ""), row[2]
	if m := noteLine.FindStringSubmatch(row[0]); m != nil {
		_, _ = hex.Decode(r.id[:], []byte(m[1])) // the regexp guarantees that all fields are valid
		r.iterations, _ = strconv.Atoi(m[3])
		r.restoreSalt.iterations, _ = strconv.Atoi(m[4])
		r.restoreSalt.bytes, _ = hex.DecodeString(m[5])
		r.mark = mark(m[2][0])
	}
	if row[1] == "t" || p.pooler {
		return r, nil // an expired role or a connection pooler may report a fake salt, so do not read it
	}
	r.salt, err = p.server.salt(ctx, name)
	if p.user != name && (errors.Is(err, errNotScram) || sqlState(err) != "") {
		return r, nil
	} else if err != nil {
		return r, err
	}
	switch id, m := readSalt(r.salt.bytes); {
	case id == r.id && m == r.mark:
	case m != markNone && bytes.Compare(id[:], r.id[:]) >= 0:
		// A roleNote is stored both in the password's salt and in the role's SQL comment, and here
		// the one in the salt is newer. Either the role set its own password, or the comment was
		// replaced.
		r.roleNote = roleNote{id: id, mark: m, iterations: r.salt.iterations}
	case r.mark == markApplied:
		r.roleNote = roleNote{} // the comment is stale: the password that Hizo set was later changed manually
	}
	return r, nil
}

var errNoRole = errors.New("role not found")

// setting describes a change to a role's password and to its roleNote. The zero value changes
// nothing.
type setting struct {
	mark        mark
	password    secret.Bytes // new password; if empty, only the roleNote changes
	restoreSalt scramSalt    // see roleNote.restoreSalt
}

// salt returns the SCRAM salt for the password in s. A rollback reuses the old salt if it is known.
// Otherwise the salt encodes the rotation's ID (`attempt`) and s.mark.
func (s setting) salt(attempt [16]byte, iterations int) scramSalt {
	if s.mark == markUndone && len(s.restoreSalt.bytes) > 0 {
		return s.restoreSalt
	}
	return scramSalt{markedSalt(attempt, s.mark), iterations}
}

// change sets a role's password and roleNote in one transaction, and returns the resulting note.
// The `decide` callback chooses the change from the role's current state. If the server reports a
// missing privilege, the error wraps ErrUnchanged.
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
			// A role is not allowed to set its own SQL comment, so there is nowhere to store the
			// old salt.
			next.restoreSalt = scramSalt{}
		}
		salt := next.salt(c.Attempt.ID, max(s.iterations(), found.salt.iterations))
		note = roleNote{[saltIDLen]byte(c.Attempt.ID[:]), next.mark, salt.iterations, next.restoreSalt}
		var statements string
		if next.password.Len() > 0 {
			v, err := verifier(next.password, salt)
			if err != nil {
				return err
			}
			statements = `ALTER ROLE ` + quoteName(role) + ` ` + passwordClause(v) + `;`
		}
		if s.user != role {
			line := fmt.Sprintf("hizo: attempt=%x mark=%c iterations=%d back=%d:%x by=%s/%s", note.id, note.mark,
				note.iterations, note.restoreSalt.iterations, note.restoreSalt.bytes, found.adminOID,
				c.secretTag(c.Attempt.Config[target.OptionAdmin]))
			statements += `COMMENT ON ROLE ` + quoteName(role) + ` IS ` +
				quoteText(strings.TrimPrefix(found.comment+"\n"+line, "\n"))
		}
		if err = s.exec(ctx, statements); sqlState(err) == "42501" &&
			(found.compareAttempt(c.Attempt.ID) != 0 || found.mark != markApplied) {
			return target.Annotate(describeError(ctx, c.Step, s.server.Address, err, role), target.ErrUnchanged, "")
		}
		return err
	})
	return note, err
}

// quoteText quotes an SQL string literal. Escaping byte by byte is safe, because the session's
// client_encoding is UTF8, in which no multibyte character contains a quote byte.
func quoteText(text string) string {
	return `E'` + strings.NewReplacer(`\`, `\\`, `'`, `''`).Replace(text) + `'`
}
