package fault

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"syscall"
	"time"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/chaos/disk"
	"github.com/hizo/hizo/chaos/testbed"
)

// hostFaults returns the faults in the nodes' host environment, such as signals and full disks. The
// nodes must keep running through them.
func hostFaults() []Fault {
	return []Fault{
		alone(Fault{Name: "log-blocked", Symptoms: noSymptoms("the nodes work, and count dropped lines")}, logBlocked),
		alone(Fault{Name: "signals", Symptoms: noSymptoms("the nodes keep working")}, signals),
		alone(Fault{Name: "all-disks-full", Needs: Disks, Symptoms: lists(hizov1.NodeDiskLow)}, allDisksFull),
	}
}

// logBlocked fills the log pipes of all nodes. It then transfers leadership, so that the nodes try
// to write log lines.
func logBlocked(ctx context.Context, s *Env, leader *testbed.Node) error {
	for _, n := range s.C.Nodes {
		unblock, err := n.BlockLog()
		if err != nil {
			return err
		}
		defer unblock()
	}
	limited, cancel := context.WithTimeout(ctx, serviceLimit)
	defer cancel()
	if err := testbed.Await(limited, "another node leads", func(ctx context.Context) error {
		if now := s.C.Leader(ctx); now != nil && now != leader {
			return nil
		}
		_, err := s.C.Admin.Cluster().TransferLeader(ctx, &hizov1.TransferLeaderRequest{})
		return errors.Join(errors.New("none does yet"), err)
	}); err != nil {
		return fmt.Errorf("no service: %w", err)
	}
	s.CountEffect(1, "changes of leader while no log was read")
	return s.checkService(ctx, s.any())
}

// stopSignals are the signals that end or suspend hizod on purpose, or that Go cannot catch. See
// HandleSignals in cmd/internal/daemon.
var stopSignals = []syscall.Signal{
	syscall.SIGINT, syscall.SIGTERM, syscall.SIGQUIT, syscall.SIGABRT, syscall.SIGTSTP, syscall.SIGTTIN,
	syscall.SIGTTOU, syscall.SIGKILL, syscall.SIGSTOP, 32, 33, 34,
}

// signals sends every signal except stopSignals to all nodes. Each node must reload its settings
// and keep running.
func signals(ctx context.Context, s *Env, _ *testbed.Node) error {
	ctx, cancel := context.WithTimeout(ctx, serviceLimit)
	defer cancel()
	for _, n := range s.C.Nodes {
		logged := logSince(n)
		for sig := syscall.Signal(1); sig <= 64; sig++ {
			if !slices.Contains(stopSignals, sig) && n.Signal(sig) == nil {
				s.CountEffect(1, "signals sent")
			}
		}
		for n.Running() && !bytes.Contains(logged(), []byte("SIGHUP: reloaded")) {
			if !testbed.Sleep(ctx, 50*time.Millisecond) {
				return fmt.Errorf("%s did not reload its settings after SIGHUP", n.Name)
			}
		}
	}
	for _, n := range s.C.Nodes {
		if !n.Running() {
			return fmt.Errorf("a signal ended %s", n.Name)
		}
	}
	return s.checkService(ctx, s.any())
}

// lowSpace is the free disk space to simulate. It is below a node's default reserve of 256 MiB, but
// above the quarter of that reserve at which the node stops writing entirely. Both bounds hold
// whether or not the node's 128 MiB ballast file is added to the free space.
const lowSpace = 100 << 20

// allDisksFull reduces the free space on every disk to less than the node's reserve. Writes must be
// rejected, but a SecurityEngineer must still be able to log in and destroy a secret.
func allDisksFull(ctx context.Context, s *Env, _ *testbed.Node) error {
	ctx, cancel := context.WithTimeout(ctx, 2*serviceLimit)
	defer cancel()
	put := &hizov1.PutRequest{Vault: vault, Path: "unneeded", Fields: map[string][]byte{"f": make([]byte, 64<<10)}}
	unneeded, err := s.C.Admin.Secrets().Put(ctx, put)
	if err != nil {
		return err
	}
	for _, n := range s.C.Nodes {
		n.Disk.Set(disk.Faults{Free: lowSpace})
		defer n.Disk.Set(disk.Faults{})
	}
	s.affect(s.C.Nodes...)
	s.checkSymptoms(ctx)
	if err := testbed.Await(ctx, "writes are rejected", func(ctx context.Context) error {
		if err := s.C.GrowLog(ctx, 1); !client.IsReason(err, hizov1.ReasonDiskFull) {
			return errors.Join(errors.New("a put did not fail with DISK_FULL"), err)
		}
		return nil
	}); err != nil {
		return err
	}
	s.CountEffect(1, "writes that were rejected")
	c, err := s.login(ctx, s.C.Nodes...)
	if err == nil {
		defer c.Close()
		_, err = c.Secrets().Destroy(ctx,
			&hizov1.ChangeVersionsRequest{Vault: vault, Path: put.GetPath(), Versions: []uint32{unneeded.GetVersion()}})
	}
	if err != nil {
		return fmt.Errorf("an administrator cannot free space: %w", err)
	}
	return nil
}
