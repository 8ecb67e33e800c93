package sink

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"github.com/hizo/hizo/cluster/internal/stall"
	"github.com/hizo/hizo/fsm"
)

// NewFile returns a sender that writes to a file in a directory that the node's configuration
// allows. The options are "directory", "max-mib" (default 100) and "keep" (number of rotated files;
// default 10). An archive sink stores archive objects instead, and has only the "directory" option.
func NewFile(s Settings) (Sender, error) {
	known := []string{"directory", "max-mib", "keep"}
	if s.Sink.Archive {
		known = known[:1]
	}
	options, err := onlyOptions(s, known...)
	if err != nil {
		return nil, err
	}
	dir, err := allowedDirectory(s.Directories, options["directory"])
	switch {
	case err != nil:
		return nil, err
	case s.Credential.Len() > 0:
		return nil, errors.New("a file needs no credential")
	case s.Sink.Archive:
		return newArchiver(s, directoryStore{dir, time.Duration(s.Sink.LockFor) * time.Millisecond, s.Term})
	case s.Sink.LockFor != 0:
		return nil, errors.New("a rotated file can't be locked: add --archive, or leave out --lock-for")
	}
	mib, err1 := strconv.ParseUint(cmp.Or(options["max-mib"], "100"), 10, 16)
	keep, err2 := strconv.ParseUint(cmp.Or(options["keep"], "10"), 10, 8)
	if err1 != nil || err2 != nil || mib == 0 || keep == 0 {
		return nil, errors.New("max-mib is a number from 1 to 65535, and keep from 1 to 255")
	}
	return &rotatedFile{
		dir: dir, name: "hizo-audit-" + s.Sink.Name + ".jsonl", limit: int64(mib) << 20, keep: int(keep),
		destination: destination(s.Sink),
	}, nil
}

// destination returns the key under which package stall tracks the sink's hung I/O calls. The key
// includes the sink's directory. So after a sink is moved to another directory, it does not wait
// for calls that hang in the old directory.
func destination(s fsm.Sink) string {
	if dir := s.Options.Map()["directory"]; dir != "" {
		return fmt.Sprintf("sink %s in %s", s.Name, filepath.Clean(dir))
	}
	return "sink " + s.Name
}

// rotatedFile appends JSON lines to a file, and renames the file when it is full, as logrotate
// does. It reopens the file for each batch, so other programs can safely move or delete the file.
type rotatedFile struct {
	dir   directory
	name  string
	limit int64 // maximum size in bytes
	keep  int

	destination string // see the function of that name
}

// Send writes the batch's lines to the file. It returns nil once they are on disk.
func (r *rotatedFile) Send(ctx context.Context, b Batch) error {
	_, err := stall.Run(ctx, r.destination, func(context.Context) (any, error) { return nil, r.write(b) })
	return err
}

func (r *rotatedFile) write(b Batch) error {
	root, err := r.dir.root()
	if err != nil {
		return err
	}
	defer root.Close()
	var text []byte
	for _, line := range b.Lines() {
		text = append(append(text, line.Text...), '\n')
	}
	name := r.name
	// Write test records to a separate file. In the main file, they could trigger a file rotation
	// that deletes real records.
	if b.Test {
		name = "hizo-audit.test.jsonl"
	}
	if info, err := root.Lstat(name); err == nil {
		if !info.Mode().IsRegular() {
			return fmt.Errorf("%s in %s is not a regular file", name, root.Name())
		}
		if info.Size() > 0 && info.Size()+int64(len(text)) > r.limit {
			if err := rotate(root, name, r.keep); err != nil {
				return err
			}
		}
	}
	return appendLines(root, name, text)
}

func appendLines(root *os.Root, name string, text []byte) error {
	f, size, err := openRegular(root, name, os.O_CREATE|os.O_RDWR|os.O_APPEND)
	if err != nil {
		return err
	}
	last := []byte{'\n'}
	if size == 0 {
		err = errors.Join(f.Chmod(0o640), syncDirectory(root, ".")) // group-readable for the log shipper
	} else {
		_, err = f.ReadAt(last, size-1)
	}
	// If a crash or a full disk left a partial last line, end it with a newline. Do not truncate
	// it, because log shippers reread a file that shrinks.
	if last[0] != '\n' {
		text = append([]byte{'\n'}, text...)
	}
	if err == nil {
		_, err = f.Write(text)
	}
	return errors.Join(err, f.Sync(), f.Close())
}

// rotate renames NAME to NAME.1, NAME.1 to NAME.2, and so on. It renames only the files before the
// first unused number. An interrupted rotation leaves such an unused number, so repeating the
// rotation loses no file.
func rotate(root *os.Root, name string, keep int) error {
	names := []string{name}
	for i := 1; i <= keep; i++ {
		names = append(names, fmt.Sprint(name, ".", i))
		if _, err := root.Lstat(names[i]); errors.Is(err, fs.ErrNotExist) {
			break
		}
	}
	for i := len(names) - 1; i > 0; i-- {
		if err := root.Rename(names[i-1], names[i]); err != nil {
			return err
		}
	}
	return nil
}

func (*rotatedFile) Close() error { return nil }
