package report

import (
	"os"
	"testing"

	"github.com/hizo/hizo/crypto/testenv"
)

func TestMain(m *testing.M) {
	testenv.Isolate()
	os.Exit(m.Run())
}
