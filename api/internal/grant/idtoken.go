package grant

import (
	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/auth/idtoken"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/fsm"
)

// Lifetimes of ID tokens in seconds.
const (
	MinIDTokenTTL     = 5
	DefaultIDTokenTTL = 600
	MaxIDTokenTTL     = 3600
)

// LoadAudiences returns the ID token audiences of a pipeline. If the audiences change before the
// API call commits, the call is retried.
func LoadAudiences(attempt *gate.Attempt, vault, pipeline string) (fsm.IDAudiences, error) {
	object := fsm.ObjIDAudiences(vault, pipeline)
	attempt.DependOn(object)
	a, ok := attempt.Store.IDAudiences(vault, pipeline)
	if !ok {
		return a, nil
	}
	return a, attempt.VerifyMAC(a, a.MAC, object)
}

// LoadIDProvider returns the stored ID token provider. It verifies the record's MAC, so that a
// signing key that an attacker wrote to a node's disk is never published.
func LoadIDProvider(v gate.View) (fsm.IDProvider, error) {
	p, ok := v.Store.IDProvider()
	if !ok {
		return p, apierror.NotFound(
			"ID tokens are off: a SecurityEngineer sets them up with `hizo auth id-token setup`")
	}
	return p, v.VerifyMAC(p, p.MAC, fsm.ObjIDProvider)
}

// SigningKey returns the ID token provider's URL and its current signing key. If the provider
// changes before the API call commits, the call is retried.
func SigningKey(a *gate.Attempt) (string, fsm.IDKey, error) {
	a.DependOn(fsm.ObjIDProvider)
	p, err := LoadIDProvider(a.View)
	if err != nil {
		return "", fsm.IDKey{}, err
	}
	i := idtoken.Keys(p.Keys).Signing(a.Now)
	if i < 0 {
		return "", fsm.IDKey{}, apierror.NotFound(
			"no key for ID tokens is published yet: ask a SecurityEngineer for `hizo auth id-token publish DIR`")
	}
	return p.URL, p.Keys[i], nil
}
