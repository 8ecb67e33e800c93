package leaks

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"github.com/hizo/hizo/cmd/hizo/internal/git"
)

// Repository is a git repository. The git program reads it.
type Repository struct {
	dir     string
	top     string // the directory that git's paths are relative to
	gitDir  string
	shallow bool
}

// OpenRepository returns the repository that dir belongs to.
func OpenRepository(ctx context.Context, dir string) (*Repository, error) {
	ctx, cancel := context.WithTimeout(ctx, git.Timeout)
	defer cancel()
	out, err := git.Command(ctx, dir, "rev-parse", "--is-shallow-repository", "--git-common-dir",
		"--show-cdup").Output()
	if _, ok := errors.AsType[*exec.ExitError](err); ok { // its message quotes paths, which cannot be redacted yet
		return nil, errors.New("git cannot open a repository in this directory: `git status` says why")
	} else if err != nil {
		return nil, fmt.Errorf("--staged and --history need git: %w", err)
	}
	shallow, rest, _ := strings.Cut(strings.TrimSpace(string(out)), "\n")
	gitDir, top, _ := strings.Cut(rest, "\n")
	if !filepath.IsAbs(top) {
		top = filepath.Join(dir, top)
	}
	if !filepath.IsAbs(gitDir) {
		gitDir = filepath.Join(dir, gitDir)
	}
	return &Repository{dir: dir, top: top, gitDir: gitDir, shallow: shallow == "true"}, nil
}

// ignores reports whether .hizoignore excludes a file of the repository.
func (x *Search) ignores(repo *Repository, at Place) bool {
	return x.ignore.hasPath(filepath.Join(repo.top, at.Path))
}

// git runs git, and passes its output to read, which must consume all of it or fail.
func (x *Search) git(repo *Repository, stdin string, read func(*bufio.Reader) error, args ...string) error {
	cmd := git.Command(x.session.Ctx, repo.dir, args[0], args[1:]...)
	var stderr bytes.Buffer
	cmd.Stdin, cmd.Stderr = strings.NewReader(stdin), &stderr
	out, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		return err
	}
	if err = read(bufio.NewReader(out)); err != nil {
		_ = cmd.Process.Kill() // it may have exited
	}
	exit := cmd.Wait()
	// git reports some damage, such as an unreadable pack, and still exits with 0.
	for line := range strings.Lines(stderr.String()) {
		if strings.HasPrefix(line, "error:") || strings.HasPrefix(line, "fatal:") {
			return fmt.Errorf("git %s: %s", args[0], strings.TrimSpace(line))
		}
	}
	if err = cmp.Or(err, exit); err != nil {
		return fmt.Errorf("git %s: %w", args[0], err)
	}
	return nil
}

// Staged searches the files that the next commit adds or changes, as the index has them.
func (x *Search) Staged(repo *Repository) {
	places, err := x.changes(repo, "diff", "--cached")
	var ids strings.Builder
	for id := range places {
		fmt.Fprintln(&ids, id)
	}
	if err = cmp.Or(err, x.objects(repo, places, ids.String())); err != nil {
		x.fail(Place{Path: repo.dir}, err)
	}
}

// History searches every object of the repository once: files, their names, commit messages and
// tags, reachable or not. A file is reported at the first commit that has this content.
func (x *Search) History(repo *Repository) {
	at := Place{Path: repo.dir}
	if repo.shallow {
		x.fail(at, errors.New("shallow clone: run `git fetch --unshallow`"))
	}
	if packs, _ := filepath.Glob(filepath.Join(repo.gitDir, "objects", "pack", "*.promisor")); len(packs) > 0 {
		x.fail(at, errors.New("partial clone: clone it without --filter"))
	}
	places, err := x.changes(repo, "log", "--all", "--reflog", "--reverse", "--date-order", "--root",
		"--diff-merges=first-parent", "--format=%H")
	if err = cmp.Or(err, x.objects(repo, places, "", "--batch-all-objects", "--unordered")); err != nil {
		x.fail(at, err)
	}
}

// changes returns the first place of each blob in the raw diffs that a git command prints. It prefers
// a path that is not ignored.
func (x *Search) changes(repo *Repository, args ...string) (map[string]Place, error) {
	places, submodules := map[string]Place{}, map[string]bool{}
	return places, x.git(repo, "", func(r *bufio.Reader) error {
		for commit := ""; ; {
			text, err := r.ReadString(0)
			if text = strings.Trim(text, "\n\x00"); err == io.EOF {
				return nil
			} else if err != nil {
				return err
			}
			change := strings.Fields(text) // :OLD_MODE MODE OLD_ID ID STATUS
			if len(change) != 5 {
				commit = text[:min(len(text), shortID)]
				continue
			}
			file, err := r.ReadString(0)
			if err != nil {
				return err
			}
			at, id := Place{Commit: commit, Path: strings.TrimSuffix(file, "\x00")}, change[3]
			if change[4] == "A" && !x.ignores(repo, at) {
				x.searchName(at, at.Path)
			}
			switch old, seen := places[id]; {
			case change[4] == "D":
			case change[4] == "U":
				x.fail(at, errors.New("unresolved merge conflict"))
			case change[1] == "160000":
				if !submodules[at.Path] {
					x.exclude(Place{Path: at.Path}, "submodule: scan it separately")
				}
				submodules[at.Path] = true
			case !seen || x.ignores(repo, old):
				places[id] = at
			}
		}
	}, append(args, "--raw", "-z", "--no-abbrev", "--no-renames", "--no-relative", "--ignore-submodules=none")...)
}

// shortID is the number of digits with which git objects are named.
const shortID = 12

var errMissing = errors.New("missing from the repository")

// objects searches the objects with the given IDs, or those that the flags of git cat-file select.
func (x *Search) objects(repo *Repository, places map[string]Place, ids string, flags ...string) error {
	var wanted strings.Builder
	unlisted := maps.Clone(places)
	placeOf := func(id, kind string) Place {
		if at, ok := places[id]; ok {
			return at
		}
		return Place{Commit: id[:min(len(id), shortID)], Path: "(" + kind + " object)"}
	}
	listErr := x.git(repo, ids, eachObject(func(_ *bufio.Reader, id, kind string, size int64) error {
		delete(unlisted, id)
		switch at := placeOf(id, kind); {
		case kind == "tree": // changes has searched the names
		case x.ignores(repo, at):
			x.exclude(at, "in "+ignoreFile)
		case kind == "missing":
			x.fail(at, errMissing)
		case size > maxStream:
			x.fail(at, errTooLarge)
		default:
			x.progress.total.Add(size)
			fmt.Fprintln(&wanted, id)
		}
		return nil
	}), append([]string{"cat-file", "--batch-check"}, flags...)...)
	for _, at := range unlisted { // --batch-all-objects lists only what exists
		if listErr == nil && !x.ignores(repo, at) {
			x.fail(at, errMissing)
		}
	}
	return cmp.Or(listErr, x.git(repo, wanted.String(), eachObject(func(r *bufio.Reader, id, kind string, size int64) error {
		if kind == "missing" {
			return errors.New("an object is missing: run `git fsck`")
		}
		b := make([]byte, size+1) // a newline follows the content
		if _, err := io.ReadFull(r, b); err != nil {
			return err
		}
		if at := placeOf(id, kind); size > maxStream/16 { // one large object at a time
			x.blob(repo, at, b[:size])
		} else {
			x.start(func() { x.blob(repo, at, b[:size]) })
		}
		return nil
	}), "cat-file", "--batch", "--buffer"))
}

// eachObject returns a reader of git cat-file's output, which calls f after each header.
func eachObject(f func(r *bufio.Reader, id, kind string, size int64) error) func(*bufio.Reader) error {
	return func(r *bufio.Reader) error {
		for {
			header, err := r.ReadString('\n')
			if err == io.EOF && header == "" {
				return nil
			} else if err != nil {
				return err
			}
			var id, kind string
			var size int64
			if _, err := fmt.Sscan(header, &id, &kind, &size); err != nil && kind != "missing" {
				return errors.New("unexpected output")
			}
			if err := f(r, id, kind, size); err != nil {
				return err
			}
		}
	}
}

const maxLFSPointer = 1024

var errLFS = errors.New("a Git LFS pointer without its content: run `git lfs pull`, or `git lfs fetch --all` for the history")

// lfsObject returns the SHA-256 that a Git LFS pointer names, or "" for any other file.
func lfsObject(file []byte) string {
	if len(file) > maxLFSPointer || !bytes.HasPrefix(file, []byte("version https://git-lfs.github.com/spec/v1")) {
		return ""
	}
	_, id, _ := strings.Cut(string(file), "\noid sha256:")
	if len(id) < 64 || strings.Trim(id[:64], "0123456789abcdef") != "" {
		return ""
	}
	return id[:64]
}

// blob searches a git object, or the file in Git LFS that it points to.
func (x *Search) blob(repo *Repository, at Place, b []byte) {
	if id := lfsObject(b); id != "" {
		stored := filepath.Join(repo.gitDir, "lfs", "objects", id[:2], id[2:4], id)
		if info, err := os.Lstat(stored); err == nil && info.Mode().IsRegular() {
			x.progress.total.Add(info.Size())
			x.file(at, stored, info)
			return
		}
	}
	x.content(at, b, nil)
}
