package runsocket

import (
	"errors"
	"strings"

	"github.com/hizo/hizo/cmd/hizo/internal/cli"
	"github.com/hizo/hizo/cmd/hizo/internal/contexts"
)

// CheckCluster returns an error if the flags, the environment or the project file name another
// cluster than that of the enclosing run, or another context. The default context names none.
func CheckCluster(s *cli.Session, advice string) error {
	outer, ok := EnclosingCluster()
	if !ok {
		return nil // Resolve reports that the run has ended
	}
	chosen, err := s.Select()
	own, flags := &contexts.Context{Addrs: outer.Addrs, CA: []byte(outer.CA)}, s.Flags
	sameCA := func(c *contexts.Context) bool { return c != nil && own.HasCA(c.CA) }
	same := true
	switch p := chosen.Project; {
	case p != nil:
		same = p.Cluster == outer.Project || sameCA(chosen.Context) ||
			chosen.Context == nil && own.HasAddr(strings.Split(p.Cluster, ","))
	case err != nil:
		return err
	case flags.Context != "" || flags.CACert != "":
		ca, err := s.ReadCA()
		same = err == nil && own.HasCA(ca)
	}
	if same && len(flags.Addrs) > 0 && !own.HasAddr(flags.Addrs) {
		same = sameCA(cli.Store().Find(func(c *contexts.Context) bool { return c.HasAddr(flags.Addrs) }))
	}
	if !same {
		return errors.New("the enclosing `hizo run` uses another cluster than this command names: " + advice)
	}
	if flags.Context != "" && flags.Context != outer.Context {
		return errors.New("the enclosing `hizo run` does not use the login of the context " + flags.Context + ": " + advice)
	}
	return nil
}
