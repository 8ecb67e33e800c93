package testbed

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/encoding/protojson"

	"github.com/hizo/hizo/api/hizov1"
)

// CLI runs the hizo program against a cluster, with a token file of its own.
type CLI struct {
	// Prefix is prepended to each command line, for example to enter a network namespace.
	Prefix []string
	// Dir is the working directory of the commands.
	Dir  string
	hizo string
	env  []string
}

// NewCLI returns a CLI that runs the program Config.Hizo with the given token. If token is empty,
// the CLI is not logged in.
func (c *Cluster) NewCLI(token string) (*CLI, error) {
	hizo, err := filepath.Abs(c.Hizo)
	if err != nil {
		return nil, err
	}
	dir, err := os.MkdirTemp(c.Dir, "cli-")
	if err != nil {
		return nil, err
	}
	ca, tokenFile := filepath.Join(dir, "ca.pem"), filepath.Join(dir, "token")
	if err = os.WriteFile(ca, c.CA, 0o600); err == nil && token != "" {
		err = os.WriteFile(tokenFile, []byte(token+"\n"), 0o600)
	}
	return &CLI{Dir: dir, hizo: hizo, env: []string{
		"PATH=" + filepath.Dir(hizo) + ":" + os.Getenv("PATH"), "HOME=" + dir,
		"HIZO_ADDRS=" + strings.Join(c.Addrs(), ","), "HIZO_CACERT=" + ca, "HIZO_TOKEN_FILE=" + tokenFile,
	}}, err
}

// Command returns a command that has the CLI's prefix, directory and environment. The directory of
// hizo is in its PATH.
func (c *CLI) Command(ctx context.Context, args ...string) *exec.Cmd {
	args = slices.Concat(c.Prefix, args)
	cmd := exec.CommandContext(ctx, args[0], args[1:]...)
	cmd.Dir, cmd.Env = c.Dir, slices.Clone(c.env)
	return cmd
}

// Run runs one hizo command and returns its standard output. If the command fails, the error
// includes the command's standard error.
func (c *CLI) Run(ctx context.Context, stdin string, args ...string) ([]byte, error) {
	cmd := c.Command(ctx, append([]string{c.hizo}, args...)...)
	var stderr bytes.Buffer
	cmd.Stdin, cmd.Stderr = strings.NewReader(stdin), &stderr
	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("hizo %s: %w: %s", strings.Join(args, " "), err, bytes.TrimSpace(stderr.Bytes()))
	}
	return out, err
}

// Status returns the output of `hizo status`, even if the command exits with an error because the
// cluster is down. The timeout applies to the command's requests.
func (c *CLI) Status(ctx context.Context, timeout time.Duration) (*hizov1.GetOverviewResponse, error) {
	out, failed := c.Run(ctx, "", "status", "--json", "--timeout", fmt.Sprint(int(timeout.Seconds()), "s"))
	status := &hizov1.GetOverviewResponse{}
	if err := protojson.Unmarshal(out, status); err != nil {
		return nil, errors.Join(failed, err)
	}
	return status, nil
}
