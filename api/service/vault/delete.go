package vault

import (
	"context"
	"fmt"
	"strings"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/fsm"
)

// DeleteVault deletes an empty vault. See fsm.VaultDelete.
func (s *Service) DeleteVault(
	ctx context.Context, req *hizov1.DeleteVaultRequest,
) (*hizov1.DeleteVaultResponse, error) {
	vault := req.GetName()
	if _, err := name.Vault(vault); err != nil {
		return nil, err
	}
	_, err := s.gate.Do(ctx, &gate.Call{
		Mutation: req, Subjects: []gate.Subject{gate.OnVault(policy.VaultDelete, vault)},
		Body: func(a *gate.Attempt) (fsm.Body, error) {
			if contents := a.Store.VaultContents(vault); len(contents) > 0 {
				return nil, notEmptyError(vault, contents)
			}
			return &fsm.VaultDelete{Vault: vault}, nil
		},
	})
	if err != nil {
		return nil, err
	}
	return &hizov1.DeleteVaultResponse{}, nil
}

// removals holds, for each of fsm.ContentKinds, its name in messages and the command that removes
// one object.
var removals = map[string]struct{ noun, command string }{
	"claimbinding": {"binding", "auth binding delete %s"},
	"pipeline":     {"pipeline", "pipeline delete %s"},
	"workload":     {"enabled workload", "workload disable %s"},
	"upstream":     {"upstream", "upstream delete %s"},
	"leaserole":    {"lease role", "lease role delete %s"},
	"rotation":     {"rotation", "rotation delete %s"},
	"secret":       {"secret", "secret destroy %s --all"},
}

func notEmptyError(vault string, contents []fsm.VaultContent) error {
	var counts []string
	for _, c := range contents {
		count := fmt.Sprint(c.Count, " ", removals[c.Kind].noun)
		if c.Count > 1 {
			count += "s"
		}
		counts = append(counts, count)
	}
	return apierror.Conflict("vault %s is not empty: it has %s; start with `hizo %s`", vault,
		strings.Join(counts, ", "), fmt.Sprintf(removals[contents[0].Kind].command, contents[0].First))
}
