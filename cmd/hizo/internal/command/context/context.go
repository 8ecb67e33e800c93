// Package context implements `hizo context`.
package context

import (
	"fmt"
	"os"
	"strings"

	"github.com/hizo/hizo/cmd/hizo/internal/cli"
	"github.com/hizo/hizo/cmd/hizo/internal/contexts"
)

// Cmd is `hizo context`.
type Cmd struct {
	List   listCmd   `cmd:"" help:"List the clusters that \"hizo login\" saved."`
	Use    useCmd    `cmd:"" help:"Choose the default context."`
	Init   initCmd   `cmd:"" help:"Write .hizo.yaml, which names the cluster and a pipeline for this directory."`
	Delete deleteCmd `cmd:"" help:"Delete a context and its token file. To revoke the token, log out first."`
}

// entry describes a context in the output.
type entry struct {
	Name    string   `json:"name"`
	Default bool     `json:"default"`
	Addrs   []string `json:"addrs"`
	CA      string   `json:"ca_sha256"`
}

type listCmd struct{}

func (listCmd) Run(s *cli.Session) error {
	t, entries := cli.Table{Head: []string{"NAME", "DEFAULT", "ADDRESSES", "CA SHA-256"}}, []entry{}
	for _, c := range cli.Store().List() {
		entries = append(entries, entry{c.Name, c.Current, c.Addrs, contexts.Fingerprint(c.CA)})
		t.Add(c.Name, cli.YesNo(c.Current), strings.Join(c.Addrs, ","), contexts.Fingerprint(c.CA))
	}
	return s.ShowValue(map[string][]entry{"contexts": entries}, t)
}

type useCmd struct {
	Name string `arg:"" help:"Name of the context."`
}

func (c *useCmd) Run(s *cli.Session) error {
	found, err := cli.Store().Get(c.Name)
	if err == nil {
		err = cli.Store().Use(found)
	}
	if err != nil {
		return err
	}
	return s.ShowValue(map[string]string{"default": c.Name}, cli.Pair("default", c.Name))
}

type deleteCmd struct {
	Name string `arg:"" help:"Name of the context."`
}

func (c *deleteCmd) Run(s *cli.Session) error {
	found, err := cli.Store().Get(c.Name)
	if err == nil {
		err = found.Delete()
	}
	if err != nil {
		return err
	}
	return s.ShowValue(map[string]string{"deleted": c.Name}, cli.Pair("deleted", c.Name))
}

type initCmd struct {
	Pipeline cli.PipelineName `arg:"" name:"vault/name" help:"Name of the pipeline."`
}

func (c *initCmd) Run(s *cli.Session) error {
	cfg, err := s.Config()
	if err != nil {
		return err
	}
	if st, err := os.Lstat(contexts.ProjectFile); err == nil && !st.Mode().IsRegular() {
		return fmt.Errorf("%s is not a regular file", contexts.ProjectFile)
	}
	p := contexts.Project{
		Cluster: strings.Join(cfg.Addrs, ","), CA: cfg.CA, Pipeline: c.Pipeline.Vault + "/" + c.Pipeline.Name,
	}
	if err := cli.WriteOver(contexts.ProjectFile, []byte(p.Text()), 0o644); err != nil {
		return err
	}
	s.Note("commit this file: colleagues then need only `hizo login` and `hizo run`")
	return s.ShowValue(map[string]string{"file": contexts.ProjectFile}, cli.Pair("file", contexts.ProjectFile))
}
