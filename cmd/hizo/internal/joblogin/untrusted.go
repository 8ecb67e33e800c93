package joblogin

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/hizo/hizo/cmd/hizo/internal/cli"
	"github.com/hizo/hizo/cmd/hizo/internal/values"
)

// This file detects ways in which an untrusted job could steal the login credential of this
// process. The cluster could not distinguish such a job from this process.

// CheckExposure returns an error that describes how a job running as uid could obtain this
// process's credential, or nil if it finds no way.
func (c *Job) CheckExposure(s *cli.Session, uid int) error {
	own := uid == os.Geteuid()
	var found error
	switch {
	case c.KeepIdentity && own:
		found = errors.New("--keep-identity gives the job the identity that hizo logs in with")
	case (c.SPIFFE || c.SPIFFEJWT) && own:
		found = fmt.Errorf("the job could get the identity that hizo logs in with from %s",
			values.Identity(values.SPIFFESocket))
	case c.usesCloud():
		found = errors.New("the job could get the identity that hizo logs in with from the cloud's metadata server")
	case c.GitHub || c.GitLab != "":
		found = fmt.Errorf("the job could read the identity that hizo logs in with from the CI runner, for example in /proc/%d/environ", os.Getppid())
	case c.loginFile(s) != "":
		if path := readableBy(uid, c.loginFile(s)); path != "" {
			found = fmt.Errorf("the job could read %s, which hizo logs in with", path)
		}
	}
	if found == nil && own {
		path, _ := s.TokenPath() // on error, path is empty and the Stat below finds no file
		paths := []string{path}
		store := cli.Store()
		if store != "" {
			paths = append(paths, filepath.Join(string(store), "token"))
		}
		for _, saved := range store.List() {
			paths = append(paths, saved.TokenFile())
		}
		for _, path := range paths {
			if st, err := os.Stat(path); err == nil && st.Mode().IsRegular() {
				found = fmt.Errorf("the job could read %s, which holds another login", path)
				break
			}
		}
	}
	memory := memoryExposure(uid)
	if found != nil && memory != nil {
		return fmt.Errorf("%w, and %w", found, memory)
	}
	return cmp.Or(found, memory)
}

// loginFile returns the file from which Connect reads the credential: "-" for standard input, "" if
// there is none.
func (c *Job) loginFile(s *cli.Session) string {
	switch {
	case c.Kubernetes:
		return kubernetesTokenFile()
	case c.Cert != "":
		return c.Key
	case c.LoginWorkload != "":
		return c.SecretIDFile
	case c.Given() || c.FromEnvironment(s):
		return c.WorkloadToken
	}
	path, _ := s.TokenPath() // ignore the error, which Connect reports later
	return path
}

// checkNoCopy returns an error if a job could read the login credential from the environment or the
// arguments of a running process, or from an env file or open file that it gets. A typical cause is
// `echo "$TOKEN" | hizo ...` with TOKEN exported. The check runs only on the first call, which
// happens before the job starts.
func (w *Federated) checkNoCopy(credential string) error {
	if !w.RejectCopies {
		return nil
	}
	w.RejectCopies = false
	reject := func(where string) error {
		return fmt.Errorf("--untrusted: the job could read %s, which holds what hizo logs in with: pass it through the pipe only", where)
	}
	credential = strings.TrimSpace(credential)
	// Check this process's environment directly, because HardenProcess made /proc/self/environ
	// unreadable.
	for _, entry := range os.Environ() {
		if variable, value, _ := strings.Cut(entry, "="); strings.Contains(value, credential) {
			return reject("the variable " + variable)
		}
	}
	if strings.Contains(w.EnvFileText, credential) {
		return reject("an --env-file")
	}
	if fd, found := findInOpenFiles(credential); found {
		return reject(fmt.Sprint("descriptor ", fd))
	}
	processes, _ := filepath.Glob("/proc/[0-9]*") // Glob fails only for an invalid pattern
	for _, dir := range processes {
		for _, path := range []string{dir + "/environ", dir + "/cmdline"} {
			// Ignore read errors. If this process cannot read the file, neither can the job.
			if text, _ := os.ReadFile(path); strings.Contains(string(text), credential) {
				return reject(path)
			}
		}
	}
	return nil
}
