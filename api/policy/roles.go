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
)

// Roles returns every role.
func Roles() []string { return []string{SecurityEngineer, Operator, Auditor, PipelineOwner} }

// IsRole reports whether role exists.
func IsRole(role string) bool { return slices.Contains(Roles(), role) }

// CanHold reports whether principals of a kind can have roles. Workloads cannot, because the
// SecurityEngineer role would let them reveal values.
func CanHold(kind name.Kind) bool { return kind == name.KindUser }

// CanGrant reports whether a caller with the given roles may grant and revoke a role. Only
// SecurityEngineers may. Revoking the role of the last SecurityEngineer is prevented by the state
// machine, not here.
func CanGrant(granter []string, role string) bool {
	return IsRole(role) && slices.Contains(granter, SecurityEngineer)
}
