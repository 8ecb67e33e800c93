package runsocket

import (
	"errors"
	"os"

	"github.com/hizo/hizo/cmd/hizo/internal/cli"
	"github.com/hizo/hizo/cmd/hizo/internal/joblogin"
)

func ours(os.FileInfo) bool { return false }

// StartHelper fails, because a run has no socket on Windows.
func (*Socket) StartHelper() error { return errors.ErrUnsupported }

// HandOver fails, because a run has no socket on Windows.
func (*Socket) HandOver(Scope, joblogin.Shared, bool) error { return errors.ErrUnsupported }

// RunHelper fails, because a run has no socket on Windows.
func RunHelper(*cli.Session) error { return errors.ErrUnsupported }
