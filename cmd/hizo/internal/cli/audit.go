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

// ArchiveAdvice returns advice on how to find out which secret values were released in the pruned
// part of the audit log.
func ArchiveAdvice(gap *hizov1.AuditGap) string {
	return fmt.Sprintf("search the archive for values that were released up to %s, or leave that time out with --since",
		FormatTimeMilli(gap.FirstUnixMs))
}

// ReadTrust reads the trust file that `hizo cluster init` wrote.
func ReadTrust(path string) (audit.Trust, error) {
	b, err := ReadFile(path, 8<<10)
	if err != nil {
		return audit.Trust{}, fmt.Errorf("trust file: %w", err)
	}
	return audit.ParseTrust(string(b))
}
