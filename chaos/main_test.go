package chaos

import (
	"fmt"
	"os"
	"testing"

	"github.com/hizo/hizo/crypto/testenv"
)

// bin is the directory with the programs under test.
var bin string

func TestMain(m *testing.M) {
	testenv.Isolate()
	if err := run(m); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func run(m *testing.M) (err error) {
	if bin, err = os.MkdirTemp("", "hizo-chaos-"); err != nil {
		return err
	}
	defer os.RemoveAll(bin)
	for _, program := range []string{"hizod", "hizo"} {
		if _, err := testenv.Build(bin, program); err != nil {
			return err
		}
	}
	m.Run() // the test binary exits with the result of m.Run
	return nil
}
