package inject

import (
	"context"
	"fmt"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/crypto/hybrid"
)

// FetchWhole gets all fields of one version (0: the current one) that the caller may have injected, and decrypts them as
// Fetch does. The result has the form of a reveal. Clear its fields after use.
func FetchWhole(ctx context.Context, cluster Injector, execution string, secret name.Resource, version uint32) (*hizov1.RevealResponse, error) {
	key, err := hybrid.NewKey()
	if err != nil {
		return nil, err
	}
	answer, err := cluster.Inject(ctx, &hizov1.InjectRequest{
		ExecutionKey: key.Public(), Execution: execution,
		Whole: &hizov1.InjectRequest_Whole{Vault: secret.Vault, Path: secret.Path, Version: version},
	})
	if err != nil {
		return nil, err
	}
	w := answer.GetWhole()
	if w == nil || version != 0 && w.GetVersion() != version {
		return nil, fmt.Errorf("the cluster answered version %d for %s: this must not happen, do not trust the server", w.GetVersion(), secret)
	}
	out := &hizov1.RevealResponse{Version: w.GetVersion(), CreatedUnix: w.GetCreatedUnix(), JsonFields: w.GetJsonFields(), Fields: map[string][]byte{}}
	out.Metadata = w.GetMetadata()
	for field, sealed := range w.GetSealed() {
		value, err := OpenValue(key, Target{
			Cluster: answer.GetClusterId(), Principal: answer.GetPrincipal(),
			Vault: secret.Vault, Path: secret.Path, Field: field, Version: w.GetVersion(),
		}, sealed)
		if err != nil {
			return nil, err
		}
		out.Fields[field] = value.Reveal()
	}
	return out, nil
}
