package agent

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/cmd/hizo/internal/child"
	"github.com/hizo/hizo/cmd/hizo/internal/values"
)

// usedValues returns the values that are passed to the command.
func (c *CommandConfig) usedValues(set *values.Set) *values.Set {
	return set.Only(func(variable string) bool {
		// Skip values that were fetched only for a file template. Their names are secret
		// references, not valid variable names.
		_, err := name.Variable(variable)
		return err == nil && (len(c.Variables) == 0 || selects(c.Variables, variable))
	})
}

// job implements supervise.Job for the agent's command.
type job struct {
	path  string
	argv  []string
	needs []string

	environ   []string // base environment, without the secret values
	listeners []string // addresses of the agent's listeners
}

// Update implements supervise.Job. It is a no-op, because the agent writes the files itself.
func (j *job) Update(*values.Set) error { return nil }

// Check implements supervise.Job.
func (j *job) Check(set *values.Set) error {
	_, err := j.Command(set)
	return err
}

// Live implements supervise.Job. It returns false, because the command gets its values in
// environment variables, which cannot change while it runs.
func (j *job) Live(string) bool { return false }

// Command implements supervise.Job.
func (j *job) Command(set *values.Set) (child.Command, error) {
	cmd := child.Command{Path: j.path, Argv: j.argv}
	cmd.Env = slices.DeleteFunc(slices.Clone(j.environ), func(entry string) bool {
		key, _, _ := strings.Cut(entry, "=")
		_, injected := set.Get(key)
		return injected
	})
	for _, variable := range j.needs {
		if _, ok := set.Get(variable); !ok && variable != everyVariable {
			return cmd, fmt.Errorf("no value for %s", variable)
		}
	}
	for _, v := range set.Values {
		if bytes.IndexByte(v.Bytes.Reveal(), 0) >= 0 {
			return cmd, fmt.Errorf(
				"the value of %s has a NUL byte, which no variable can hold: write it into a file instead", v.Name)
		}
		if err := values.Resolved(v.Name, v.Bytes.Reveal()); err != nil {
			return cmd, err
		}
		cmd.Env = append(cmd.Env, v.Name+"="+string(v.Bytes.Reveal()))
	}
	cmd.Env = values.BypassProxy(cmd.Env, set, j.listeners...)
	return cmd, nil
}

// listeners returns the listen settings of the credential proxy, the Vault API and the AWS API.
func (c *Config) listeners() (all []string) {
	for _, l := range c.Connect {
		all = append(all, l.Listen)
	}
	return append(all, cmp.Or(c.VaultAPI, &VaultConfig{}).Listen, cmp.Or(c.AWS, &AWSConfig{}).Listen)
}
