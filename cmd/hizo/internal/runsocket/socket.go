package runsocket

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"time"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/cmd/hizo/internal/agent/sockapi"
	"github.com/hizo/hizo/cmd/hizo/internal/sockpeer"
	"github.com/hizo/hizo/cmd/hizo/internal/values"
)

// Variable is the environment variable that holds the socket's path.
const Variable = "HIZO_AGENT"

// A socket's path ends in dirPrefix, a random number, a slash and fileName. The Python package
// recognizes it by fileName too.
const (
	dirPrefix = "hizo-socket-"
	fileName  = "hizo-run.sock"
)

// Socket is a listening socket in a directory that only this user can enter.
type Socket struct {
	*net.UnixListener
	Path   string
	helper *os.File // connection to the helper process, or nil
}

// parents returns the directories that can hold a socket's directory, best first.
func parents() []string {
	return []string{"/dev/shm", "/tmp", cmp.Or(os.Getenv("XDG_RUNTIME_DIR"), os.TempDir()), os.TempDir()}
}

// Listen creates a socket.
func Listen() (_ *Socket, err error) {
	for _, parent := range parents() {
		var dir string
		if dir, err = os.MkdirTemp(parent, dirPrefix); err != nil {
			continue
		}
		s := &Socket{Path: filepath.Join(dir, fileName)}
		if s.UnixListener, err = net.ListenUnix("unix", &net.UnixAddr{Name: s.Path}); err != nil {
			remove(s.Path)
			continue
		}
		if err = os.Chmod(s.Path, 0o600); err == nil {
			return s, nil
		}
		s.Remove()
	}
	return nil, err
}

// clusterFile is the file beside the socket that holds a Cluster. The Python package reads it too.
const clusterFile = "cluster.json"

// Cluster describes the cluster of a run, so that a child process can tell whether it names another.
type Cluster struct {
	Addrs []string `json:"addrs"`
	CA    string   `json:"ca"` // PEM
	// Project is the cluster in the run's project file, which the run has used or overridden.
	Project string `json:"project"`
	// Context is the context that the run names, or whose login it uses.
	Context string `json:"context"`
}

// Describe records the run's cluster.
func (s *Socket) Describe(c Cluster) error {
	text, _ := json.Marshal(c) // a Cluster has only types that can be encoded
	return os.WriteFile(filepath.Join(filepath.Dir(s.Path), clusterFile), text, 0o600)
}

// EnclosingCluster returns the cluster of the run in which this process runs. It returns false if
// there is no such run, or if it has ended.
func EnclosingCluster() (c Cluster, ok bool) {
	if Enclosing() == "" {
		return c, false
	}
	text, err := os.ReadFile(filepath.Join(filepath.Dir(Enclosing()), clusterFile))
	ok = err == nil && json.Unmarshal(text, &c) == nil
	return c, ok
}

// StopHelper makes the helper process exit, if there is one and HandOver was not called.
func (s *Socket) StopHelper() { _ = s.helper.Close() }

// Remove closes and removes the socket.
func (s *Socket) Remove() {
	_ = s.Close()
	s.StopHelper()
	remove(s.Path)
}

// remove removes a socket and its directory. What it cannot remove holds no secret.
func remove(path string) {
	_ = os.Remove(path)
	_ = os.Remove(filepath.Join(filepath.Dir(path), clusterFile))
	_ = os.Remove(filepath.Dir(path))
}

// Sweep removes the sockets of killed runs that started at least minAge ago: those of this user,
// or of all users if this is root. It connects to each such socket to see whether it is in use, and
// does nothing on systems other than Linux, where a full backlog looks like a closed socket.
func Sweep(minAge time.Duration) {
	if runtime.GOOS != "linux" {
		return
	}
	for _, parent := range parents() {
		dirs, _ := filepath.Glob(filepath.Join(parent, dirPrefix+"*"))
		for _, dir := range dirs {
			// A run writes clusterFile only after it has started to listen.
			st, err := os.Lstat(filepath.Join(dir, clusterFile))
			if err != nil || time.Since(st.ModTime()) < minAge || !ours(st) && os.Geteuid() != 0 {
				continue
			}
			if conn, err := net.Dial("unix", filepath.Join(dir, fileName)); err == nil {
				conn.Close()
			} else if errors.Is(err, syscall.ECONNREFUSED) {
				_ = os.RemoveAll(dir) // unlike remove, this follows no symbolic link of another user
			}
		}
	}
}

// Enclosing returns the socket of the run in which this process runs, or "".
func Enclosing() string {
	if path := os.Getenv(Variable); strings.HasSuffix(path, "/"+fileName) {
		return path
	}
	return ""
}

// OverridesVariable holds the variables that nested runs have set, which take precedence over those
// of the run that serves the socket. It is a URL query of NAME=REFERENCE. An empty reference means
// that the variable holds a literal value or a path, which the socket's value must not replace.
const OverridesVariable = "HIZO_RUN_OVERRIDES"

// Overrides returns the content of OverridesVariable.
func Overrides() url.Values {
	overrides, _ := url.ParseQuery(os.Getenv(OverridesVariable)) // only `hizo run` writes it
	return overrides
}

// servedByUs reports whether this user serves the socket at path, to which conn is connected. After
// a run has ended, another user could create a socket at the same path. If the kernel does not name
// the peer, the owner of the socket's directory counts.
func servedByUs(conn net.Conn, path string) bool {
	if uid, err := sockpeer.UID(conn); err == nil {
		return int(uid) == os.Geteuid()
	}
	dir, err := os.Lstat(filepath.Dir(path))
	return err == nil && ours(dir)
}

// roundTrip sends a request to the run at path. The connection is closed when the request's context
// is done.
func roundTrip(path string, r *http.Request) (resp *http.Response, _ error) {
	conn, err := new(net.Dialer).DialContext(r.Context(), "unix", path)
	if err != nil {
		return nil, fmt.Errorf("the enclosing `hizo run` has ended (%w): pass --no-socket, or unset %s", err, Variable)
	}
	context.AfterFunc(r.Context(), func() { conn.Close() })
	if !servedByUs(conn, path) {
		return nil, fmt.Errorf("%s belongs to another user: pass --no-socket, or unset %s", path, Variable)
	}
	if err = r.Write(conn); err == nil {
		resp, err = http.ReadResponse(bufio.NewReader(conn), r)
	}
	if err != nil {
		return nil, fmt.Errorf("the enclosing `hizo run` did not respond: %w", err)
	}
	return resp, nil
}

// Resolve asks the run at path for values.
func Resolve(ctx context.Context, path string, req sockapi.Request) (*values.Set, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	body, _ := json.Marshal(req) // a Request has only types that can be encoded
	post, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://run/v1/resolve", bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	resp, err := roundTrip(path, post)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	var got sockapi.Response
	if err := json.NewDecoder(resp.Body).Decode(&got); err != nil {
		return nil, fmt.Errorf("the enclosing `hizo run` did not respond: %w", err)
	}
	if resp.StatusCode != http.StatusOK {
		return nil, &client.Error{Reason: got.Reason, Message: got.Error}
	}
	all, err := sockapi.Decode(got.Values)
	return &values.Set{Values: all}, err
}
