package policy

import (
	"slices"

	"github.com/hizo/hizo/api/name"
)

// The roles. A user may have several roles, and may do everything that one of them permits.
const (
	SecurityEngineer = "SecurityEngineer"
	Operator         = "Operator"
	Auditor          = "Auditor"
	PipelineOwner    = "PipelineOwner"
	Writer           = "Writer"
)

// Roles returns every role.
func Roles() []string { return []string{SecurityEngineer, Operator, Auditor, PipelineOwner, Writer} }

// IsRole reports whether role exists.
func IsRole(role string) bool { return slices.Contains(Roles(), role) }

// RoleMask returns a set of roles as a bit mask, in which bit i stands for Roles()[i]. It ignores
// names that are not roles.
func RoleMask(roles []string) (mask uint8) {
	for i, role := range Roles() {
		if slices.Contains(roles, role) {
			mask |= 1 << i
		}
	}
	return mask
}

// CanHold reports whether p can be given the role in a vault, or cluster-wide if vault is "".
//
// Only an individual user can be a SecurityEngineer, not a workload or a single sign-on group. As a
// result, neither a job nor the administrator of the single sign-on provider can ever reveal secret
// values.
func CanHold(p name.Principal, role, vault string) bool {
	switch role {
	case SecurityEngineer:
		return p.Kind == name.KindUser
	case Operator, Auditor:
		return p.Kind == name.KindUser && vault == ""
	case PipelineOwner:
		return p.Kind == name.KindUser || p.Kind == name.KindGroup && vault != ""
	case Writer:
		return vault != "" && (p.Kind == name.KindUser || p.Kind == name.KindGroup || p.Vault() == vault)
	}
	return false
}
