package workload

import (
	"context"
	"path"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/inject"
	"github.com/hizo/hizo/chaos/history"
	"github.com/hizo/hizo/crypto/hybrid"
	"github.com/hizo/hizo/crypto/secret"
)

const (
	pipeline = "train"
	runner   = Vault + "/runner" // workload that runs the pipeline
	variable = "VALUE"           // variable that every pipeline has
)

// reference returns the reference to the value of a secret (VAULT/PATH).
func reference(key string) string { return "hizo://" + key + "#v" }

// createPipeline creates the workload VAULT/NAME, and a pipeline with the given variables for that
// workload to run. The pipeline is in the workload's vault.
func createPipeline(
	ctx context.Context, c *client.Client, name, workload string, variables ...*hizov1.PipelineVariable,
) error {
	if _, err := c.Identities().CreateWorkload(ctx, &hizov1.CreateWorkloadRequest{Name: workload}); err != nil {
		return err
	}
	if _, err := c.Pipelines().CreatePipeline(ctx, &hizov1.CreatePipelineRequest{
		Vault: path.Dir(workload), Name: name, Identities: []string{workload},
	}); err != nil {
		return err
	}
	_, err := c.Pipelines().SetVariables(ctx, &hizov1.SetVariablesRequest{Vault: path.Dir(workload), Name: name, Set: variables})
	return err
}

// runPipelines fetches the pipeline's variables in a loop.
func (w *Workload) runPipelines(ctx context.Context) {
	w.loopAs(ctx, "run", runner, 20, func(c *client.Client) { pause(ctx, w.run(ctx, c)) })
}

func (w *Workload) run(ctx context.Context, c *client.Client) history.Event {
	e := history.Event{Client: "run", Principal: "workload/" + runner, Kind: history.Inject, Key: Vault + "/k0"}
	return w.inject(ctx, c, e, &hizov1.InjectRequest{Pipeline: true},
		func(from *hybrid.Receiver, r *hizov1.InjectResponse) (secret.Bytes, uint32, uint64, error) {
			v := r.GetVariables()[0]
			value, err := inject.OpenVariable(from, inject.VariableTarget{
				Cluster: r.GetClusterId(), Principal: r.GetPrincipal(), Pipeline: r.GetPipeline(),
				Variable: v.GetName(), Source: v.GetSource(), Version: v.GetVersion(),
			}, v.GetSealed())
			return value, v.GetVersion(), v.GetAuditSequence(), err
		})
}
