package cluster

import (
	"encoding/hex"
	"fmt"

	"github.com/hizo/hizo/api/auth"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

type recoverAccessCmd struct {
	Out string `type:"path" placeholder:"FILE" help:"Write the code into this new file (mode 0600). Without it, the code is shown once."`
}

// Run generates a recovery code locally, without contacting the cluster. The code becomes valid
// only after the key holders approve it. They do so by sending the code's hash to the cluster.
func (c *recoverAccessCmd) Run(s *cli.Session) error {
	code := auth.NewToken(auth.EnrollmentCode)
	hash := code.Hash()
	id := hex.EncodeToString(hash[:])
	out := struct {
		ID   string `json:"id"`
		Code string `json:"code,omitempty"`
	}{ID: id}
	t := cli.Pair("id", id)
	enroll := "hizo login --enroll --user NAME"
	if c.Out == "" {
		out.Code = code.Reveal()
		t.Add("code", out.Code)
	} else {
		if err := cli.WriteNew(c.Out, []byte(code.Reveal()+"\n"), 0o600); err != nil {
			return fmt.Errorf("save the code: %w", err)
		}
		enroll += " --code-file " + c.Out
	}
	if err := s.ShowValue(out, t); err != nil {
		return err
	}
	s.Note("give the key holders the id, and keep the code secret. Each key holder runs: hizo operator approve-access %s", id)
	s.Note("when enough of them have done so, run: %s", enroll)
	return nil
}
