package cli

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cluster/clustertest"
)

// In this test, a signal interrupts a command's second request, after the first one has completed.
// The error message must say whether the cluster may have changed. It must take the first request
// into account, not just the interrupted one.
func TestInterruptedCommandTellsTheTruth(t *testing.T) {
	c := apitest.Start(t, apitest.Options{Options: clustertest.Options{Nodes: 1}})
	for method, want := range map[string]string{
		hizov1.VaultService_ListVaults_FullMethodName:  "interrupted: nothing was changed",
		hizov1.VaultService_CreateVault_FullMethodName: "after a change had been sent to the cluster (CreateVault)",
		hizov1.ClusterService_Unseal_FullMethodName:    "after a change had been sent to the cluster (Unseal)",
	} {
		check := func(err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
		}
		ca := filepath.Join(t.TempDir(), "ca.pem")
		check(os.WriteFile(ca, c.CA, 0o600))
		stderr, err := os.Create(filepath.Join(t.TempDir(), "stderr"))
		check(err)
		ctx, signal := context.WithCancel(t.Context())
		s := &Session{Ctx: ctx, Flags: &Globals{Addrs: c.Addrs(), CACert: ca}, Stderr: stderr}
		cfg, err := s.Config()
		check(err)
		s.Client, err = client.New(cfg)
		check(err)
		// empty messages; the response does not matter
		_ = s.Client.Invoke(ctx, method, &hizov1.StatusRequest{}, &hizov1.StatusRequest{})
		signal()
		_, err = s.Client.Cluster().Status(ctx, &hizov1.StatusRequest{})
		code := s.Fail(err)
		s.Fail(errInterrupted) // simulate an interruption at a prompt
		s.Close()
		check(stderr.Close())
		said, err := os.ReadFile(stderr.Name())
		check(err)
		if strings.Count(string(said), want) != 2 || (code == ExitUnknownOutcome) == strings.Contains(want, "nothing") {
			t.Errorf("after %s: exit code %d, %s", method, code, said)
		}
	}
}
