package inject

import (
	"context"
	"fmt"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/crypto/hybrid"
)

// WholeRequest asks for all fields of one version of a secret. Its Execution and Consumer fields
// have the same meaning as in Request.
type WholeRequest struct {
	Execution string
	Secret    name.Resource
	Version   uint32 // 0 means the current version
	Consumer  bool
}

// FetchWhole fetches and decrypts one version of a secret. The result holds every field for which
// the caller has the "inject" permission. Clear the fields after use.
func FetchWhole(ctx context.Context, cluster Injector, r WholeRequest) (*hizov1.RevealResponse, error) {
	secret, version := r.Secret, r.Version
	key, err := hybrid.NewKey()
	if err != nil {
		return nil, err
	}
	resp, err := cluster.Inject(ctx, &hizov1.InjectRequest{
		ExecutionKey: key.Public(), Execution: r.Execution, Consumer: r.Consumer,
		Whole: &hizov1.InjectRequest_Whole{Vault: secret.Vault, Path: secret.Path, Version: version},
	})
	if err != nil {
		return nil, err
	}
	w := resp.GetWhole()
	if w == nil || version != 0 && w.GetVersion() != version {
		return nil, fmt.Errorf("the cluster returned version %d for %s: this must not happen, do not trust the server",
			w.GetVersion(), secret)
	}
	out := &hizov1.RevealResponse{
		Version: w.GetVersion(), CreatedUnix: w.GetCreatedUnix(), JsonFields: w.GetJsonFields(),
		Fields: map[string][]byte{},
	}
	out.Metadata = w.GetMetadata()
	from, err := NewReceiver(key, resp.GetResponseKey())
	if err != nil {
		return nil, err
	}
	for field, sealed := range w.GetSealed() {
		value, err := OpenValue(from, Target{
			Cluster: resp.GetClusterId(), Principal: resp.GetPrincipal(),
			Vault: secret.Vault, Path: secret.Path, Field: field, Version: w.GetVersion(),
		}, sealed)
		if err != nil {
			return nil, err
		}
		out.Fields[field] = value.Reveal()
	}
	return out, nil
}
