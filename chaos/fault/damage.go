package fault

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/chaos/testbed"
)

// damageFaults returns the faults that corrupt stored data or remove an HSM.
func damageFaults() []Fault {
	list := []Fault{{Name: "hsm-gone", Needs: Tokens, Symptoms: lists(hizov1.NodeSealFailing), Set: hsmGone}}
	for _, part := range []string{"log", "journal", "state", "snapshot"} {
		list = append(list, Fault{
			Name: "flipped-" + part, Symptoms: unreachableIfExited,
			Set: func(ctx context.Context, s *Env) (Lift, error) { return flipBits(ctx, s, part) },
		})
	}
	return list
}

// flipBits stops a node, flips bits in its files, and restarts it. The node may exit with an error
// or keep running, but it must never return a corrupted value. The node is replaced afterward.
func flipBits(ctx context.Context, s *Env, part string) (Lift, error) {
	n := s.any()
	if part == "snapshot" {
		s.awaitSnapshot(ctx, n)
	}
	if !s.C.MarkDestroyed(n, "bits flipped") {
		return nil, nil
	}
	if err := n.Stop(syscall.SIGKILL); err != nil {
		return nil, err
	}
	files, err := filesOf(n, part)
	if err != nil {
		return nil, err
	}
	for _, file := range files {
		bits, err := s.flip(file)
		if err != nil {
			return nil, err
		}
		s.Log("%s: %d bits of %s", n.Name, bits, strings.TrimPrefix(file, n.Data()))
		s.CountEffect(bits, "bits flipped")
	}
	if err := n.InvalidateCache(); err != nil {
		return nil, err
	}
	watch := s.allowExit(n)
	return func(ctx context.Context) error {
		if !n.Running() && watch.exits() > 0 {
			s.CountSideEffect(1, "the node rejected")
			watch.checkMessage()
		} else if len(files) > 0 {
			s.CountSideEffect(1, "the node ran on")
		}
		return nil
	}, n.Start()
}

// awaitSnapshot writes values until a node has a snapshot.
func (s *Env) awaitSnapshot(ctx context.Context, n *testbed.Node) {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	for ctx.Err() == nil {
		if files, err := filesOf(n, "snapshot"); err != nil || len(files) > 0 {
			return
		}
		s.fill(ctx, 1<<18)
	}
}

// filesOf returns the files that hold one part of a node's data: "log", "journal", "state" or
// "snapshot".
func filesOf(n *testbed.Node, part string) ([]string, error) {
	patterns := map[string][]string{
		"log":      {"raft.db"},
		"journal":  {"raft.journal"},
		"state":    {"state/*/*.sst", "state/*/MANIFEST-*"},
		"snapshot": {"snapshots/*/meta", "snapshots/*/db/*"},
	}[part]
	var files []string
	for _, pattern := range patterns {
		found, err := filepath.Glob(filepath.Join(n.Data(), pattern))
		if err != nil {
			return nil, err
		}
		files = append(files, found...)
	}
	slices.Sort(files)
	return files, nil
}

// flip corrupts a file. It randomly flips either a single bit, or one bit in every 4 KiB page.
func (s *Env) flip(file string) (bits int, err error) {
	data, err := os.ReadFile(file)
	if err != nil || len(data) == 0 {
		return 0, err
	}
	if s.Rand.IntN(2) == 0 {
		at := s.Rand.IntN(len(data))
		data[at] ^= 1 << s.Rand.IntN(8)
		bits = 1
	} else {
		for page := 0; page < len(data); page += 4096 {
			data[page+s.Rand.IntN(min(4096, len(data)-page))] ^= 1 << s.Rand.IntN(8)
			bits++
		}
	}
	st, err := os.Stat(file)
	if err != nil {
		return 0, err
	}
	// Replace the file instead of modifying it in place. The state and the snapshots share files
	// through hard links, and only this copy should be corrupted.
	tmp := file + ".flipped"
	return bits, errors.Join(os.WriteFile(tmp, data, st.Mode()), os.Rename(tmp, file))
}

// hsmGone removes a node's HSM token for a while. A running node must stay up, and transfer
// leadership if it is the leader. A node that starts without its HSM must report the problem.
func hsmGone(ctx context.Context, s *Env) (Lift, error) {
	n := s.victim(ctx)
	here, away := n.Path("hsm", "tokens"), n.Path("hsm", "tokens.away")
	if err := os.Rename(here, away); err != nil {
		return nil, fmt.Errorf("take the token away: %w", err)
	}
	watch := s.allowExit(n)
	return func(ctx context.Context) error {
		// Wait for the node to notice the missing HSM. Client requests do not use the HSM, so this
		// can take up to ten seconds.
		wait, cancel := context.WithTimeout(ctx, 12*time.Second)
		defer cancel()
		if testbed.Await(wait, "the node misses its token", func(context.Context) error {
			if said := string(watch.logged()); !strings.Contains(said, "HSM does not") &&
				!strings.Contains(said, "seal is not responding") {
				return errors.New("its log does not say so")
			}
			return nil
		}) == nil {
			s.CountEffect(1, "the node missed its token")
		}
		if err := os.Rename(away, here); err != nil {
			return err
		}
		if watch.exits() == 0 {
			s.CountSideEffect(1, "the node stayed up")
		}
		return watch.end()
	}, nil
}
