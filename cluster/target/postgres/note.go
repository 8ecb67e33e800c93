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

// roleNote says which attempt has changed a role last, and how it left the role.
//
// The salt of the password says so (scram.go), but pg_hba.conf may keep a node from reading it. So an administrator also keeps a line in
// the role's comment, in the transaction that sets the password:
//
//	hizo: attempt=ID mark=a|u|r back=SALT by=OID/HASH
//
// ID and SALT are hexadecimal. OID is the administrator's, and HASH stands for the name of its secret (secretTag). Every role can read
// comments. The line holds nothing that the server does not show to everybody who begins a login.
type roleNote struct {
	id   [saltIDLen]byte
	mark mark
	// back is the salt with which the old password is set again. It is the salt from before the attempt, because a pooler that has a
	// copy of the verifier can log in at the server only while both are the same.
	back []byte
}

var noteLine = regexp.MustCompile(`(?m)\n?^hizo: attempt=([0-9a-f]{24}) mark=([aur]) back=((?:[0-9a-f]{2})*) by=\S*`)

// age is negative if the note is from before an attempt, 0 if it is the attempt's own, and positive if it is from a later one.
func (n roleNote) age(attempt [16]byte) int {
	if n.mark == markNone {
		return -1
	}
	return bytes.Compare(n.id[:], attempt[:saltIDLen])
}

// secretTag stands for the name of a secret, VAULT/PATH, at a server.
func (c *call) secretTag(name string) string {
	sum := sha256.Sum256(append(c.Attempt.Cluster[:], name...))
	return hex.EncodeToString(sum[:6])
}

// roleState is what a change finds.
type roleState struct {
	roleNote
	salt     []byte // of the present password; nil: not known
	comment  string // without the note
	adminOID string
}

func (p *session) readRole(ctx context.Context, name string) (r roleState, err error) {
	row, err := p.row(ctx, `SELECT pg_catalog.shobj_description(oid, 'pg_authid'), rolvaliduntil < now(), (SELECT oid FROM pg_roles WHERE rolname = session_user)
		FROM pg_roles WHERE rolname = $1`, name)
	if err != nil {
		return r, err
	} else if row == nil {
		return r, p.Transient(errors.Join(target.ErrPermanent, errNoRole), "there is no role %s at %s", name, p.server)
	}
	r.comment, r.adminOID = noteLine.ReplaceAllString(row[0], ""), row[2]
	if m := noteLine.FindStringSubmatch(row[0]); m != nil {
		_, _ = hex.Decode(r.id[:], []byte(m[1])) // the pattern has checked both
		r.back, _ = hex.DecodeString(m[3])
		r.mark = mark(m[2][0])
	}
	if row[1] == "t" || p.pooler {
		return r, nil // the salt that a login is shown need not be the stored one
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
		r.roleNote = roleNote{} // a person has replaced the attempt's password
	}
	return r, nil
}

var errNoRole = errors.New("there is no such role")

// setting is a change of a role. The zero setting changes nothing.
type setting struct {
	mark     mark
	password secret.Bytes // empty: only the note changes
	back     []byte       // see roleNote
}

// salt returns the salt of the password that an attempt sets.
func (s setting) salt(attempt [16]byte) []byte {
	if s.mark == markUndone && len(s.back) > 0 {
		return s.back
	}
	return markedSalt(attempt, s.mark)
}

// change sets a role's password and note in one transaction, and returns the note that the role has then. If the server says that a
// right is missing, the error has ErrUnchanged.
func (c *call) change(ctx context.Context, s *session, role string, decide func(roleState) (setting, error)) (note roleNote, err error) {
	if role == "" {
		return note, c.Permanent("the secret has no field %s", c.Fields.UsernameField)
	}
	err = s.locked(ctx, role, func() error {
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
			next.back = nil // a role may not comment on itself, so the salt has to be the note
		}
		note = roleNote{[saltIDLen]byte(c.Attempt.ID[:]), next.mark, next.back}
		var statements string
		if next.password.Len() > 0 {
			v, err := verifier(next.password, next.salt(c.Attempt.ID))
			if err != nil {
				return err
			}
			statements = `ALTER ROLE ` + quoteName(role) + ` ` + passwordClause(v) + `;`
		}
		if s.user != role {
			line := fmt.Sprintf("hizo: attempt=%x mark=%c back=%x by=%s/%s", note.id, note.mark, note.back, found.adminOID, c.secretTag(c.Attempt.Config[target.OptionAdmin]))
			statements += `COMMENT ON ROLE ` + quoteName(role) + ` IS ` + quoteText(strings.TrimPrefix(found.comment+"\n"+line, "\n"))
		}
		if err = s.exec(ctx, statements); sqlState(err) == "42501" && (found.age(c.Attempt.ID) != 0 || found.mark != markApplied) {
			return target.MarkUnchanged(describeError(ctx, c.Step, s.server.Address, err, role))
		}
		return err
	})
	return note, err
}

// quoteText quotes a text for a statement. The session's client_encoding is UTF8, in which no character hides a quote.
func quoteText(text string) string {
	return `E'` + strings.NewReplacer(`\`, `\\`, `'`, `''`).Replace(text) + `'`
}
