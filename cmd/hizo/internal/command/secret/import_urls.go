package secret

import (
	"net/url"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/secretfile"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
	"github.com/hizo/hizo/cmd/hizo/internal/mask"
	"github.com/hizo/hizo/crypto/lazyregexp"
)

// urlWithPassword matches the scheme, user, password and remainder of a URL. Unlike url.Parse, it
// accepts lists of hosts and schemes such as jdbc:postgresql.
var urlWithPassword = lazyregexp.New(`^([A-Za-z][\w+.:-]*://)([^\s:/?#]*):([^\s/?#]+)@([^\s@]+)$`)

// publicRemainder matches hosts and a path, followed only by parameters that hold no credential.
var publicRemainder = lazyregexp.New(`(?i)^[^?#;&=]*(?:[?&;](?:sslmode|sslrootcert|ssl|tls|ssl_cert_reqs|charset|` +
	`schema|db|database|driver|timeout|connect_timeout|application_name|target_session_attrs|authSource|replicaSet|` +
	`retryWrites|w)=[^?#;&=]*)*$`)

// splitURL is a URL whose credentials are stored in a secret of their own, under the field names
// that rotations use.
type splitURL struct {
	secret  cli.SecretName
	content secretfile.Secret
	text    string // the URL with references in place of the credentials
}

// split splits the URL in a field of a secret. It returns false if the value is not a URL with a
// password, or if the rest of it could hold another credential, because a pipeline stores that rest
// unencrypted.
func split(secret cli.SecretName, field string, value []byte) (u splitURL, ok bool) {
	m := urlWithPassword().FindStringSubmatch(string(value))
	if _, err := name.Variable(field); err != nil || m == nil || name.ReservedVariable(strings.ToUpper(field)) ||
		!publicRemainder().MatchString(m[4]) || len(mask.Parts([]byte(m[1]+m[4]))) > 0 ||
		u.secret.UnmarshalText([]byte(secret.String()+"/"+strings.ToLower(field))) != nil {
		return u, false
	}
	u.content.Fields = map[string][]byte{}
	reference := func(field, escaped string) string {
		plain, err := url.PathUnescape(escaped)
		if ok = ok && err == nil; plain == "" {
			return ""
		}
		u.content.Fields[field] = []byte(plain)
		return "{" + name.Scheme + u.secret.String() + "#" + field + "}"
	}
	ok = true
	u.text = m[1] + reference("username", m[2]) + ":" + reference("password", m[3]) + "@" + m[4]
	_, err := name.ParseComposition(u.text)
	return u, ok && err == nil
}

// planURLs offers to split the URLs with passwords in content. It adds steps that store the
// credentials of the accepted ones, and removes those URLs from content. It returns the text of the
// pipeline variable for each removed field.
func (c *importCmd) planURLs(p *importPlan, secret cli.SecretName, content secretfile.Secret) (map[string]string, error) {
	composed := map[string]string{}
	var used []cli.SecretName
	for _, field := range content.Names() {
		u, ok := split(secret, field, content.Fields[field])
		switch {
		case !ok || slices.Contains(used, u.secret):
			if c.SplitURLs && urlWithPassword().Match(content.Fields[field]) {
				p.s.Note("warning: %s cannot be split automatically, and is stored as it is", field)
			}
			continue
		case c.SplitURLs:
		case !p.s.Interactive() || c.DryRun || c.File == "-":
			p.s.Note("%s is a URL with a password: pass --split-urls to store the password in a field that can rotate", field)
			continue
		default:
			question := field + " is a URL with a password. Store its credentials in " + u.secret.String() +
				", where they can rotate? Runs still get the whole URL."
			if yes, err := p.s.Offer(question); err != nil {
				return nil, err
			} else if !yes {
				continue
			}
		}
		if _, err := p.planStore(u.secret, u.content, false); err != nil {
			return nil, err
		}
		p.urls[field] = u
		used, composed[field] = append(used, u.secret), u.text
		clear(content.Fields[field])
		delete(content.Fields, field)
	}
	return composed, nil
}
