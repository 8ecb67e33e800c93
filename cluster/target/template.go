package target

import (
	"regexp"
	"strings"
	"time"
)

// A lease role is the configuration for temporary database users. It can include SQL statements
// that run when a user is created or dropped. Two placeholders in the statements are replaced by
// quoted text:
//
//	{{name}}      the user, as an identifier
//	{{expires}}   the expiry of the lease, as a literal
//
// There is no placeholder for the password, because Hizo sets the password as a hash.

var (
	placeholder = regexp.MustCompile(`\{\{[^}]*\}\}|\{\{|\}\}`)
	userName    = regexp.MustCompile(`^[A-Za-z0-9_-]{1,63}$`)
)

// Template returns the named option, which holds SQL statements, and validates the placeholders in
// them.
func (o *Options) Template(name string) string {
	text := o.Text(name, "")
	for _, p := range placeholder.FindAllString(text, -1) {
		switch p {
		case "{{name}}", "{{expires}}":
		case "{{password}}":
			o.Fail("option %s: {{password}} is not available: the password is set as a hash, before these statements", name)
		default:
			o.Fail("option %s: %s is no placeholder; there are {{name}} and {{expires}}, which must not be quoted",
				name, p)
		}
	}
	for _, quote := range []string{`'`, `"`, "`"} {
		if strings.Contains(text, quote+"{{") || strings.Contains(text, "}}"+quote) {
			o.Fail("option %s: {{name}} and {{expires}} must not be quoted", name)
		}
	}
	return text
}

// FillTemplate replaces the placeholders in text. The `name` and `expires` arguments must already
// be quoted for SQL.
func FillTemplate(text, name, expires string) string {
	return strings.NewReplacer("{{name}}", name, "{{expires}}", expires).Replace(text)
}

// UserCall is the state of one call that creates, renews or drops the temporary user of a lease.
// Each implementation of Users embeds UserCall in its own call type.
type UserCall struct {
	Step
	User  User
	Admin Login
}

// Begin initializes c for the operation `name` on the user u. The `wrong` argument is the error
// from parsing the options, or nil. Begin returns that error, marked as permanent.
func (c *UserCall) Begin(kind, name string, u User, wrong error) error {
	c.Step, c.User, c.Admin = Step{kind, name}, u, AdminLogin(u.Admin)
	switch {
	case wrong != nil:
		return c.Permanent("%v", wrong)
	case !userName.MatchString(u.Name):
		return c.Permanent("a user's name has 1 to 63 letters, digits, '_' and '-'")
	case !c.Admin.IsSet():
		return c.Permanent("the administrator's secret needs the fields username and password")
	case name == "create" && u.Password.Len() == 0:
		return c.Permanent("a user needs a password")
	}
	return nil
}

// SessionName returns the label of the database connections that manage this user. The label
// identifies those connections on the server.
func (c *UserCall) SessionName() string { return "hizo/" + c.User.Name }

// SQLTimestamp formats a time as a UTC literal for PostgreSQL and MariaDB.
func SQLTimestamp(t time.Time) string { return "'" + t.UTC().Format("2006-01-02 15:04:05") + "'" }
