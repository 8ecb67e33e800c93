package target

import (
	"crypto/rand"
	"encoding/hex"
	"errors"
	"slices"

	"github.com/hizo/hizo/crypto/secret"
)

// PasswordLength is the default length of generated passwords, which gives 190 bits of entropy.
const PasswordLength = 32

// Alphanumeric is the alphabet of generated passwords.
const Alphanumeric = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789"

// NewPassword generates n letters and digits. These need no quoting in any connection string, shell
// or configuration file.
func NewPassword(n int) secret.Bytes { return RandomText(n, Alphanumeric) }

// Login is a user name and its password.
type Login struct {
	Username string
	Password secret.Bytes
}

// IsSet reports whether the login has both a name and a password.
func (l Login) IsSet() bool { return l.Username != "" && l.Password.Len() > 0 }

// Fields names the two fields of a secret that hold a login. Rotation leaves the other fields
// unchanged.
type Fields struct{ UsernameField, PasswordField string }

// Fields reads the options username_field and password_field.
func (o *Options) Fields() Fields {
	f := Fields{o.Text("username_field", "username"), o.Text("password_field", "password")}
	if f.UsernameField == f.PasswordField {
		o.Fail("options username_field and password_field name the same field")
	}
	return f
}

// LoginOf reads a login. It returns the zero login if the value has none.
func (f Fields) LoginOf(v Value) Login {
	return Login{string(v[f.UsernameField].Reveal()), v[f.PasswordField]}
}

// AdminLogin reads the administrator's login, whose fields have fixed names.
func AdminLogin(v Value) Login { return Fields{"username", "password"}.LoginOf(v) }

// WithNewPassword returns a copy of the old value with the given user name and a new password.
func (f Fields) WithNewPassword(old Value, username string, length int) Value {
	v := make(Value, len(old)+2)
	for name, b := range old {
		v[name] = b.Clone()
	}
	v[f.UsernameField] = secret.Copy([]byte(username))
	v[f.PasswordField] = NewPassword(length)
	return v
}

// PasswordCall holds the options and credentials for one step of a password rotation. Each target
// that rotates passwords embeds PasswordCall in its own per-step state.
type PasswordCall struct {
	Step
	Fields
	InitialUsername string // user name to use if the secret has no version yet
	// the two accounts that rotations alternate between; nil if there is a single account
	Accounts []string
	Length   int // length of generated passwords

	Attempt  Attempt
	Old, New Login
}

// PasswordCall returns a PasswordCall filled with the options that all password targets share.
func (o *Options) PasswordCall() PasswordCall {
	return PasswordCall{Fields: o.Fields(), InitialUsername: o.Text("username", ""), Length: o.PasswordLength()}
}

// PasswordLength reads the "length" option, which must be from 16 to 128.
func (o *Options) PasswordLength() int { return o.Number("length", PasswordLength, 16, 128) }

// ReadMode reads the "mode" option, which has two valid values: "alternating", and the default,
// which is given by `single`. In alternating mode, ReadMode also reads the two account names.
// `name` is the name of the option that lists them.
func (c *PasswordCall) ReadMode(o *Options, single, name string) {
	c.Accounts = o.List(name)
	if o.Choice("mode", single, "alternating") != "alternating" {
		if c.Accounts != nil {
			o.Fail("option %s is for mode=alternating", name)
		}
		return
	}
	if len(c.Accounts) != 2 || c.Accounts[0] == c.Accounts[1] || c.Accounts[0] == "" || c.Accounts[1] == "" {
		o.Fail("mode=alternating takes two %s: %s=train_a,train_b", name, name)
	}
	if c.InitialUsername != "" {
		o.Fail("option username is for mode=%s", single)
	}
}

// Begin initializes c for the rotation step `name` of a target of the given kind. The `wrong`
// argument is the error from parsing the options, or nil. Begin returns that error, marked as
// permanent.
func (c *PasswordCall) Begin(kind, name string, a Attempt, wrong error) error {
	c.Step, c.Attempt, c.Old, c.New = Step{kind, name}, a, c.LoginOf(a.Old), c.LoginOf(a.New)
	if wrong != nil {
		return c.Permanent("%v", wrong)
	}
	return nil
}

// SessionName returns the name by which the server identifies the connections of this rotation.
func (c *PasswordCall) SessionName() string { return "hizo/" + hex.EncodeToString(c.Attempt.ID[:]) }

// NextValue generates new credentials: for the inactive account if two accounts alternate, and
// otherwise for the current account.
func (c *PasswordCall) NextValue() (Value, error) {
	username := c.Old.Username
	switch {
	case c.Accounts != nil && username == c.Accounts[0]:
		username = c.Accounts[1]
	case c.Accounts != nil:
		username = c.Accounts[0]
	case username == "":
		username = c.InitialUsername
	}
	if username == "" {
		return nil, c.Permanent("the secret does not say whose password this is: add the field %s, or set option username", c.Fields.UsernameField)
	}
	return c.WithNewPassword(c.Attempt.Old, username, c.Length), nil
}

// RevealFields returns the plaintext fields of v as byte slices, which JSON encodes in base64.
func RevealFields(v Value) map[string][]byte {
	if v == nil {
		return nil
	}
	out := make(map[string][]byte, len(v))
	for name, b := range v {
		out[name] = b.Reveal()
	}
	return out
}

// RandomText returns length characters drawn uniformly from alphabet. It uses rejection sampling to
// avoid modulo bias.
func RandomText(length int, alphabet string) secret.Bytes {
	out := make([]byte, 0, length)
	limit := 256 - 256%len(alphabet)
	var pool [64]byte
	defer clear(pool[:])
	for len(out) < length {
		rand.Read(pool[:])
		for _, b := range pool {
			if int(b) < limit && len(out) < length {
				out = append(out, alphabet[int(b)%len(alphabet)])
			}
		}
	}
	return secret.New(out)
}

// WrongPassword returns the permanent error to report when the given login does not match the
// account's password on the server.
func (c *PasswordCall) WrongPassword(l Login, at Address) error {
	marks := errors.Join(ErrPermanent, ErrRejected)
	if !l.Password.Equal(c.Old.Password) {
		return c.Transient(marks, "the new value is not the password of %s at %s, so the old one stays", l.Username, at)
	}
	return c.Transient(marks, "the current value of the secret is not the password of %s at %s: "+
		"store the right one with `hizo secret put`, or set a new one with `hizo rotation run --reset`", l.Username, at)
}

// MustVerifyOld reports whether the old credentials must be verified before anything is changed.
// That is the case if old credentials exist and the user did not run `hizo rotation run --reset`.
func (c *PasswordCall) MustVerifyOld() bool { return c.Old.IsSet() && !c.Attempt.Reset }

// NextAccount returns the name of the account that gets the new password. It returns an error if
// the rotation would affect the administrator's account. As an exception, that is allowed if the
// secret being rotated is the administrator's own.
func (c *PasswordCall) NextAccount() (string, error) {
	v, err := c.NextValue()
	name := c.LoginOf(v).Username
	for _, field := range v {
		field.Wipe()
	}
	admin := AdminLogin(c.Attempt.Admin).Username
	if !c.Attempt.IsOwnAdmin() && (admin == name || admin == c.Old.Username || slices.Contains(c.Accounts, admin)) {
		return "", c.Permanent("%s is the administrator's account, and the secret in option admin would keep its old password: rotate that secret instead", admin)
	}
	return name, err
}
