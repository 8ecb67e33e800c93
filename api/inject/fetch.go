package inject

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/crypto/hybrid"
	"github.com/hizo/hizo/crypto/secret"

	"google.golang.org/grpc"
)

// Injector is the part of hizov1.SecretServiceClient that Fetch uses.
type Injector interface {
	Inject(ctx context.Context, in *hizov1.InjectRequest, opts ...grpc.CallOption) (*hizov1.InjectResponse, error)
}

// Request lists the values that one run of a job needs. The cluster returns all of them or none.
type Request struct {
	Execution  string // identifies the run in the audit log
	References []name.Reference
	Encrypted  []EncryptedVariable // encrypted variables from the job's own configuration
	Pipeline   bool                // request all variables of the caller's pipeline

	// Lifetime is how long the caller will use the values, in whole seconds up to one hour, or 0 if
	// unknown. Secret rotations keep the values valid for that long (see Values.Until). If Lifetime
	// is set, References must not name specific versions.
	Lifetime time.Duration
	// Consumer is true if the caller will report the secret versions that it uses to WatchService.
	// A rotation's status then lists the caller only once, as a consumer, and not also as a
	// recipient.
	Consumer bool
	// Scan is true if the caller only searches for leaks, which is not recorded as a secret's last use.
	Scan bool
}

// EncryptedVariable is the name and the ciphertext of a variable that the job supplies.
type EncryptedVariable struct {
	Name string
	Text string // ciphertext, starting with "hizo:v1:"
}

// Values are the values that Fetch has returned. Wipe them after use.
type Values struct {
	Principal string
	Pipeline  string  // VAULT/NAME of the pipeline, if Request.Encrypted or Request.Pipeline was set
	Values    []Value // values of Request.References, in order
	// the variables of Request.Encrypted in order, followed by the pipeline's variables sorted by
	// name
	Variables []Variable
	Offline   time.Duration // how long this machine may cache the values; 0 forbids caching
	// when the values expire, by this machine's clock; set only if the request had a Lifetime
	Until time.Time
	// variables that the pipeline expects the job to supply, but that are not in Request.Encrypted
	Missing  []string
	Warnings []string // warnings for the user about fields that a wildcard reference (#*) skipped
}

// Value is the value of one reference.
type Value struct {
	Value   secret.Bytes
	Version uint32
}

// Variable is the value of one variable.
type Variable struct {
	Name    string
	Value   secret.Bytes // empty if Source refers to a lease or an upstream
	Source  string       // the declared reference, or "sha256:" and the digest of an encrypted variable
	Version uint32       // version of the secret, if Source is a reference
	Lease   bool         // Source refers to a lease, which the caller must request
	Connect bool         // Source refers to an upstream server; the caller must run a credential proxy for it

	// Composition is set if Source is a template with references in braces. Value is then empty,
	// and Parts holds the values of the template's secret references, in order.
	Composition *name.Composition
	Parts       []Value
}

// Wipe overwrites the values.
func (v *Values) Wipe() {
	for _, value := range v.Values {
		value.Value.Wipe()
	}
	for _, variable := range v.Variables {
		variable.Value.Wipe()
		for _, part := range variable.Parts {
			part.Value.Wipe()
		}
	}
}

// Fetch gets the values for one run of a job and decrypts them. The cluster encrypts them to a key
// that exists only during this call.
func Fetch(ctx context.Context, cluster Injector, r Request) (*Values, error) {
	key, err := hybrid.NewKey()
	if err != nil {
		return nil, err
	}
	request := &hizov1.InjectRequest{ExecutionKey: key.Public(), Execution: r.Execution, Pipeline: r.Pipeline, Scan: r.Scan}
	for _, ref := range r.References {
		request.Refs = append(request.Refs, &hizov1.InjectRequest_Ref{
			Vault: ref.Vault, Path: ref.Path, Field: ref.Field, Version: uint32(ref.Version),
		})
	}
	for _, s := range r.Encrypted {
		request.Encrypted = append(request.Encrypted,
			&hizov1.InjectRequest_EncryptedVariable{Name: s.Name, Text: s.Text})
	}
	request.LifetimeSeconds, request.Consumer = uint32(r.Lifetime/time.Second), r.Consumer
	asked := time.Now()
	resp, err := cluster.Inject(ctx, request)
	if err != nil {
		return nil, err
	}
	if r.Lifetime != 0 && resp.GetUntilUnix() == 0 {
		return nil, errors.New("the cluster has recorded no expiry for the values: upgrade hizod")
	}
	values, err := decryptResponse(key, r, resp)
	if err != nil {
		values.Wipe()
		return nil, err
	}
	if r.Lifetime != 0 {
		// Cap the expiry at the requested lifetime, measured on the local clock. Otherwise a
		// machine whose clock is behind would use the values for too long.
		values.Until = time.Unix(min(resp.GetUntilUnix(), asked.Add(r.Lifetime).Unix()), 0)
	}
	return values, nil
}

// decryptResponse checks that the response matches the request, and decrypts it.
func decryptResponse(key *hybrid.Key, r Request, resp *hizov1.InjectResponse) (*Values, error) {
	out := &Values{
		Principal: resp.GetPrincipal(), Pipeline: resp.GetPipeline(), Missing: resp.GetMissing(),
		Warnings: resp.GetWarnings(),
	}
	from, err := NewReceiver(key, resp.GetResponseKey())
	if err != nil {
		return out, err
	}
	out.Offline = time.Duration(resp.GetOfflineSeconds()) * time.Second
	// A composed variable is a template that contains secret references. In the response, the
	// values of those references follow the values of r.References.
	refs, composed := slices.Clone(r.References), map[int]composedAt{}
	for i, v := range resp.GetVariables() {
		if !name.IsComposition(v.GetSource()) {
			continue
		}
		c, err := name.ParseComposition(v.GetSource())
		if err != nil {
			return out, err
		}
		first := len(refs)
		for _, p := range c.Parts {
			if p.Ref != nil {
				refs = append(refs, *p.Ref)
			}
		}
		composed[i] = composedAt{&c, first, len(refs)}
	}
	if len(resp.GetValues()) != len(refs) || len(resp.GetVariables()) < len(r.Encrypted) {
		return out, fmt.Errorf("the cluster returned %d values for %d references: check that the server is of the same version", len(resp.GetValues()), len(refs))
	}
	for i, ref := range refs {
		v := resp.GetValues()[i]
		if ref.Version != 0 && uint64(v.GetVersion()) != ref.Version {
			return out, fmt.Errorf("the cluster returned version %d for %s: this must not happen, do not trust the server", v.GetVersion(), ref)
		}
		value, err := OpenValue(from, Target{
			Cluster: resp.GetClusterId(), Principal: resp.GetPrincipal(),
			Vault: ref.Vault, Path: ref.Path, Field: ref.Field, Version: v.GetVersion(),
		}, v.GetSealed())
		if err != nil {
			return out, err
		}
		out.Values = append(out.Values, Value{value, v.GetVersion()})
	}
	seen := map[string]bool{}
	for i, v := range resp.GetVariables() {
		if i < len(r.Encrypted) && v.GetName() != r.Encrypted[i].Name || seen[v.GetName()] {
			return out, fmt.Errorf("the cluster returned the unexpected variable %s: this must not happen, do not trust the server", v.GetName())
		}
		seen[v.GetName()] = true
		if _, err := name.Variable(v.GetName()); err != nil {
			return out, err
		}
		variable := Variable{Name: v.GetName(), Source: v.GetSource(), Version: v.GetVersion()}
		if len(v.GetSealed()) == 0 {
			c := composed[i]
			variable.Connect = name.IsConnectReference(v.GetSource())
			variable.Lease = c.text == nil && !variable.Connect
			variable.Composition, variable.Parts = c.text, out.Values[c.from:c.to]
			out.Variables = append(out.Variables, variable)
			continue
		}
		variable.Value, err = OpenVariable(from, VariableTarget{
			Cluster: resp.GetClusterId(), Principal: resp.GetPrincipal(), Pipeline: resp.GetPipeline(),
			Variable: v.GetName(), Source: v.GetSource(), Version: v.GetVersion(),
		}, v.GetSealed())
		if err != nil {
			return out, err
		}
		out.Variables = append(out.Variables, variable)
	}
	out.Values = out.Values[:len(r.References):len(r.References)]
	return out, nil
}

// composedAt locates the values for one template variable (a name.Composition). They are at the
// indexes [from, to) of the response's values.
type composedAt struct {
	text     *name.Composition
	from, to int
}
