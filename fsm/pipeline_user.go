package fsm

import "strings"

// PipelineUser lets a person run a pipeline under their own login. It is no part of the Pipeline,
// because Apply has no key for a new MAC, and must remove the grant when the user is disabled.
// Deleting the pipeline removes it too.
type PipelineUser struct {
	Vault, Pipeline string
	Principal       string // "user/alice"
	MAC             []byte
	Changed         uint64
}

// PipelineUsersSet allows users to run a pipeline, or with Remove takes that back and revokes the
// leases of their runs.
type PipelineUsersSet struct {
	Users  []PipelineUser
	Remove bool
}

// MaxPipelineUsers is how many people may run one pipeline.
const MaxPipelineUsers = 256

const prefixPipelineUser = "pipelineuser/"

// ObjPipelineUser names the grant of a pipeline to a user.
func ObjPipelineUser(vault, pipeline, principal string) string {
	return prefixPipelineUser + vault + "/" + pipeline + "/" + principal
}

func (u *PipelineUser) changed() uint64 { return u.Changed }
func (u *PipelineUser) name() string    { return ObjPipelineUser(u.Vault, u.Pipeline, u.Principal) }

// MACDomain implements MACed.
func (PipelineUser) MACDomain() string { return "hizo/mac/pipelineuser/1" }

// MACBody implements MACed. It covers both names.
func (u PipelineUser) MACBody() []byte {
	return tuple(nil).text(u.Vault).text(u.Pipeline).text(u.Principal)
}

// PipelineUser returns the grant of a pipeline to a user.
func (s *Store) PipelineUser(vault, pipeline, principal string) (PipelineUser, bool) {
	return read[PipelineUser](s, ObjPipelineUser(vault, pipeline, principal))
}

// PipelineUsers lists the people who may run a pipeline, by name.
func (s *Store) PipelineUsers(vault, pipeline string) []PipelineUser {
	return list[PipelineUser](s, ObjPipelineUser(vault, pipeline, ""))
}

func isUser(principal string) bool {
	return isPrincipal(principal) && strings.HasPrefix(principal, "user/")
}

// apply takes users of one pipeline only.
func (b *PipelineUsersSet) apply(t *tx) outcome {
	if len(b.Users) == 0 || len(b.Users) > MaxPipelineUsers {
		return reject(CodeInvalid)
	}
	vault, pipeline := b.Users[0].Vault, b.Users[0].Pipeline
	if t.lookup(ObjPipeline(vault, pipeline)) == nil {
		return reject(CodeNotFound)
	}
	for _, u := range b.Users {
		switch {
		case u.Vault != vault || u.Pipeline != pipeline || !isUser(u.Principal):
			return reject(CodeInvalid)
		case b.Remove:
			t.del(u.name())
			t.revokeLeases(leasesOfPipelineUser, vault+"/"+pipeline+"/"+u.Principal)
		case t.enabled(u.Principal) != CodeOK:
			return reject(t.enabled(u.Principal))
		default:
			u.Changed = t.index
			t.put(u.name(), &u)
		}
	}
	if len(all[PipelineUser](t, ObjPipelineUser(vault, pipeline, ""))) > MaxPipelineUsers {
		return reject(CodeLimit)
	}
	return done()
}

// removePipelineGrants removes all grants of pipelines to a principal. Whoever gets its name later starts
// without them.
func (t *tx) removePipelineGrants(principal string) {
	for name, o := range t.scan(prefixPipelineUser) {
		if o.(*PipelineUser).Principal == principal {
			t.del(name)
		}
	}
}
