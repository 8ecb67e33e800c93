package issuer

import (
	"slices"
	"strings"

	"github.com/hizo/hizo/api/name"
)

// MaxGroups is the maximum number of groups in an ID token.
const MaxGroups = 256

// Reasons for rejecting the groups in an ID token.
const (
	TooManyGroups Why = "the account is in too many groups"
	BadGroups     Why = "the groups claim is neither a string nor a list of strings"
)

// readGroups returns the group names in a claim, sorted. A missing claim means no groups, because
// Keycloak and other providers omit the claim if the list is empty. readGroups skips names that are
// invalid according to name.Group, since nothing can be granted to such groups.
func readGroups(claims map[string]any, claim string) ([]string, error) {
	if claim == "" {
		return nil, nil
	}
	var list []any
	switch value := findClaim(claims, claim).(type) {
	case nil:
		// If a user is in more than 200 groups, Entra ID omits the groups claim. It signals the
		// omission with "_claim_names" or "hasgroups", which Microsoft calls the groups overage
		// claim.
		if findClaim(claims, "_claim_names."+claim) != nil || claim == "groups" && claims["hasgroups"] == true {
			return nil, reject(TooManyGroups)
		}
	case []any:
		list = value
	default:
		list = []any{value}
	}
	var groups []string
	for _, element := range list {
		group, ok := element.(string)
		if !ok {
			return nil, reject(BadGroups)
		}
		if _, err := name.Group(group); err == nil {
			groups = append(groups, group)
		}
	}
	slices.Sort(groups)
	if groups = slices.Compact(groups); len(groups) > MaxGroups {
		return nil, reject(TooManyGroups)
	}
	return groups, nil
}

// findClaim returns the value of the claim named path, or nil. It first looks for a claim with
// exactly that name. If there is none, it treats path as a dot-separated path into nested objects,
// such as Keycloak's realm_access.roles.
func findClaim(claims map[string]any, path string) any {
	if value, ok := claims[path]; ok {
		return value
	}
	first, rest, _ := strings.Cut(path, ".")
	if inner, ok := claims[first].(map[string]any); ok {
		return findClaim(inner, rest)
	}
	return nil
}
