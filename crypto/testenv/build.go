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
// always off, because on a two-core machine it slows nodes down enough to trigger their timeouts. A
// failed build returns an error with the go command's output.
func Build(dir, program string) (string, error) {
	path := filepath.Join(dir, program)
	// Use `go run` because, unlike `go build`, it caches the linked program. With "-exec cp", it
	// copies the program to path instead of running it.
	cmd := exec.Command("go", "run", "-exec", "cp", "github.com/hizo/hizo/cmd/"+program, path)
	if program == "hizo" {
		cmd.Env = append(os.Environ(), "CGO_ENABLED=0") // build the client without cgo, as `make build` does
	}
	if out, err := cmd.CombinedOutput(); err != nil {
		return "", fmt.Errorf("build %s: %w\n%s", program, err, out)
	}
	return path, nil
}

// WriteProgram writes an executable file that the test can run immediately. Plain os.WriteFile is
// not enough: if a parallel test forks a process during the write, that process briefly inherits
// the open file. Running the file then fails with ETXTBSY (https://go.dev/issue/22315).
func WriteProgram(t testing.TB, path string, content []byte) {
	t.Helper()
	syscall.ForkLock.RLock()
	defer syscall.ForkLock.RUnlock()
	if err := os.WriteFile(path, content, 0o755); err != nil {
		t.Fatal(err)
	}
}
