package servertest

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
)

// template is an initial data directory that is copied for each server. A supervisor process
// deletes the template directory when the test binary exits.
type template struct {
	account
	dir        string
	ca         string
	password   string // the administrator's password
	bin        string // the server's program, or the directory of its programs
	supervisor *process
}

// newTemplate creates a template directory that contains a TLS certificate. The `fill` callback
// adds the server's initial data.
func newTemplate(name string, a account, fill func(*template) error) (*template, error) {
	dir, err := a.dir(name + "-template")
	if err != nil {
		return nil, err
	}
	supervisor, err := a.supervise(dir, "KILL")
	if err != nil {
		return nil, errors.Join(err, os.RemoveAll(dir))
	}
	t := &template{account: a, dir: dir, supervisor: supervisor}
	if t.ca, err = a.certificate(dir); err == nil {
		err = fill(t)
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("prepare a %s server: %w", name, err), supervisor.close())
	}
	return t, nil
}

// copy copies the template for one server.
func (t *template) copy(name string) (string, error) {
	dir, err := t.account.dir(name)
	if err != nil {
		return "", err
	}
	if err := t.run("/bin/cp", "-a", "--reflink=auto", t.dir+"/.", dir); err != nil {
		return "", errors.Join(err, os.RemoveAll(dir))
	}
	return dir, nil
}

// launch starts a server with a copy of the template. If another process takes the port first,
// launch tries another port.
func (t *template) launch(
	name, signal string, command func(dir string, port int) []string, ready func(port int) error,
) (*server, error) {
	var last error
	for range attempts {
		port, err := FreePort()
		if err != nil {
			return nil, err
		}
		dir, err := t.copy(name)
		if err != nil {
			return nil, err
		}
		p, err := t.supervise(dir, signal, command(dir, port)...)
		if err != nil {
			return nil, errors.Join(err, os.RemoveAll(dir))
		}
		s := &server{Port: port, CA: t.ca, process: p, ready: func() error { return ready(port) }}
		if last = p.start(s.ready); last == nil {
			return s, nil
		}
		if err := p.close(); err != nil || !errors.Is(last, errExited) {
			return nil, errors.Join(last, err)
		}
	}
	return nil, fmt.Errorf("%s: %w", name, last)
}

func in(dir, name string) string { return filepath.Join(dir, name) }
