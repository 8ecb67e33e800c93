// Package slurm gives each job of a Slurm cluster a signed token (JWT, RFC 7519), with which it
// logs in as a workload.
//
// Slurm runs the Prolog script before each job and the Epilog script after it. Both scripts run as
// root on machines with untrusted users. They therefore use only directories writable by root
// alone, and never read a job's files. A job's files are removed by a process that runs as the
// job's user.
//
// Failure model: Slurm drains a node whose Prolog or Epilog fails. To avoid that, the scripts have
// a time limit, report errors to syslog, and always exit with 0. After an error in the Prolog, the
// job has no token. After an error in the Epilog, the job's leases stay valid until they expire.
package slurm

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/go-jose/go-jose/v4"
	"github.com/go-jose/go-jose/v4/jwt"

	"github.com/hizo/hizo/cmd/internal/atomicfile"
	"github.com/hizo/hizo/crypto/lazyregexp"
)

// Names of the files in the directory that Site.Write fills. The prolog, task-prolog and epilog
// scripts are in the same directory.
const (
	PublicKeys = "jwks.json"  // public keys, to be registered with `hizo auth issuer put`
	Settings   = "slurm.conf" // settings to include in Slurm's configuration
	keyFile    = "key.json"   // the private key as a JWK; only root can read it
	siteFile   = "site.json"
	caFile     = "ca.pem"
)

// Site is the configuration that all nodes of one Slurm cluster share.
type Site struct {
	Issuer        string   `json:"issuer"`
	Audience      string   `json:"audience"`
	MaxAgeSeconds int64    `json:"max_age_seconds"` // lifetime of a job's token
	Addrs         []string `json:"addrs"`           // addresses of the Hizo nodes
	CA            []byte   `json:"-"`               // the Hizo cluster's CA certificate, in PEM

	key jose.JSONWebKey
}

// rootScript is the template of the prolog and epilog scripts. Its arguments are the program, the
// subcommand and the site directory.
const rootScript = `#!/bin/sh
# Written by "hizo integration slurm setup". It exits with 0 whatever happens, because Slurm would drain the node.
export PATH=/usr/bin:/bin
timeout -s KILL 20 '%[1]s' integration slurm %[2]s --dir '%[3]s' 2>&1 | timeout -s KILL 21 logger -t "hizo-%[2]s"
exit 0
`

// taskScript is the template of the task-prolog script. Its arguments are the cluster addresses,
// the CA file and RunDir.
const taskScript = `#!/bin/sh
# Written by "hizo integration slurm setup". It runs as the job's user, and Slurm changes the task's environment as it says.
echo 'export HIZO_ADDRS=%s'
echo 'export HIZO_CACERT=%s'
echo "export HIZO_WORKLOAD_TOKEN_FILE=%s/$SLURM_JOB_ID@$SLURMD_NODENAME/token"
# sbatch passes on where the login of the submitting person is.
echo 'unset HIZO_TOKEN_FILE'
# After "sbatch --export=NAME" there is no PATH. Then programs get the default of the shell.
/usr/bin/printenv PATH >/dev/null || echo "export PATH=$PATH"
exit 0
`

const settings = `# Written by "hizo integration slurm setup".
Prolog=%[1]s/prolog
TaskProlog=%[1]s/task-prolog
Epilog=%[1]s/epilog
# The controller starts the Prolog on all nodes of a job, before the job runs.
PrologFlags=Alloc
`

// plain matches text that is safe in slurm.conf and between single quotes.
var plain = lazyregexp.New(`^[\w/.,:@+\[\]-]+$`)

// Write writes the site's configuration files and scripts to dir. It keeps an existing signing key.
// The `program` argument is the path of hizo on the Slurm nodes. Both paths must be absolute, and
// writable only by root.
func (s Site) Write(dir, program string) error {
	addrs := strings.Join(s.Addrs, ",")
	for _, text := range []string{dir, program, addrs, s.Issuer} {
		if !plain().MatchString(text) {
			return fmt.Errorf("%q can't be used in Slurm's scripts: use a name without spaces, quotes and other special characters", text)
		}
	}
	if !strings.HasPrefix(s.Issuer, "https://") {
		return errors.New("--url begins with https://")
	}
	if s.MaxAgeSeconds < 60 || s.MaxAgeSeconds > 366*24*3600 {
		return errors.New("--max-age is from 1m to 366d")
	}
	if err := onlyRootWrites(program); err != nil {
		return fmt.Errorf("root would run %s for each job: %w", program, err)
	}
	if err := makeDir(dir); err != nil {
		return err
	}
	key, err := readKey(dir)
	if errors.Is(err, fs.ErrNotExist) {
		key, err = makeKey(dir)
	}
	if err != nil {
		return err
	}
	return errors.Join(
		writeJSON(dir, PublicKeys, 0o644, jose.JSONWebKeySet{Keys: []jose.JSONWebKey{key.Public()}}),
		writeJSON(dir, siteFile, 0o644, s),
		write(dir, caFile, 0o644, s.CA),
		write(dir, "prolog", 0o755, fmt.Appendf(nil, rootScript, program, "prolog", dir)),
		write(dir, "epilog", 0o755, fmt.Appendf(nil, rootScript, program, "epilog", dir)),
		write(dir, "task-prolog", 0o755, fmt.Appendf(nil, taskScript, addrs, filepath.Join(dir, caFile), RunDir)),
		write(dir, Settings, 0o644, fmt.Appendf(nil, settings, dir)),
	)
}

// Open reads the files that Write wrote. It returns an error if a user other than root can change
// them or read the key.
func Open(dir string) (*Site, error) {
	s := new(Site)
	err := readJSON(dir, siteFile, s)
	if err != nil {
		return nil, err
	}
	if s.CA, err = read(dir, caFile); err != nil {
		return nil, err
	}
	s.key, err = readKey(dir)
	return s, err
}

// Sign returns an ES256-signed JWT for a job. The JWT's subject is JOB@NODE, which identifies the
// job in the audit log.
func (s *Site) Sign(j Job) (string, error) {
	signer, err := jose.NewSigner(jose.SigningKey{Algorithm: jose.ES256, Key: s.key}, nil)
	if err != nil {
		return "", err
	}
	now := time.Now().Unix()
	return jwt.Signed(signer).Claims(map[string]any{
		"iss": s.Issuer, "aud": s.Audience, "sub": j.name(), "iat": now, "exp": now + s.MaxAgeSeconds, "slurm": j,
	}).Serialize()
}

func makeKey(dir string) (key jose.JSONWebKey, err error) {
	if key.Key, err = ecdsa.GenerateKey(elliptic.P256(), rand.Reader); err != nil {
		return key, err
	}
	id, err := key.Thumbprint(crypto.SHA256)
	if err != nil {
		return key, err
	}
	key.KeyID, key.Algorithm, key.Use = base64.RawURLEncoding.EncodeToString(id), string(jose.ES256), "sig"
	return key, writeJSON(dir, keyFile, 0o600, key)
}

func readKey(dir string) (key jose.JSONWebKey, err error) {
	path := filepath.Join(dir, keyFile)
	if st, err := os.Stat(path); err == nil && st.Mode().Perm()&0o077 != 0 {
		return key, fmt.Errorf("others can read %s (mode %04o), and could impersonate every job: replace the key (docs/guides/slurm.md)", path, st.Mode().Perm())
	}
	err = readJSON(dir, keyFile, &key)
	return key, err
}

// makeDir creates a world-readable directory unless it exists, and checks that only root can change
// it.
func makeDir(dir string) error {
	if err := onlyRootReplaces(dir); err != nil {
		return err
	}
	err := os.Mkdir(dir, 0o755)
	if err == nil {
		err = os.Chmod(dir, 0o755) // override the umask
	}
	if err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	return onlyRootWrites(dir)
}

func read(dir, name string) ([]byte, error) {
	path := filepath.Join(dir, name)
	if err := onlyRootWrites(path); err != nil {
		return nil, err
	}
	return os.ReadFile(path)
}

func readJSON(dir, name string, v any) error {
	data, err := read(dir, name)
	defer clear(data)
	if err == nil && json.Unmarshal(data, v) != nil { // drop the JSON error, which may quote the signing key
		return fmt.Errorf("%s is damaged: copy it from another node", filepath.Join(dir, name))
	}
	return err
}

func write(dir, name string, mode os.FileMode, data []byte) error {
	return atomicfile.Replace(filepath.Join(dir, name), func(f *os.File) error {
		_, err := f.Write(data)
		return errors.Join(err, f.Chmod(mode))
	})
}

func writeJSON(dir, name string, mode os.FileMode, v any) error {
	data, err := json.MarshalIndent(v, "", "  ")
	if err != nil {
		return err
	}
	return write(dir, name, mode, append(data, '\n'))
}
