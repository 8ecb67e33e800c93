package issuer

import (
	"bytes"
	"encoding/json"
	"io"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"
)

// Limits on the claims of one token.
const (
	maxDepth  = 6
	maxClaims = 256
	maxName   = 256
)

// Claims holds the claims of a token or certificate, flattened to strings. These examples show JSON
// input on the left and the result on the right:
//
//	"sub": "x"                          sub = x
//	"kubernetes.io": {"namespace": "m"} kubernetes.io.namespace = m
//	"ref_protected": true, "n": 1.50    ref_protected = true, n = 1.50
//	"groups": ["a", "b"]                groups = ["a","b"]
//	"none": null                        absent
//
// If two claims would have the same name after flattening, the whole assertion is rejected as
// malformed.
type Claims map[string]string

// registeredClaims are the claims that decide whether an assertion is valid (RFC 7519, section
// 4.1).
type registeredClaims struct {
	issuer, subject, id  string
	audience             []string
	expires, before, iat time.Time // zero if the claim is absent
}

// parseClaims parses a JSON object of claims. It rejects duplicate names, because the issuer's JSON
// parser might resolve a duplicate differently.
func parseClaims(payload []byte) (Claims, registeredClaims, error) {
	r := &claimReader{claims: make(Claims)}
	if !utf8.Valid(payload) {
		return nil, registeredClaims{}, reject(Malformed)
	}
	r.dec = json.NewDecoder(bytes.NewReader(payload))
	r.dec.UseNumber()
	if t, err := r.dec.Token(); err != nil || t != json.Delim('{') {
		return nil, registeredClaims{}, reject(Malformed)
	}
	if !r.object("", 1) {
		return nil, registeredClaims{}, reject(Malformed)
	}
	if _, err := r.dec.Token(); err != io.EOF {
		return nil, registeredClaims{}, reject(Malformed)
	}
	return r.claims, r.registeredClaims, nil
}

type claimReader struct {
	dec    *json.Decoder
	claims Claims
	count  int
	registeredClaims
}

// object reads the members of a JSON object whose opening brace has been consumed.
func (r *claimReader) object(prefix string, depth int) bool {
	if depth > maxDepth {
		return false
	}
	seen := make(map[string]bool)
	for r.dec.More() {
		t, err := r.dec.Token()
		name, ok := t.(string)
		if err != nil || !ok || name == "" || seen[name] || len(prefix)+len(name) > maxName {
			return false
		}
		seen[name] = true
		if r.count++; r.count > maxClaims {
			return false
		}
		if !r.member(prefix+name, depth) {
			return false
		}
	}
	_, err := r.dec.Token()
	return err == nil
}

func (r *claimReader) member(name string, depth int) bool {
	t, err := r.dec.Token()
	if err != nil {
		return false
	}
	switch t := t.(type) {
	case json.Delim:
		if t == '{' {
			return !isRegisteredClaim(name) && r.object(name+".", depth+1)
		}
		return r.array(name, depth+1)
	case string:
		switch name {
		case "iss":
			r.issuer = t
		case "sub":
			r.subject = t
		case "jti":
			r.id = t
		case "aud":
			r.audience = []string{t}
		case "exp", "nbf", "iat":
			return false
		}
		return r.set(name, t)
	case json.Number:
		switch name {
		case "exp":
			return r.readDate(&r.expires, t) && r.set(name, t.String())
		case "nbf":
			return r.readDate(&r.before, t) && r.set(name, t.String())
		case "iat":
			return r.readDate(&r.iat, t) && r.set(name, t.String())
		}
		return !isRegisteredClaim(name) && r.set(name, t.String())
	case bool:
		return !isRegisteredClaim(name) && r.set(name, strconv.FormatBool(t))
	}
	return !isRegisteredClaim(name) // JSON null is invalid for the standard JWT claims
}

// isRegisteredClaim reports whether name is one of the standard JWT claims (RFC 7519, section 4.1).
func isRegisteredClaim(name string) bool {
	switch name {
	case "iss", "sub", "aud", "exp", "nbf", "iat", "jti":
		return true
	}
	return false
}

func (r *claimReader) set(name, value string) bool {
	if _, twice := r.claims[name]; twice {
		return false
	}
	r.claims[name] = value
	return true
}

// readDate reads a NumericDate (RFC 7519, section 2), and truncates it to seconds.
func (r *claimReader) readDate(to *time.Time, n json.Number) bool {
	seconds, err := n.Float64()
	if err != nil || seconds < 1 || seconds > 1<<40 {
		return false
	}
	*to = time.Unix(int64(seconds), 0)
	return true
}

// array reads a JSON array whose opening bracket has been consumed. The claim's value is the array
// as compact JSON.
func (r *claimReader) array(name string, depth int) bool {
	var out bytes.Buffer
	if !r.elements(&out, depth) {
		return false
	}
	if name == "aud" {
		if json.Unmarshal(out.Bytes(), &r.audience) != nil || len(r.audience) > MaxAudiences {
			return false
		}
	} else if isRegisteredClaim(name) {
		return false
	}
	return r.set(name, out.String())
}

func (r *claimReader) elements(out *bytes.Buffer, depth int) bool {
	if depth > maxDepth {
		return false
	}
	out.WriteByte('[')
	for n := 0; r.dec.More(); n++ {
		if r.count++; r.count > maxClaims {
			return false
		}
		if n > 0 {
			out.WriteByte(',')
		}
		t, err := r.dec.Token()
		if err != nil {
			return false
		}
		switch t := t.(type) {
		case json.Delim:
			if t == '{' || !r.elements(out, depth+1) {
				return false // objects inside arrays are not supported; no known issuer uses them
			}
		case string:
			out.WriteString(quote(t))
		case json.Number:
			out.WriteString(t.String())
		case bool:
			out.WriteString(strconv.FormatBool(t))
		default:
			out.WriteString("null")
		}
	}
	out.WriteByte(']')
	_, err := r.dec.Token()
	return err == nil
}

// quote writes a string as JSON. It does not escape characters for HTML.
func quote(s string) string {
	var b strings.Builder
	e := json.NewEncoder(&b)
	e.SetEscapeHTML(false)
	_ = e.Encode(s) // encoding a string cannot fail
	return strings.TrimSuffix(b.String(), "\n")
}
