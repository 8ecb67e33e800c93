package policy

import (
	"strings"

	"github.com/cedar-policy/cedar-go/types"
	"github.com/cedar-policy/cedar-go/x/exp/ast"

	"github.com/hizo/hizo/api/name"
)

// Statement summarizes the scope of one permit or forbid statement, without its conditions.
type Statement struct {
	ID      string
	Forbid  bool
	Actions []Action // nil if the statement does not limit the action

	// At most one of the next four fields is set. If none is, the statement covers all principals.
	Principal name.Principal
	Role      string
	Home      string    // vault of the workloads that the statement covers
	Kind      name.Kind // all users or all workloads

	Vault string // vault of the resources, if the statement names one
	Name  string // path or name of the only resource in that vault, if any

	// Names holds all users, workloads and vaults that the statement mentions, also in conditions,
	// as "user/NAME", "workload/VAULT/NAME" and "vault/NAME".
	Names []string
}

// Statements summarizes the statements of a valid policy.
func Statements(source Source) (out []Statement, _ error) {
	list, err := parse(source.Name, source.Text)
	for n, p := range list {
		r := newRule(statementID(source.Name, n, len(list)), p)
		s := Statement{ID: r.id, Forbid: r.forbid}
		for _, uid := range namedActions(r.tree) {
			s.Actions = append(s.Actions, Action(uid.ID))
		}
		s.setPrincipal(r.tree.Principal)
		if uid, _ := r.resourceScope(); vaultNamedBy(uid) != "" {
			s.Vault, s.Name, _ = strings.Cut(string(uid.ID), "/")
		}
		for uid := range entities(r.tree) {
			if kind := principalKinds[uid.Type]; kind != "" {
				s.Names = append(s.Names, string(kind)+"/"+string(uid.ID))
			} else if vault := vaultNamedBy(uid); vault != "" {
				s.Names = append(s.Names, "vault/"+vault)
			}
		}
		out = append(out, s)
	}
	return out, err
}

var principalKinds = map[types.EntityType]name.Kind{typeUser: name.KindUser, typeWorkload: name.KindWorkload}

// vaultNamedBy returns the name of the entity if it is a vault, or else the name of the vault that
// contains it. It returns "" for workloads and for entities that are in no vault.
func vaultNamedBy(uid types.EntityUID) string {
	if (Resource{uid: uid}).Kind() == "" {
		return ""
	}
	return name.VaultOf(string(uid.ID))
}

func (s *Statement) setPrincipal(scope ast.IsScopeNode) {
	var uid types.EntityUID
	switch scope := scope.(type) {
	case ast.ScopeTypeIs:
		s.Kind = principalKinds[scope.Type]
	case ast.ScopeTypeEq:
		uid = scope.Entity
	case ast.ScopeTypeIn:
		uid = scope.Entity
	case ast.ScopeTypeIsIn:
		uid = scope.Entity
	}
	switch id := string(uid.ID); uid.Type {
	case typeRole:
		s.Role = id
	case typeVault:
		s.Home = id
	case typeUser, typeWorkload:
		s.Principal = name.Principal{Kind: principalKinds[uid.Type], Name: id}
	}
}

// namedActions returns the actions in a statement's scope, or nil if it covers all.
func namedActions(tree *ast.Policy) []types.EntityUID {
	switch scope := tree.Action.(type) {
	case ast.ScopeTypeEq:
		return []types.EntityUID{scope.Entity}
	case ast.ScopeTypeIn:
		return []types.EntityUID{scope.Entity}
	case ast.ScopeTypeInSet:
		return scope.Entities
	}
	return nil
}

// AlwaysForbidden reports whether a built-in policy forbids the request in every context. If so, no
// permit statement can allow the request.
func AlwaysForbidden(r Request) bool { return len(ShippedOnly().Reach(r).Forbids) > 0 }
