package main

import (
	"cmp"
	"errors"
	"fmt"
	"os"

	"github.com/hizo/hizo/cmd/hizo/internal/values"
)

// The cluster can't tell a broker from a job that has the broker's login. This file finds the ways from a job to that login.

// exposure says how a job of a user could get the login of this process. It returns nil if it finds no way.
func (c *jobLogin) exposure(s *session, uid int) error {
	own := uid == os.Geteuid()
	var found error
	switch {
	case c.KeepIdentity && own:
		found = errors.New("--keep-identity gives the job the identity that hizo logs in with")
	case (c.SPIFFE || c.SPIFFEJWT) && own:
		found = fmt.Errorf("the job could get the identity that hizo logs in with from %s", values.Identity(values.SPIFFESocket))
	case c.GitHub || c.GitLab != "":
		found = fmt.Errorf("the job could read the identity that hizo logs in with from the CI runner, for example in /proc/%d/environ", os.Getppid())
	case c.loginFile(s) != "":
		if path := readableBy(uid, c.loginFile(s)); path != "" {
			found = fmt.Errorf("the job could read %s, which hizo logs in with", path)
		}
	}
	memory := memoryExposure(uid)
	if found != nil && memory != nil {
		return fmt.Errorf("%w, and %w", found, memory)
	}
	return cmp.Or(found, memory)
}

// loginFile names the file that connect takes the credential from: "-" for standard input, "" if there is none.
func (c *jobLogin) loginFile(s *session) string {
	switch {
	case c.Kubernetes:
		return cmp.Or(values.Identity(values.KubernetesTokenFile), kubernetesToken)
	case c.Cert != "":
		return c.Key
	case c.LoginWorkload != "":
		return c.SecretIDFile
	case c.given() || c.fromEnvironment(s):
		return c.WorkloadToken
	}
	path, _ := s.tokenPath() // connect reports the error
	return path
}
