package leaks

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"syscall"

	"github.com/hizo/hizo/cmd/hizo/internal/cli"
	"github.com/hizo/hizo/cmd/hizo/internal/mask"
	"github.com/hizo/hizo/cmd/hizo/internal/scan"
)

const (
	// maxStream limits the bytes of a pipe or a git object. They are held in memory, because archives
	// need random access and a temporary file would put the values on the disk.
	maxStream = 256 << 20
	// maxWorkers limits how many files are searched at once, and with that the memory.
	maxWorkers = 4
)

var errTooLarge = fmt.Errorf("larger than %d MiB: scan it as a file", maxStream>>20)

// Search is one scan. Call Paths, Staged or History, and then Finish.
type Search struct {
	session  *cli.Session
	scanner  *scan.Scanner
	sources  []Source // by scan.Match.Value
	ignore   Ignore
	progress *progress
	slots    chan struct{}
	workers  sync.WaitGroup

	mu     sync.Mutex
	report Report
}

// NewSearch prepares a scan for the known values.
func NewSearch(s *cli.Session, known *Known, ignore Ignore) *Search {
	x := &Search{
		session: s, ignore: ignore, progress: newProgress(s.Stderr),
		slots: make(chan struct{}, min(runtime.GOMAXPROCS(0), maxWorkers)),
		report: Report{
			Findings: []Finding{}, Incomplete: append([]Gap{}, known.missing...), Excluded: []Gap{},
			Skipped: append([]Skipped{}, known.skipped...),
		},
	}
	var all []scan.Value
	for _, key := range known.sortedKeys() {
		source := known.sources[key]
		name := cmp.Or(source.Field, source.Variable)
		if mask.Credentials(source.Variable, key.value) != nil { // as in DB_PASSWORD=hizo://ml/passwords#db
			name = source.Variable
		}
		switch {
		case ignore.hasField(source):
			x.report.Skipped = append(x.report.Skipped, Skipped{source, "in " + ignoreFile})
		case isSetting(name, key.value):
			x.report.Skipped = append(x.report.Skipped, Skipped{source, "a word, an address or a model's name"})
		default:
			x.sources, all = append(x.sources, source), append(all, scan.Value{Name: name, Bytes: []byte(key.value)})
		}
	}
	var skipped map[int]string
	x.scanner, skipped = scan.New(all)
	for i, reason := range skipped {
		x.report.Skipped = append(x.report.Skipped, Skipped{x.sources[i], reason})
	}
	x.report.Values = len(all) - len(skipped)
	return x
}

// Finish waits for the search and returns its report. It fails only if the scan was interrupted.
func (x *Search) Finish() (*Report, error) {
	x.workers.Wait()
	x.progress.clear()
	r := &x.report
	for i := range r.Findings {
		x.redact(&r.Findings[i].Place)
	}
	for _, gaps := range [][]Gap{r.Incomplete, r.Excluded} {
		for i := range gaps {
			x.redact(&gaps[i].Place)
			gaps[i].Reason = x.scanner.Redact(gaps[i].Reason)
		}
		slices.SortStableFunc(gaps, func(a, b Gap) int { return cmp.Compare(a.String(), b.String()) })
	}
	slices.SortStableFunc(r.Findings, func(a, b Finding) int {
		return cmp.Or(cmp.Compare(a.Path, b.Path), cmp.Compare(a.Commit, b.Commit))
	})
	slices.SortFunc(r.Skipped, func(a, b Skipped) int { return compareSources(a.Source, b.Source) })
	r.Complete = len(r.Incomplete) == 0
	r.Advise(nil)
	return r, x.session.Ctx.Err()
}

func (x *Search) redact(p *Place) {
	p.Path, p.Inside = x.scanner.Redact(p.Path), slices.Clone(p.Inside)
	for i, member := range p.Inside {
		p.Inside[i] = x.scanner.Redact(member)
	}
}

// fail records that an input was not read completely.
func (x *Search) fail(at Place, err error) {
	if e, ok := errors.AsType[*fs.PathError](err); ok {
		err = e.Err
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	x.report.Incomplete = append(x.report.Incomplete, Gap{at, err.Error()})
}

// exclude records an input that is left out on purpose.
func (x *Search) exclude(at Place, reason string) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.report.Excluded = append(x.report.Excluded, Gap{at, reason})
}

// start runs f as soon as a worker is free.
func (x *Search) start(f func()) {
	x.slots <- struct{}{}
	x.workers.Go(func() {
		defer func() { <-x.slots }()
		f()
	})
}

// search searches one input.
func (x *Search) search(at Place, r io.ReaderAt, size int64) {
	result, err := x.scanner.Scan(x.session.Ctx, at.Path, r, size, x.progress.advance)
	if err != nil {
		x.fail(at, err)
	}
	x.record(at, result)
	x.mu.Lock()
	defer x.mu.Unlock()
	x.report.Files++
	x.report.Bytes += size
}

func (x *Search) record(at Place, result scan.Result) {
	x.mu.Lock()
	defer x.mu.Unlock()
	for _, m := range result.Matches {
		at.Inside = m.Inside
		x.report.Findings = append(x.report.Findings, Finding{
			Place: at, Line: m.Line, Offset: m.Offset, Encoding: m.Encoding, Partial: m.Partial, Source: x.sources[m.Value],
		})
	}
	for _, u := range result.Unread {
		at.Inside = u.Inside
		x.report.Incomplete = append(x.report.Incomplete, Gap{at, u.Format + ": " + u.Reason})
	}
}

// searchName searches a file's name, which is published along with its content.
func (x *Search) searchName(at Place, name string) {
	if x.scanner.Redact(name) == name {
		return
	}
	result, _ := x.scanner.Scan(x.session.Ctx, "", strings.NewReader(name), int64(len(name)), nil) // see Finish
	for i, m := range result.Matches {
		result.Matches[i] = scan.Match{Value: m.Value, Encoding: "file name", Partial: m.Partial}
	}
	x.record(at, scan.Result{Matches: result.Matches})
}

// Paths searches files and directories, and standard input for "-". A path that is named is opened
// whatever it is. Below a directory, only regular files are opened.
func (x *Search) Paths(paths []string) {
	type file struct {
		path string
		info fs.FileInfo
	}
	var files []file
	for _, path := range paths {
		switch info, err := os.Stat(path); {
		case path == "-":
			x.stdin()
		case x.ignore.hasPath(path):
			x.exclude(Place{Path: path}, "in "+ignoreFile)
		case err != nil:
			x.fail(Place{Path: path}, err)
		case info.IsDir():
			x.walk(path, func(path string, info fs.FileInfo) { files = append(files, file{path, info}) })
		default:
			x.searchName(Place{Path: path}, filepath.Base(path))
			files = append(files, file{path, info})
		}
	}
	for _, f := range files {
		x.progress.total.Add(f.info.Size())
	}
	for _, f := range files {
		if x.session.Ctx.Err() == nil {
			x.start(func() { x.file(Place{Path: f.path}, f.path, f.info) })
		}
	}
}

// walk calls found for each regular file below a directory.
func (x *Search) walk(root string, found func(string, fs.FileInfo)) {
	start := root + string(filepath.Separator) // follows root itself if it is a symbolic link
	_ = filepath.WalkDir(start, func(path string, d fs.DirEntry, err error) error {
		at := Place{Path: filepath.Clean(path)}
		var info fs.FileInfo
		if err == nil {
			info, err = d.Info()
		}
		if err != nil {
			x.fail(at, err)
			return nil
		}
		reason := ""
		switch {
		case x.ignore.hasPath(path):
			reason = "in " + ignoreFile
		case d.IsDir() && d.Name() == "objects" && filepath.Base(filepath.Dir(at.Path)) == ".git":
			reason = "git history: use `hizo scan --history`"
		default:
			x.searchName(at, d.Name())
			if info.Mode().IsRegular() {
				found(at.Path, info)
			} else if info.Mode()&fs.ModeSymlink != 0 {
				reason = "symbolic link"
			} else if !info.IsDir() {
				reason = "not a regular file"
			}
		}
		if reason != "" {
			if x.exclude(at, reason); d.IsDir() {
				return fs.SkipDir
			}
		}
		return x.session.Ctx.Err() // Finish reports it
	})
}

// file searches the file at path, unless it has been replaced since it was found.
func (x *Search) file(at Place, path string, found fs.FileInfo) {
	if !found.Mode().IsRegular() { // opening a pipe blocks until it has a writer
		x.stream(at, func() ([]byte, error) {
			f, err := os.Open(path)
			if err != nil {
				return nil, err
			}
			defer f.Close()
			return readStream(f)
		})
		return
	}
	f, err := os.OpenFile(path, os.O_RDONLY|syscall.O_NONBLOCK, 0)
	if err != nil {
		x.fail(at, err)
		return
	}
	defer f.Close()
	switch info, err := f.Stat(); {
	case err != nil:
		x.fail(at, err)
	case !os.SameFile(found, info) || !info.Mode().IsRegular():
		x.fail(at, errors.New("replaced during the scan"))
	case info.Size() <= maxLFSPointer: // includes the files of /proc, whose size is 0
		x.stream(at, func() ([]byte, error) { return readStream(f) })
	default:
		x.search(at, f, info.Size())
	}
}

func (x *Search) stdin() {
	at, s := Place{Path: "standard input"}, x.session
	info, err := s.Stdin.Stat()
	switch {
	case err != nil:
		x.fail(at, err)
	case s.Interactive():
		x.progress.out = nil // it would overwrite the prompt
		b, err := s.Ask("Text to look up")
		x.content(at, b, err)
	case info.Mode().IsRegular() && info.Size() > maxStream:
		x.progress.total.Add(info.Size())
		x.search(at, s.Stdin, info.Size())
	default:
		x.stream(at, func() ([]byte, error) { return readStream(s.Stdin) })
	}
}

// stream searches what read returns. A signal ends the wait for it.
func (x *Search) stream(at Place, read func() ([]byte, error)) {
	var readErr error
	b, interrupted := x.session.Interruptible(func() (b []byte, _ error) {
		b, readErr = read()
		return b, nil
	})
	if interrupted == nil { // Finish reports it
		x.content(at, b, readErr)
	}
}

// content searches b, even if an error cut it short, and clears it.
func (x *Search) content(at Place, b []byte, err error) {
	defer clear(b)
	if err == nil && lfsObject(b) != "" {
		err = errLFS
	}
	if err != nil {
		x.fail(at, err)
	}
	if err == nil || len(b) > 0 {
		x.search(at, bytes.NewReader(b), int64(len(b)))
	}
}

func readStream(r io.Reader) ([]byte, error) {
	b, err := io.ReadAll(io.LimitReader(r, maxStream+1))
	if len(b) > maxStream {
		err = errTooLarge
	}
	return b, err
}
