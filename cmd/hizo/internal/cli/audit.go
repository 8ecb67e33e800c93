package cli

import (
	"fmt"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cluster/audit"
)

// ReadCheckpoint reads a file that `hizo audit checkpoint` wrote. It does not verify signatures.
func ReadCheckpoint(path string) (audit.Note, error) {
	b, err := ReadFile(path, 1<<20)
	if err != nil {
		return audit.Note{}, fmt.Errorf("checkpoint: %w", err)
	}
	note, err := audit.ParseCheckpoint(b)
	if err != nil {
		return note, fmt.Errorf("%s: %w; `hizo audit checkpoint` writes one", path, err)
	}
	return note, nil
}

// ArchiveAdvice returns the advice to print when part of the queried period has been pruned from
// the audit log: search the archive, or exclude that period.
func ArchiveAdvice(gap *hizov1.AuditGap) string {
	return fmt.Sprintf("search the archive for values that were released up to %s, or leave that time out with --since",
		FormatTimeMilli(gap.FirstUnixMs))
}

// ReadTrust reads the trust file that `hizo cluster init` wrote. That file is the trust anchor for
// verifying the audit log and backups.
func ReadTrust(path string) (audit.Trust, error) {
	b, err := ReadFile(path, 8<<10)
	if err != nil {
		return audit.Trust{}, fmt.Errorf("trust file: %w", err)
	}
	return audit.ParseTrust(string(b))
}
