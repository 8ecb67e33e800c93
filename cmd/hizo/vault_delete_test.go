package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
	"github.com/hizo/hizo/cmd/hizo/internal/command/secret"
)

// A command that goes through all vaults skips one that is deleted after ListVaults has returned it.
func TestListsSkipADeletedVault(t *testing.T) {
	t.Parallel()
	c := apitest.StartAny(t, apitest.Options{})
	c.Vault("ml")
	c.Put("ml", "db", "password", "s3cret")
	var cmd secret.Cmd
	for name, test := range map[string]struct {
		run  func(*cli.Session, *client.Client) error
		want string
	}{
		"list":      {cmd.List.Run, "ml/db"},
		"export":    {cmd.Export.Run, "s3cret"},
		"consumers": {cmd.Consumers.Run, ""},
	} {
		vault, deleted := "a-"+name, false // it sorts before ml
		c.Vault(vault)
		cl, err := client.New(client.Config{
			Addrs: c.Addrs(), CA: c.CA, Token: client.Token(c.Engineer.Token),
			Sending: func(method string) {
				if method == hizov1.VaultService_ListVaults_FullMethodName || deleted {
					return
				}
				deleted = true
				if _, err := c.Engineer.Vaults().DeleteVault(t.Context(),
					&hizov1.DeleteVaultRequest{Name: vault}); err != nil {
					t.Error(err)
				}
			},
		})
		if err != nil {
			t.Fatal(err)
		}
		out, err := os.Create(filepath.Join(t.TempDir(), "out"))
		if err != nil {
			t.Fatal(err)
		}
		s := &cli.Session{Ctx: t.Context(), Flags: &cli.Globals{Format: "table"}, Stdout: out, Stderr: out, Client: cl}
		err = test.run(s, cl)
		s.Close()
		out.Close()
		if text, _ := os.ReadFile(out.Name()); err != nil || !deleted || !strings.Contains(string(text), test.want) {
			t.Errorf("secret %s: %v, deleted: %t, output: %s", name, err, deleted, text)
		}
	}
}
