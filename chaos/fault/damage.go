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

	"github.com/hizo/hizo/chaos/testbed"
)

// damage returns the faults that damage stored data, or take an HSM away.
func damage() []Fault {
	list := []Fault{{Name: "hsm-gone", Needs: Tokens, Set: hsmGone}}
	for _, part := range []string{"log", "journal", "state", "snapshot"} {
		list = append(list, Fault{Name: "flipped-" + part, Set: func(ctx context.Context, s *Scene) (Lift, error) { return flipped(ctx, s, part) }})
	}
	return list
}

// flipped flips bits in the files of a stopped node and starts it. The node may refuse to start, with an error message. It may also run, if
// the bits don't matter. It must never return values that nobody wrote; the checkers test that. In the end the node is replaced.
func flipped(ctx context.Context, s *Scene, part string) (Lift, error) {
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
		s.Took(bits, "bits flipped")
	}
	if err := n.InvalidateCache(); err != nil {
		return nil, err
	}
	n.AllowExit(true)
	from, ended := len(n.LogText()), n.AllowedExits()
	return func(ctx context.Context) error {
		if !n.Running() && n.AllowedExits() > ended {
			s.Also(1, "the node refused")
			s.saysWhy(n, from)
		} else if len(files) > 0 {
			s.Also(1, "the node ran on")
		}
		return nil
	}, n.Start()
}

// awaitSnapshot writes values until a node has a snapshot.
func (s *Scene) awaitSnapshot(ctx context.Context, n *testbed.Node) {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	for ctx.Err() == nil {
		if files, err := filesOf(n, "snapshot"); err != nil || len(files) > 0 {
			return
		}
		s.fill(ctx, 1<<18)
	}
}

// filesOf returns the files of a part of the node's data in which bits are flipped: all files of the state, or one file of the other parts.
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

// flip flips one bit in a file, or one in each page.
func (s *Scene) flip(file string) (bits int, err error) {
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
	// Write a new file instead of changing this one, because state and snapshots share files by hard links.
	tmp := file + ".flipped"
	return bits, errors.Join(os.WriteFile(tmp, data, st.Mode()), os.Rename(tmp, file))
}

// hsmGone takes a node's token away for a while. A running node must keep running and hand leadership over. A node that starts meanwhile
// must report that its HSM does not answer.
func hsmGone(ctx context.Context, s *Scene) (Lift, error) {
	n := s.victim(ctx)
	here, away := n.Path("hsm", "tokens"), n.Path("hsm", "tokens.away")
	if err := os.Rename(here, away); err != nil {
		return nil, fmt.Errorf("take the token away: %w", err)
	}
	n.AllowExit(true)
	from, ended := len(n.LogText()), n.AllowedExits()
	return func(ctx context.Context) error {
		// Clients do not need the token. The node misses it at the next clock reading, within ten seconds.
		wait, cancel := context.WithTimeout(ctx, 12*time.Second)
		defer cancel()
		if testbed.Await(wait, "the node misses its token", func(context.Context) error {
			text := n.LogText()
			if said := string(text[min(from, len(text)):]); !strings.Contains(said, "HSM does not") && !strings.Contains(said, "seal does not answer") {
				return errors.New("its log does not say so")
			}
			return nil
		}) == nil {
			s.Took(1, "the node missed its token")
		}
		if err := os.Rename(away, here); err != nil {
			return err
		}
		if n.AllowedExits() == ended {
			s.Also(1, "the node stayed up")
		}
		return s.over(n, from, ended)
	}, nil
}
