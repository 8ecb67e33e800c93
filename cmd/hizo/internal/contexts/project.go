package contexts

import (
	"crypto/sha256"
	"crypto/x509"
	"encoding/base64"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/crypto/lazyregexp"
)

// ProjectFile is the name of a project file.
const ProjectFile = ".hizo.yaml"

const maxProjectFile = 16 << 10 // bytes

// Project is the content of a project file, which is untrusted input. It can select a context that
// exists, and propose a new one to `hizo login`. It never changes a context.
type Project struct {
	Path     string
	Cluster  string // name of a context, or HOST:PORT,...; may be empty
	CA       []byte // PEM; may be empty
	Pipeline string // VAULT/NAME; may be empty
}

// The file is a subset of YAML, so that the Python package can read it without a YAML library.
var (
	blankLine   = lazyregexp.New(`^(---)?[ \t]*(#.*)?$`)
	settingLine = lazyregexp.New(
		`^(cluster|ca|pipeline):[ \t]+(?:"([^"]+)"|'([^']+)'|([^"'# \t][^#]*?))(?:[ \t]+#.*|[ \t]*)$`)
	address = lazyregexp.New(`^([A-Za-z0-9][A-Za-z0-9._-]*|\[[0-9A-Fa-f:.]+\]):[0-9]{1,5}$`)
)

// FindProject reads the nearest project file in the working directory or its parents, up to the
// root of the Git repository. It skips shared directories such as /tmp, where any user could place
// a file. It returns nil if there is no file.
func FindProject() (*Project, error) {
	dir, err := os.Getwd()
	if err == nil {
		dir, err = filepath.EvalSymlinks(dir)
	}
	for ; err == nil; dir = filepath.Dir(dir) {
		path := filepath.Join(dir, ProjectFile)
		if st, err := os.Lstat(path); err == nil && !isShared(dir) {
			if !st.Mode().IsRegular() {
				return nil, fmt.Errorf("%s is not a regular file", path)
			}
			return readProject(path)
		}
		if _, err := os.Lstat(filepath.Join(dir, ".git")); err == nil || dir == filepath.Dir(dir) {
			break
		}
	}
	return nil, nil
}

func isShared(dir string) bool {
	st, err := os.Stat(dir)
	return err != nil || st.Mode()&os.ModeSticky != 0
}

func readProject(path string) (*Project, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	text, err := io.ReadAll(io.LimitReader(f, maxProjectFile+1))
	if err != nil {
		return nil, err
	}
	if len(text) > maxProjectFile {
		return nil, fmt.Errorf("%s is larger than %d bytes", path, maxProjectFile)
	}
	p, seen := &Project{Path: path}, map[string]bool{}
	for i, line := range strings.Split(strings.TrimPrefix(string(text), "\ufeff"), "\n") {
		if line = strings.TrimSuffix(line, "\r"); blankLine().MatchString(line) {
			continue
		}
		m := settingLine().FindStringSubmatch(line)
		if m == nil || seen[m[1]] {
			return nil, fmt.Errorf("%s:%d: expected one line each for `cluster: HOST:PORT,...`, `ca: BASE64` and `pipeline: VAULT/NAME`", path, i+1)
		}
		seen[m[1]] = true
		if err := p.set(m[1], m[2]+m[3]+m[4]); err != nil {
			return nil, fmt.Errorf("%s:%d: %w", path, i+1, err)
		}
	}
	return p, nil
}

// set checks and stores one setting. Its errors do not quote the value.
func (p *Project) set(key, value string) error {
	switch key {
	case "cluster":
		p.Cluster = strings.ReplaceAll(value, ", ", ",")
		for _, addr := range p.Addrs() {
			if !address().MatchString(addr) {
				return errors.New("cluster is neither HOST:PORT,... nor the name of a context")
			}
		}
	case "ca":
		der, err := base64.StdEncoding.DecodeString(value)
		certs, errParse := x509.ParseCertificates(der)
		if err != nil || errParse != nil {
			return errors.New("ca is not a certificate in base64: `hizo context init` writes it")
		}
		for _, c := range certs {
			p.CA = append(p.CA, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: c.Raw})...)
		}
	default:
		if _, err := name.ParsePipeline(value); err != nil {
			return errors.New("pipeline is not VAULT/NAME")
		}
		p.Pipeline = value
	}
	return nil
}

// Addrs returns the addresses in p.Cluster. It returns nil if that is empty or names a context.
func (p *Project) Addrs() []string {
	if p.Cluster == "" || isValidName(p.Cluster) {
		return nil
	}
	return strings.Split(p.Cluster, ",")
}

// Text returns the content of the project file for p.
func (p *Project) Text() string {
	return fmt.Sprintf("# Commit this file. It holds no secret.\ncluster: %q\npipeline: %s\nca: %s\n",
		p.Cluster, p.Pipeline, base64.StdEncoding.EncodeToString(certificates(p.CA)))
}

// ForProject returns the context of the cluster that p names, or nil if there is none. It returns
// an error if any context with that name or address has another CA. Otherwise, p could name one
// cluster and select another.
func (s Store) ForProject(p *Project) (*Context, error) {
	var found *Context
	for _, c := range s.List() {
		switch {
		case c.Name != p.Cluster && !c.HasAddr(p.Addrs()):
		case p.CA != nil && !c.HasCA(p.CA):
			return nil, fmt.Errorf("%s names the cluster of the context %s, but another CA: ask who changed that file, or if the cluster was replaced, run `hizo context delete %[2]s`", p.Path, c.Name)
		case found == nil:
			found = c
		case !c.HasCA(found.CA):
			return nil, fmt.Errorf("%s names the cluster of the contexts %s and %s, which have different CAs: choose one with --context", p.Path, found.Name, c.Name)
		}
	}
	if found == nil {
		found = s.Find(func(c *Context) bool { return c.HasCA(p.CA) })
	}
	return found, nil
}

// FirstUse reports whether the project file is new to the user, or has changed. It records the use.
func (s Store) FirstUse(p *Project) bool {
	key := strings.Join([]string{p.Path, p.Cluster, p.Pipeline, Fingerprint(p.CA)}, "\n")
	dir, file := filepath.Join(string(s), "projects"), fmt.Sprintf("%x", sha256.Sum256([]byte(key)))
	if s == "" {
		return true
	}
	if _, err := os.Stat(filepath.Join(dir, file)); err == nil {
		return false
	}
	_ = write(dir, file, "") // on failure, the next use counts as the first again
	return true
}
