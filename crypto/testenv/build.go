package testenv

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
)

// Build builds the program "hizo" or "hizod" into dir, and returns its path. The race detector is
// always off, because it makes nodes miss their own timeouts on two cores. A failed build returns
// an error with the go command's output.
func Build(dir, program string) (string, error) {
	path := filepath.Join(dir, program)
	// Unlike `go build`, `go run` caches the linked program. -exec copies it instead of running it.
	cmd := exec.Command("go", "run", "-exec", "cp", "github.com/hizo/hizo/cmd/"+program, path)
	if program == "hizo" {
		cmd.Env = append(os.Environ(), "CGO_ENABLED=0") // same setting as `make build`
	}
	if out, err := cmd.CombinedOutput(); err != nil {
		return "", fmt.Errorf("build %s: %w\n%s", program, err, out)
	}
	return path, nil
}

// WriteProgram writes an executable file that the test can run at once. With os.WriteFile, a
// process that a parallel test starts can inherit the open file for a moment, and running the file
// then fails with ETXTBSY (https://go.dev/issue/22315).
func WriteProgram(t testing.TB, path string, content []byte) {
	t.Helper()
	syscall.ForkLock.RLock()
	defer syscall.ForkLock.RUnlock()
	if err := os.WriteFile(path, content, 0o755); err != nil {
		t.Fatal(err)
	}
}
