package launch

import (
	"context"
	"time"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/cmd/hizo/internal/broker"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
	"github.com/hizo/hizo/cmd/hizo/internal/ramdir"
)

// BrokerFlags are the flags of commands that run the credential proxy for jobs.
type BrokerFlags struct {
	Untrusted bool          `help:"Fail if a job could read the login credential or the memory of hizo."`
	Drain     time.Duration `placeholder:"DURATION" help:"Time after a rotation before the credential proxy closes connections that use the old value. Each connection closes once it is idle. By default, it stays open until shortly before the rotation or lease would terminate it."`
}

// NewBroker returns a credential proxy (a broker) and a function that closes it. The `under`
// argument is the parent directory for the proxy's sockets. If it is "", any tmpfs is used.
func (f *BrokerFlags) NewBroker(
	s *cli.Session, cl *client.Client, execution, under string, note func(format string, args ...any),
) (*broker.Broker, func()) {
	var dir *ramdir.Dir
	b := broker.New(broker.Config{Cluster: cl, Execution: execution, Drain: f.Drain, Note: note,
		Dir: func() (_ string, err error) {
			if dir, err = ramdir.New(under); err != nil {
				return "", err
			}
			return dir.Path(""), nil
		}})
	return b, func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(s.Ctx), closeTimeout)
		defer cancel()
		if err := b.Close(ctx); err != nil {
			note("hizo: could not notify the cluster that this broker has stopped (%v): its leases last until they expire", err)
		}
		if dir != nil {
			// ignore the error: the directory holds no secrets, and the next run removes leftovers
			_ = dir.Close()
		}
	}
}
