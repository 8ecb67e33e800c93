package integration

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"github.com/hizo/hizo/cmd/hizo/internal/cli"
	"github.com/hizo/hizo/cmd/internal/atomicfile"
)

// copyClientCmd exists because the client's image has no cp.
type copyClientCmd struct {
	Dir string `arg:"" type:"existingdir" help:"Directory for the copy, such as a volume of the pod. An existing copy is replaced."`
}

func (c *copyClientCmd) Run(s *cli.Session) error {
	self, err := os.Executable()
	if err != nil {
		return fmt.Errorf("find this program: %w", err)
	}
	path := filepath.Join(c.Dir, filepath.Base(self))
	if err := copyProgram(self, path); err != nil {
		return fmt.Errorf("copy the client to %s: %w", c.Dir, err)
	}
	return s.ShowFile(path, nil)
}

// copyProgram replaces the file `to` atomically, because an init container can run again. All users
// can run the copy, because the containers of a pod can have different users.
func copyProgram(from, to string) error {
	source, err := os.Open(from)
	if err != nil {
		return err
	}
	defer source.Close()
	return atomicfile.Replace(to, func(f *os.File) error {
		_, err := io.Copy(f, source)
		return errors.Join(err, f.Chmod(0o755))
	})
}
