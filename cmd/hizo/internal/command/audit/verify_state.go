package audit

import (
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/hizo/hizo/cluster/audit"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

// saveInterval is the interval between writes of the --state file during a verification.
const saveInterval = 2 * time.Second

// progress saves the state of a running verification periodically.
type progress struct {
	cmd     *verifyCmd
	state   audit.State // verification state at the newest checkpoint that enough cluster members signed
	written time.Time
}

// onCheckpoint is called with the verification state at each verified checkpoint. It remembers the
// state only if the cluster had at least --min-signers members at that checkpoint, so that a later
// verification never resumes from a checkpoint with too few signers.
func (p *progress) onCheckpoint(state audit.State) error {
	if len(state.Signers) < p.cmd.MinSigners {
		return nil
	}
	p.state = state
	if time.Since(p.written) < saveInterval {
		return nil
	}
	p.written = time.Now()
	return p.cmd.saveState(state)
}

// saveOnError is called when verification stops with the error `why`. If verification was merely
// interrupted, saveOnError saves the newest state and adds the number of verified records to the
// error.
func (p *progress) saveOnError(why error) error {
	if _, forged := errors.AsType[*audit.VerifyError](why); forged || p.state.Size == 0 {
		return why
	}
	if err := p.cmd.saveState(p.state); err != nil {
		return errors.Join(why, err)
	}
	next := "run the command again to continue there"
	if p.cmd.State == "" {
		next = "with --state FILE, a verification continues where it was cut off"
	}
	return fmt.Errorf("only the first %d records are verified (%s): %w", p.state.Size, next, why)
}

// saveState writes the --state file, if that flag is set.
func (c *verifyCmd) saveState(state audit.State) error {
	if c.State == "" {
		return nil
	}
	b, err := json.Marshal(state)
	if err != nil {
		return err
	}
	if err := cli.WritePrivate(c.State, append(b, '\n')); err != nil {
		return fmt.Errorf("%d records are verified, but the state can't be written to %s: %w", state.Size, c.State, err)
	}
	return nil
}
