package main

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"slices"
	"strings"
	"time"

	"golang.org/x/term"

	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/audit"
	"github.com/hizo/hizo/cluster/backup"
	"github.com/hizo/hizo/cluster/recovery"
	"github.com/hizo/hizo/cmd/hizod/internal/config"
	"github.com/hizo/hizo/cmd/hizod/internal/sharefile"
	"github.com/hizo/hizo/crypto/secret"
	"github.com/hizo/hizo/crypto/shares"
)

type restoreCmd struct {
	Backup      string   `arg:"" help:"Path of a backup file, or the name of a backup in the configured destination."`
	Config      string   `required:"" type:"path" help:"Configuration file (YAML) of the first node of the restored cluster."`
	Trust       string   `required:"" type:"path" placeholder:"FILE" help:"The trust file that \"hizo cluster init\" wrote, or that the last restore printed."`
	Checkpoint  string   `type:"path" placeholder:"FILE" help:"Newest checkpoint from \"hizo audit checkpoint\" that you stored outside the cluster."`
	Waive       string   `placeholder:"REASON" help:"Restore even if there is no checkpoint, or the backup lacks audit records that the checkpoint covers, other than its own. The reason is recorded in the audit log."`
	Time        string   `placeholder:"TIME" help:"Current time from an independent clock, such as 2026-11-24T03:00Z. Required if this machine's time is earlier than the backup's, or days later."`
	ShareFile   []string `type:"path" sep:"none" placeholder:"FILE" help:"File with a key holder's encrypted or plaintext share (default: prompt, or read one per line from standard input). Can be repeated."`
	Identity    []string `short:"i" type:"path" sep:"none" placeholder:"FILE" help:"File with an age identity that decrypts a share. Can be repeated."`
	TrustOutput string   `type:"path" placeholder:"FILE" help:"Write the trust file of the restored cluster to this file (default: standard output)."`
}

const restoreExample = "hizod restore hizo.hizobackup --config hizod.yaml --trust trust --waive 'no checkpoint'"

// Help implements kong.HelpProvider.
func (*restoreCmd) Help() string { return "Example:\n\n  " + restoreExample }

// Run restores a backup into a node's data directory. The node must be stopped and must not belong
// to a cluster.
func (c *restoreCmd) Run(out output) error {
	cfg, err := config.Load(c.Config)
	if err != nil {
		return err
	}
	ctx, stop := recoveryContext()
	defer stop()
	return c.restore(ctx, cfg, out.logger(cfg.Log), out)
}

func (c *restoreCmd) restore(ctx context.Context, cfg *config.Config, log *slog.Logger, out output) error {
	if err := lockMemory(cfg); err != nil {
		return err
	}
	trust, err := c.trust()
	if err != nil {
		return err
	}
	note, err := c.readCheckpoint(trust)
	if err != nil {
		return err
	}
	stated, err := c.statedTime()
	if err != nil {
		return err
	}
	open, err := c.findBackup(ctx, cfg)
	if err != nil {
		return err
	}
	report, err := verifyBackup(open, trust)
	if err != nil {
		return err
	}
	var outside *recovery.Head
	if note != nil {
		if warning, err := report.CheckCheckpoint(*note); err != nil {
			return fmt.Errorf("%s: %w", c.Checkpoint, err)
		} else if warning != "" {
			fmt.Fprintf(os.Stderr, "Warning: %s.\n", warning)
		}
		outside = &recovery.Head{Size: note.Size, Root: note.Root[:], Time: note.Time}
	}
	h := report.Header
	fmt.Fprintf(os.Stderr, "The backup is verified: cluster %s %s, made %s, %d audit records.\n", h.Cluster, h.Name,
		audit.TimeText(report.Time), h.Records)
	if err := os.MkdirAll(cfg.DataDir, 0o700); err != nil {
		return fmt.Errorf("data_dir: %w", err)
	}
	if err := recovery.CheckRestorable(cfg.DataDir); err != nil {
		return err // fail before asking the key holders for their shares
	}
	if _, err := recovery.CheckRollback(h.Records, report.OwnCheckpoint(), outside, c.Waive); err != nil {
		return err
	}
	if outside != nil {
		fmt.Fprintf(os.Stderr, "The checkpoint is from %s. Changes after both it and the backup are lost, and can't be counted.\n",
			audit.TimeText(outside.Time))
	}
	if err := checkTime(cfg.Clock(), h, outside, stated); err != nil {
		return err
	}
	seed, who, err := c.collectShares(ctx, h)
	if err != nil {
		return err
	}
	defer seed.Wipe()
	s, err := openNodeSeal(cfg, log)
	if err != nil {
		return err
	}
	defer s.Close()
	done, err := recovery.Restore(ctx, cluster.Config{
		ID: cfg.Node, DataDir: cfg.DataDir, AdvertisePeer: cfg.Peers.Advertise, AdvertiseClient: cfg.Clients.Advertise,
		Seal: s, Development: cfg.Development, Clock: cfg.Clock, Logger: log,
	}, recovery.RestoreRequest{
		Open: open, Digest: report.Digest, Seed: seed, Shares: who, Checkpoint: outside, Waiver: c.Waive,
		OwnCheckpoint: report.OwnCheckpoint(), ConfirmedTime: stated,
	})
	if err != nil {
		return err
	}
	return errors.Join(writeIdentity(cfg.DataDir, s), c.printResult(cfg, trust, done, out))
}

func (c *restoreCmd) trust() (audit.Trust, error) {
	text, err := sharefile.ReadSmall(c.Trust)
	if err != nil {
		return audit.Trust{}, fmt.Errorf("trust file: %w", err)
	}
	return audit.ParseTrust(string(text))
}

// readCheckpoint reads the audit checkpoint from the file that --checkpoint names. It returns nil
// if the flag is not set. The restore compares this checkpoint with the audit log in the backup.
func (c *restoreCmd) readCheckpoint(trust audit.Trust) (*audit.Note, error) {
	if c.Checkpoint == "" {
		return nil, nil
	}
	text, err := sharefile.ReadSmall(c.Checkpoint)
	if err != nil {
		return nil, fmt.Errorf("checkpoint: %w", err)
	}
	note, err := audit.ParseCheckpoint(text)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", c.Checkpoint, err)
	}
	if origin := audit.Origin(trust.Cluster); note.Origin != origin && !strings.HasPrefix(note.Origin, origin+"/") {
		return nil, fmt.Errorf("%s belongs to another cluster: %s", c.Checkpoint, note.Origin)
	}
	return &note, nil
}

// statedTime returns the value of --time, or the zero time if the flag is not set.
func (c *restoreCmd) statedTime() (time.Time, error) {
	if c.Time == "" {
		return time.Time{}, nil
	}
	for _, layout := range []string{time.RFC3339, "2006-01-02T15:04Z07:00"} {
		if t, err := time.Parse(layout, c.Time); err == nil {
			return t, nil
		}
	}
	return time.Time{}, errors.New(
		"--time: write a time with its zone, such as 2026-11-24T03:00Z or 2026-11-24T04:00+01:00")
}

// checkTime prints the time at which the restored cluster's clock will resume. It returns an error
// if that time is implausible and --time does not confirm it.
func checkTime(now time.Time, h backup.Header, outside *recovery.Head, stated time.Time) error {
	t, err := recovery.CheckRestoreTime(now, h.Created, outside, stated)
	age := recovery.FormatDuration(t.Age) + " old"
	if t.Age < 0 {
		age = recovery.FormatDuration(-t.Age) + " ahead of this clock: nothing expires until it has caught up"
	}
	fmt.Fprintf(os.Stderr, "This machine's clock: %s. The backup is %s. The cluster would resume at %s.\n",
		audit.TimeText(t.Clock.UnixMilli()), age, audit.TimeText(t.Begins.UnixMilli()))
	return err
}

// findBackup returns a function that opens the backup. It looks for a local file first, and then in
// the configured backup destination.
func (c *restoreCmd) findBackup(ctx context.Context, cfg *config.Config) (func() (io.ReadCloser, error), error) {
	_, err := os.Stat(c.Backup)
	if err == nil {
		return func() (io.ReadCloser, error) { return os.Open(c.Backup) }, nil
	}
	if !errors.Is(err, fs.ErrNotExist) || strings.ContainsRune(c.Backup, os.PathSeparator) {
		return nil, fmt.Errorf("backup: %w", err)
	}
	destination, err := openDestination(cfg.Backup)
	if err != nil {
		return nil, err
	}
	if destination == nil {
		return nil, fmt.Errorf("backup: the file %s does not exist, and the configuration names no backup destination",
			c.Backup)
	}
	return func() (io.ReadCloser, error) { return destination.Open(ctx, c.Backup) }, nil
}

// verifyBackup verifies the backup, using the cluster's trust file as the trust anchor.
func verifyBackup(open func() (io.ReadCloser, error), trust audit.Trust) (audit.BackupReport, error) {
	r, err := open()
	if err != nil {
		return audit.BackupReport{}, err
	}
	defer r.Close()
	report, err := audit.VerifyBackup(r, trust)
	if err != nil {
		return report, fmt.Errorf("nothing was changed: %w", err)
	}
	return report, nil
}

// collectShares reads the key holders' unseal shares until it has the required number, and combines
// them. An invalid share is rejected immediately, with an error that identifies it.
func (c *restoreCmd) collectShares(ctx context.Context, h backup.Header) (seed secret.Bytes, who []int, err error) {
	var deal shares.Deal
	if err := deal.UnmarshalBinary(h.Deal); err != nil {
		return seed, nil, fmt.Errorf("the backup's key holders: %w", err)
	}
	var have []shares.Share
	defer func() {
		for _, s := range have {
			s.Wipe()
		}
	}()
	next, err := c.shareSource(int(deal.Threshold))
	if err != nil {
		return seed, nil, err
	}
	if c.prompts() { // an interrupted prompt would leave echo off
		before, err := term.GetState(int(os.Stdin.Fd()))
		if err != nil {
			return seed, nil, err
		}
		defer func() { _ = term.Restore(int(os.Stdin.Fd()), before) }()
	}
	for len(have) < int(deal.Threshold) {
		count := len(have)
		text, err := readInterruptibly(ctx, func() (string, error) { return next(count) })
		if errors.Is(err, io.EOF) {
			return seed, nil, &shares.TooFewError{Have: len(have), Need: int(deal.Threshold)}
		}
		if err != nil {
			return seed, nil, err
		}
		share, err := shares.ParseText(text)
		if err == nil {
			err = deal.Check(share)
		}
		if err == nil && slices.Contains(who, int(share.Index)) {
			err = &shares.DuplicateShareError{Index: share.Index}
		}
		if err != nil {
			share.Wipe()
			if c.prompts() {
				fmt.Fprintln(os.Stderr, err)
				continue
			}
			return seed, nil, err
		}
		have, who = append(have, share), append(who, int(share.Index))
	}
	slices.Sort(who)
	seed, err = deal.Combine(have)
	return seed, who, err
}

// readInterruptibly returns the result of `read`, or an error as soon as ctx is done. The read then
// continues until the program exits.
func readInterruptibly(ctx context.Context, read func() (string, error)) (string, error) {
	var text string
	done := make(chan error, 1)
	if ctx.Err() == nil {
		go func() {
			var err error
			text, err = read()
			done <- err
		}()
	}
	select {
	case err := <-done:
		return text, err
	case <-ctx.Done():
		return "", fmt.Errorf("nothing was changed: %w", context.Cause(ctx))
	}
}

// prompts reports whether the shares are entered interactively on a terminal.
func (c *restoreCmd) prompts() bool {
	return len(c.ShareFile) == 0 && term.IsTerminal(int(os.Stdin.Fd()))
}

// shareSource returns a function that reads the next share. That function takes the number of
// shares collected so far.
func (c *restoreCmd) shareSource(need int) (func(have int) (string, error), error) {
	switch {
	case len(c.ShareFile) > 0:
		identities, err := sharefile.ReadIdentities(c.Identity...)
		if err != nil {
			return nil, err
		}
		left := c.ShareFile
		return func(int) (string, error) {
			if len(left) == 0 {
				return "", io.EOF
			}
			path := left[0]
			left = left[1:]
			return sharefile.Read(path, identities)
		}, nil
	case c.prompts():
		return func(have int) (string, error) {
			fmt.Fprintf(os.Stderr, "Share %d of %d (hizoshare1…): ", have+1, need)
			text, err := term.ReadPassword(int(os.Stdin.Fd()))
			fmt.Fprintln(os.Stderr)
			return strings.TrimSpace(string(text)), err
		}, nil
	}
	lines := bufio.NewScanner(io.LimitReader(os.Stdin, 64<<10))
	return func(int) (string, error) {
		for lines.Scan() {
			if text := strings.TrimSpace(lines.Text()); text != "" {
				return text, nil
			}
		}
		return "", cmp.Or(lines.Err(), io.EOF)
	}, nil
}

// printResult writes the new trust file and prints the next steps.
func (c *restoreCmd) printResult(cfg *config.Config, trust audit.Trust, done recovery.Restored, out output) error {
	// Record this restore in the trust file, along with any earlier restores that the file does not
	// list yet.
	for _, leaf := range append(slices.Clone(done.Earlier), done.Leaf) {
		if hash := audit.LeafHash(leaf); !slices.Contains(trust.Restores, hash) {
			trust.Restores = append(trust.Restores, hash)
		}
	}
	if done.Lost > 0 {
		fmt.Fprintf(os.Stderr,
			"%d audit records that the checkpoint covers are not in this backup; the audit log says so in record %d.\n",
			done.Lost, done.Record)
	}
	fmt.Fprintf(os.Stderr, `Restored into %s. The cluster begins again with this node alone:
  1. start it: hizod server --config %s
  2. unseal it with the key holders' shares: hizo cluster unseal; the root key is rotated immediately
  3. join the other nodes with empty data directories
  4. log in again: all tokens, certificates, join tokens and one-time secrets are revoked, and leases are being revoked
  5. look at the rotations, which are paused: hizo rotation list
Verify the audit log from now on with this trust file:
`, cfg.DataDir, c.Config)
	result := fields{"node": cfg.Node, "trust": trust.String(), "audit_record": done.Record, "lost_records": done.Lost}
	if c.TrustOutput == "" {
		if err := out.print(result, "%s\n", trust.String()); err != nil {
			return fmt.Errorf("the cluster is restored, but its trust file was not printed (%w): keep this line: %s",
				err, trust.String())
		}
		return nil
	}
	if err := os.WriteFile(c.TrustOutput, []byte(trust.String()+"\n"), 0o644); err != nil {
		// The trust file could not be written, so print its content.
		_ = out.print(result, "%s\n", trust.String())
		return fmt.Errorf("the cluster is restored, but its trust file was not written: keep the line above: %w", err)
	}
	fmt.Fprintln(os.Stderr, "  "+c.TrustOutput)
	return out.printJSON(result)
}
