package main

import (
	"cmp"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/alecthomas/kong"

	"github.com/hizo/hizo/crypto/testenv"
)

// parseExample parses an example from the help, after substituting its arguments according to the
// given map.
func parseExample(t *testing.T, example string, with map[string]string) *cli {
	t.Helper()
	var args []string
	for _, word := range regexp.MustCompile(`'[^']*'|\S+`).FindAllString(example, -1)[1:] {
		args = append(args, cmp.Or(with[word], strings.Trim(word, "'")))
	}
	var parsed cli
	if _, err := kong.Must(&parsed).Parse(args); err != nil {
		t.Fatalf("%s: %v", example, err)
	}
	return &parsed
}

func TestEveryCommandWithArgumentsHasAnExample(t *testing.T) {
	for _, n := range kong.Must(&cli{}).Model.Leaves(true) {
		if len(n.Positional) > 0 && !strings.Contains(n.Detail, "hizod "+n.Path()+" ") {
			t.Errorf("hizod %s has no example", n.Path())
		}
	}
}

// This test covers the example of `hizod tpm approve`. The example of `hizod restore` is covered by
// TestOldData.
func TestTPMApproveExample(t *testing.T) {
	testenv.Programs(t, "openssl")
	key := filepath.Join(t.TempDir(), "approver.key")
	generate := exec.Command("openssl", "genpkey", "-algorithm", "EC", "-pkeyopt", "ec_paramgen_curve:P-256", "-out",
		key)
	if out, err := generate.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	with := map[string]string{"approver.key": key, "$STATE": "7=" + strings.Repeat("ab", 32)}
	if err := parseExample(t, tpmApproveExample, with).TPM.Approve.Run(quiet); err != nil {
		t.Fatal(err)
	}
}
