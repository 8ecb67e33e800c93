package main

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"os"
	"time"

	"github.com/hizo/hizo/api/display"
	"github.com/hizo/hizo/cluster"
)

// statusInterval is how often the text for `systemctl status` is updated.
const statusInterval = time.Second

// notifier reports the state of this process to the service manager (sd_notify(3)). It does nothing
// if there is no service manager.
type notifier struct {
	conn net.Conn // nil if there is no service manager
	log  *slog.Logger
}

// newNotifier connects to the service manager. It removes NOTIFY_SOCKET from the environment, so
// that child processes cannot send notifications on hizod's behalf.
func newNotifier(log *slog.Logger) *notifier {
	path := os.Getenv("NOTIFY_SOCKET")
	os.Unsetenv("NOTIFY_SOCKET")
	if path == "" {
		return &notifier{}
	}
	conn, err := net.Dial("unixgram", path) // a name that begins with @ is an abstract socket
	if err != nil {
		log.Warn("can't connect to the service manager, which therefore does not see this node's state", "error", err)
		return &notifier{}
	}
	return &notifier{conn: conn, log: log}
}

func (n *notifier) send(state string) {
	if n.conn == nil {
		return
	}
	if _, err := n.conn.Write([]byte(state)); err != nil {
		n.log.Warn("can't report this node's state to the service manager", "error", err)
	}
}

// follow tells the service manager that the node is ready, and then reports every change of the
// node's status until ctx is done.
func (n *notifier) follow(ctx context.Context, status func() cluster.Status) {
	if n.conn == nil {
		return
	}
	told := statusLine(status())
	n.send("READY=1\nSTATUS=" + told)
	tick := time.NewTicker(statusInterval)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
			if now := statusLine(status()); now != told {
				told = now
				n.send("STATUS=" + told)
			}
		case <-ctx.Done():
			n.send("STOPPING=1\nSTATUS=Stopping")
			return
		}
	}
}

// statusLine returns the line that `systemctl status` shows.
func statusLine(s cluster.Status) string {
	var does string
	switch {
	case !s.Initialized:
		return "Not a member of a cluster yet; the log says what the node waits for"
	case s.IsLeader:
		does = "leads"
	case s.Leader.ID != "":
		does = "follows " + s.Leader.ID
	default:
		does = "knows no leader"
	}
	if s.Sealed {
		does += ", sealed"
	}
	return fmt.Sprintf("%s of cluster %s: %s; %s", s.ID, s.ClusterName, does, display.Plural(len(s.Members), "member"))
}
