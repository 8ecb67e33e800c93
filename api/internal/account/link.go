package account

import (
	"fmt"
	"time"

	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/fsm"
)

const linkTTL = 24 * time.Hour

// SignLink sets the expiry and the MAC of a one-time link.
func SignLink(a *gate.Attempt, l fsm.Link) (_ *fsm.Link, err error) {
	l.Expires = a.Now + linkTTL.Milliseconds()
	l.MAC, err = a.MAC(l)
	return &l, err
}

// LinkToProto converts a stored one-time link to its API form.
func LinkToProto(l fsm.Link) *hizov1.Link {
	return &hizov1.Link{
		User: l.User, ExpiresUnix: l.Expires / 1000, Replace: l.Replace,
		Passkey: l.Remaining()&fsm.LinkPasskey != 0, Account: l.Remaining()&fsm.LinkAccount != 0,
		Login: l.Remaining()&fsm.LinkSession != 0,
	}
}

// LinkDetail returns the detail text for the audit record of a new one-time link.
func LinkDetail(l fsm.Link) string {
	o := LinkToProto(l)
	return fmt.Sprintf("link=%x passkey=%t replace=%t account=%t login=%t", l.Hash[:8], o.GetPasskey(), o.GetReplace(),
		o.GetAccount(), o.GetLogin())
}
