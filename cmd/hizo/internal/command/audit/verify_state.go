package audit

import (
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/hizo/hizo/cluster/audit"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

// keepEvery is the time between two writes of --state during a verification.
const keepEvery = 2 * time.Second

// progress keeps the state of a verification on the way.
type progress struct {
	cmd     *verifyCmd
	state   audit.State // at the newest checkpoint that counts
	written time.Time
}

// reached takes the state at a verified checkpoint. A checkpoint of too few members is no ground for the next verification.
func (p *progress) reached(state audit.State) error {
	if len(state.Signers) < p.cmd.MinSigners {
		return nil
	}
	p.state = state
	if time.Since(p.written) < keepEvery {
		return nil
	}
	p.written = time.Now()
	return p.cmd.keep(state)
}

// cutOff keeps the newest state, and adds to an error how far the verification came.
func (p *progress) cutOff(why error) error {
	if _, forged := errors.AsType[*audit.VerifyError](why); forged || p.state.Size == 0 {
		return why
	}
	if err := p.cmd.keep(p.state); err != nil {
		return errors.Join(why, err)
	}
	next := "run the command again to continue there"
	if p.cmd.State == "" {
		next = "with --state FILE, a verification continues where it was cut off"
	}
	return fmt.Errorf("only the first %d records are verified (%s): %w", p.state.Size, next, why)
}

// keep writes the file of --state, if there is one.
func (c *verifyCmd) keep(state audit.State) error {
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
