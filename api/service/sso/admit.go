package sso

import (
	"crypto/sha256"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/auth/issuer"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/crypto/aad"
	"github.com/hizo/hizo/fsm"
)

// This file creates users automatically. When a member of a group in SSOProvider.Admit first logs
// in, Hizo creates a user without roles for that account. The account can log in only while it
// remains in one of those groups.

func checkAdmit(p *fsm.SSOProvider) error {
	switch {
	case len(p.Admit) > 0 && p.GroupsClaim == "":
		return apierror.Invalid("admit", "name the claim that lists the groups: add --groups-claim")
	case len(p.Admit) > issuer.MaxGroups:
		return apierror.Invalid("admit", "name at most %d groups", issuer.MaxGroups)
	}
	for _, group := range p.Admit {
		if _, err := name.Group(group); err != nil {
			return err
		}
	}
	return nil
}

// admittingGroup returns the first group in `admit` that the account belongs to, as "group/NAME".
// If there is none, it returns the reason for denying the login.
func admittingGroup(admit []string, a *issuer.Account) (string, issuer.Why) {
	for _, group := range admit {
		if slices.Contains(a.Groups, group) {
			return name.Principal{Kind: name.KindGroup, Name: group}.String(), ""
		}
	}
	if len(admit) > 0 && len(a.Groups) == 0 {
		return "", whyNoGroups
	}
	return "", whyNotAdmitted
}

var nameWord = regexp.MustCompile(`[a-z0-9]+`)

// newUserName returns the name for a user that is created at an account's first login, such as
// "erin-3f9a2c1d". The suffix is a hash of the issuer and the subject. People can often choose
// their own name at the provider. Without the suffix, they could pick a name to which a
// SecurityEngineer or a policy grants access.
func newUserName(issuerURL string, a *issuer.Account) string {
	const maxPrefix = 32 // bytes
	local, _, _ := strings.Cut(strings.ToLower(a.Username), "@")
	prefix := strings.Join(nameWord.FindAllString(local, maxPrefix), "-")
	if prefix = strings.TrimRight(prefix[:min(len(prefix), maxPrefix)], "-"); prefix == "" {
		prefix = "sso"
	}
	hash := sha256.Sum256(aad.Tuple("hizo/sso/user/v1", []byte(issuerURL), []byte(a.Subject)))
	return fmt.Sprintf("%s-%x", prefix, hash[:4])
}
