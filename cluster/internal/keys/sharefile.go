package keys

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/hizo/hizo/crypto/durable"
	"github.com/hizo/hizo/crypto/seal"
	"github.com/hizo/hizo/crypto/shares"
	"github.com/hizo/hizo/transport/limit"
)

// ShareFiles stores this node's share of each deal (set of Shamir shares) that is still needed:
//
//	DataDir/shares/<deal number>   format(1) deal(8) share wrapped by HSM key share-<deal in hex>
//
// Share files are written atomically. A crash may leave an HSM key without a file, and the `sweep`
// method destroys such keys later. To destroy a share, the node first destroys the HSM key, which
// makes the file undecryptable.
type ShareFiles struct {
	dir  string
	seal seal.Seal
	node string
	mu   limit.Mutex // serializes changes to the share files

	probeMu limit.Mutex           // guards probes
	probes  map[uint64]shareProbe // cached results of canOpen
	// swept is the number of the share set that was current when `sweep` last ran. Only
	// RetireShares uses this field.
	swept uint64
}

// shareProbe caches whether a share file could be decrypted. It includes the file's modification
// time, to detect changes.
type shareProbe struct {
	at       time.Time
	modified time.Time
	readable bool
}

const probeTTL = 20 * time.Second // how long a shareProbe is cached, to save HSM calls

const shareFileFormat = 1

var errShareFile = errors.New("this node's share file is damaged; the next share set replaces it")

// openShareFiles opens the share directory and removes temporary files. It keeps HSM keys that have
// no share file, because the files may be missing only because their disk is not mounted.
func openShareFiles(dir string, s seal.Seal, node string) (*ShareFiles, error) {
	f := &ShareFiles{dir: dir, seal: s, node: node, probes: make(map[uint64]shareProbe)}
	left, err := filepath.Glob(filepath.Join(dir, "*.tmp*"))
	if err != nil {
		return nil, err
	}
	for _, name := range left { // temporary files left by a crash before the rename
		if err := os.Remove(name); err != nil {
			return nil, fmt.Errorf("share files: %w", err)
		}
	}
	return f, nil
}

// sweep destroys leftover HSM keys, which remain after an aborted reshare or the loss of a share
// file. It keeps a key if its deal (set of Shamir shares) has a share file or is listed in the keep
// argument.
func (f *ShareFiles) sweep(ctx context.Context, keep []shares.DealID) (destroyed []seal.Handle, err error) {
	if err := f.mu.LockContext(ctx); err != nil {
		return nil, err
	}
	defer f.mu.Unlock()
	used := make(map[seal.Handle]bool)
	for _, deal := range keep {
		used[seal.ShareHandle(deal)] = true
	}
	numbers, err := f.Deals()
	if err != nil {
		return nil, err
	}
	for _, number := range numbers {
		deal, _, err := f.read(number)
		if errors.Is(err, errShareFile) {
			continue
		}
		if err != nil {
			return nil, err
		}
		used[seal.ShareHandle(deal)] = true
	}
	handles, err := f.seal.Keys(ctx)
	if err != nil {
		return nil, fmt.Errorf("list HSM keys: %w", err)
	}
	for _, h := range handles {
		if strings.HasPrefix(string(h), "share-") && !used[h] {
			if err := f.seal.DestroyKey(ctx, h); err != nil {
				return destroyed, fmt.Errorf("destroy HSM key %s of an abandoned share set: %w", h, err)
			}
			destroyed = append(destroyed, h)
		}
	}
	return destroyed, nil
}

// canOpen reports whether this node's share of a deal (a set of Shamir shares) exists and can be
// decrypted. If the HSM is unavailable, it assumes that the share is intact and returns true.
func (f *ShareFiles) canOpen(ctx context.Context, number uint64, deal shares.Deal) bool {
	info, err := os.Stat(f.file(number))
	if err != nil {
		return !errors.Is(err, fs.ErrNotExist)
	}
	if f.probeMu.LockContext(ctx) != nil {
		return true
	}
	defer f.probeMu.Unlock()
	known, ok := f.probes[number]
	if ok && known.modified.Equal(info.ModTime()) && time.Since(known.at) < probeTTL {
		return known.readable
	}
	share, err := f.get(ctx, number, deal)
	share.Wipe()
	lost := errors.Is(err, fs.ErrNotExist) || errors.Is(err, errShareFile) || errors.Is(err, seal.ErrNoKey) ||
		errors.Is(err, seal.ErrAuth)
	if err != nil && !lost {
		return true
	}
	f.probes[number] = shareProbe{at: time.Now(), modified: info.ModTime(), readable: !lost}
	maps.DeleteFunc(f.probes, func(other uint64, s shareProbe) bool {
		return other != number && time.Since(s.at) > probeTTL
	})
	return !lost
}

// Deals returns the numbers of the deals (sets of Shamir shares) for which this node has a share
// file, oldest first.
func (f *ShareFiles) Deals() ([]uint64, error) {
	entries, err := os.ReadDir(f.dir)
	if err != nil {
		return nil, fmt.Errorf("share files: %w", err)
	}
	var list []uint64
	for _, e := range entries {
		if number, err := strconv.ParseUint(e.Name(), 10, 64); err == nil {
			list = append(list, number)
		}
	}
	slices.Sort(list)
	return list, nil
}

func (f *ShareFiles) file(number uint64) string {
	return filepath.Join(f.dir, strconv.FormatUint(number, 10))
}

func (f *ShareFiles) read(number uint64) (deal shares.DealID, wrapped []byte, err error) {
	b, err := os.ReadFile(f.file(number))
	if err != nil {
		return deal, nil, err
	}
	if len(b) < 9 || b[0] != shareFileFormat {
		return deal, nil, fmt.Errorf("share set %d: %w", number, errShareFile)
	}
	copy(deal[:], b[1:9])
	return deal, b[9:], nil
}

// Put stores a share. It then reads the file back, decrypts it with the HSM and returns the result,
// so that the caller can prove that the stored share is readable.
func (f *ShareFiles) Put(
	ctx context.Context, number uint64, deal shares.Deal, share shares.Share,
) (shares.Share, error) {
	if err := f.mu.LockContext(ctx); err != nil {
		return shares.Share{}, err
	}
	defer f.mu.Unlock()
	plain, err := share.MarshalBinary()
	if err != nil {
		return shares.Share{}, err
	}
	defer clear(plain)
	handle := seal.ShareHandle(share.Deal)
	if err := seal.EnsureKey(ctx, f.seal, handle); err != nil {
		return shares.Share{}, fmt.Errorf("HSM key for share set %d: %w", number, err)
	}
	wrapped, err := f.seal.Wrap(ctx, handle, plain, shares.StorageAAD(share.Cluster, share.Deal, f.node))
	if err != nil {
		return shares.Share{}, fmt.Errorf("wrap the share of share set %d: %w", number, err)
	}
	data := append([]byte{shareFileFormat}, share.Deal[:]...)
	if err := durable.WriteFile(f.file(number), append(data, wrapped...)); err != nil {
		return shares.Share{}, err
	}
	f.probeMu.Lock()
	delete(f.probes, number)
	f.probeMu.Unlock()
	back, err := f.get(ctx, number, deal)
	if err != nil {
		return shares.Share{}, fmt.Errorf("read back: %w", err)
	}
	return back, nil
}

// get returns this node's share of a deal (a set of Shamir shares), after verifying it against the
// deal's public commitments. The error is fs.ErrNotExist if this node has no such share.
func (f *ShareFiles) get(ctx context.Context, number uint64, deal shares.Deal) (shares.Share, error) {
	id, wrapped, err := f.read(number)
	if err != nil {
		return shares.Share{}, err
	}
	if id != deal.ID {
		return shares.Share{},
			fmt.Errorf("the share file of share set %d belongs to another set of shares (%s instead of %s): %w", number,
				hex.EncodeToString(id[:]), deal.ID, errShareFile)
	}
	plain, err := f.seal.Unwrap(ctx, seal.ShareHandle(id), wrapped, shares.StorageAAD(deal.Cluster, id, f.node))
	if err != nil {
		return shares.Share{}, fmt.Errorf("unwrap the share of share set %d: %w", number, err)
	}
	defer clear(plain)
	var share shares.Share
	if err := share.UnmarshalBinary(plain); err != nil {
		return shares.Share{}, fmt.Errorf("share set %d: %w", number, err)
	}
	if err := deal.Check(share); err != nil {
		share.Wipe()
		return shares.Share{}, fmt.Errorf("share set %d: %w", number, err)
	}
	return share, nil
}

// destroy makes a share permanently unreadable.
func (f *ShareFiles) destroy(ctx context.Context, number uint64) error {
	if err := f.mu.LockContext(ctx); err != nil {
		return err
	}
	defer f.mu.Unlock()
	deal, _, err := f.read(number)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil
	case err == nil:
		if err := f.seal.DestroyKey(ctx, seal.ShareHandle(deal)); err != nil {
			return fmt.Errorf("destroy the HSM key of share set %d: %w", number, err)
		}
	case !errors.Is(err, errShareFile):
		return err
	}
	if err := os.Remove(f.file(number)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("remove the share file of share set %d: %w", number, err)
	}
	return nil
}
