package web

import (
	"slices"
	"strings"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
)

const secretReleases = 20 // number of rows in the "Who was given it" table

func (h *handler) secretRoutes() {
	h.screen("/secret", screen{template: "secret", load: loadSecret, live: true})
	for path, do := range map[string]func(*request, name.Resource) (outcome, error){
		"reveal": secretReveal, "set": secretSet, "rotate": secretRotate, "pause": secretPause, "resume": secretResume,
		"grant": secretGrant, "take": secretRevokeAccess, "draft": secretDryRunPolicy, "policy": secretPutPolicy,
		"preview": secretPreview, "version": secretChangeVersion,
	} {
		h.action("/secret/"+path, action{do: func(r *request) (outcome, error) {
			of, err := name.ParseResource(r.get("name"))
			if err != nil {
				return outcome{}, err
			}
			return do(r, of)
		}})
	}
}

// secretView is the data of the Secret screen. Each section has its own error, so that one failure
// does not hide the others.
type secretView struct {
	viewer
	Name     string
	Engineer bool                     // in the secret's vault
	Writes   bool                     // also true for a SecurityEngineer
	Metadata bool                     // whether the user can see the rotation, and who has access
	Watches  bool                     // whether the user's roles or a policy might allow listing the consumers
	Versions *hizov1.VersionsResponse // newest first

	Rotation     *hizov1.Rotation // nil if the secret has no rotation
	LastAttempt  *hizov1.Attempt
	RotationErr  error
	Consumers    *hizov1.ListConsumersResponse
	ConsumersErr error

	// The following fields are not updated live, because loading them is expensive or must be
	// audited.
	Fields    *hizov1.FieldsResponse
	FieldsErr error
	Access    *hizov1.WhoCanResponse
	AccessErr error
	Given     *hizov1.WhoResponse
	GivenErr  error
}

func loadSecret(r *request) (page, error) {
	of, err := name.ParseResource(r.get("name"))
	if err != nil {
		return page{}, err
	}
	v := &secretView{
		viewer: r.viewer, Name: of.String(), Engineer: r.hasRoleIn(of.Vault, "SecurityEngineer"),
		Metadata: r.Sees(of.Vault),
	}
	v.Writes, v.Watches = v.Engineer || r.isWriterOf(of), v.Metadata || r.hasRoleIn(of.Vault, "PipelineOwner")
	secrets := hizov1.NewSecretServiceClient(r.conn)
	if v.Versions, err = secrets.Versions(r.ctx, &hizov1.VersionsRequest{Vault: of.Vault, Path: of.Path}); err != nil {
		// Show the rotation even if the secret has no version yet. The rotation may be failing to
		// create the first version.
		if reasonOf(err) == hizov1.ReasonNotFound && v.Metadata {
			v.loadRotation(r, of)
		}
		if v.Rotation == nil {
			return page{}, err
		}
	} else if v.Metadata {
		v.loadRotation(r, of)
	}
	slices.SortFunc(v.Versions.GetItems(), func(a, b *hizov1.VersionsResponse_Item) int {
		return int(b.Version) - int(a.Version)
	})
	commands := []string{command("hizo secret versions", v.Name)}
	if v.Watches {
		v.Consumers, v.ConsumersErr = secretConsumers(r, of)
		commands = append(commands, command("hizo secret consumers", v.Name))
	}
	if v.Writes && !r.live {
		v.Fields, v.FieldsErr = secrets.Fields(r.ctx, &hizov1.FieldsRequest{
			Refs: []*hizov1.FieldsRequest_Ref{{Vault: of.Vault, Path: of.Path}},
		})
	}
	if v.Metadata && !r.live {
		v.Access, v.AccessErr = hizov1.NewPolicyServiceClient(r.conn).Who(r.ctx,
			&hizov1.WhoCanRequest{Resource: v.Name})
		v.Given, v.GivenErr = hizov1.NewAuditServiceClient(r.conn).Who(r.ctx,
			&hizov1.WhoRequest{Resource: v.Name, Limit: secretReleases})
	}
	if v.Engineer {
		commands = append(commands, command("hizo secret get", v.Name, "--field", "FIELD", "--reason", "REASON"),
			command("hizo rotation run", v.Name, "--wait"))
	}
	if v.Writes {
		commands = append(commands, command("hizo secret set", v.Name, "FIELD"))
	}
	if v.Metadata {
		commands = append(commands, command("hizo policy who", v.Name), command("hizo audit who", v.Name))
	}
	return page{
		Title: "Secret " + v.Name, Question: "Who can get this value and why, who has it, and is it changing?",
		Commands: commands, Data: v,
	}, nil
}

func secretConsumers(r *request, of name.Resource) (*hizov1.ListConsumersResponse, error) {
	return hizov1.NewWatchServiceClient(r.conn).ListConsumers(r.ctx,
		&hizov1.ListConsumersRequest{Vault: of.Vault, Path: of.Path})
}

func (v *secretView) loadRotation(r *request, of name.Resource) {
	rotations := hizov1.NewRotationServiceClient(r.conn)
	v.Rotation, v.RotationErr = rotations.Get(r.ctx, &hizov1.GetRotationRequest{Vault: of.Vault, Path: of.Path})
	if reasonOf(v.RotationErr) == hizov1.ReasonNotFound {
		v.RotationErr = nil
	}
	if v.Rotation.GetStage() == "idle" && v.Rotation.GetAttempts() > 0 {
		history, err := rotations.History(r.ctx, &hizov1.RotationRequest{Vault: of.Vault, Path: of.Path})
		if v.RotationErr = err; len(history.GetAttempts()) > 0 {
			v.LastAttempt = history.Attempts[0]
		}
	}
}

// accessRow is a row of the table "Who can get it".
type accessRow struct {
	*hizov1.AccessPath
	Address string // URL of the principal's screen; empty if there is none that the user can see
	// Vault and Path are set if the access comes from a role in a vault. Path is set only if the
	// role is limited to a path.
	Vault, Path string
	Revocable   bool // whether the user can end this access
}

func (v viewer) accessRows(paths []*hizov1.AccessPath, secret string) (rows []accessRow) {
	for _, p := range paths {
		row, decides := accessRow{AccessPath: p}, ""
		if who, err := name.ParsePrincipal(p.Principal); err == nil && v.Sees(who.Vault()) {
			row.Address = link("/identity", "name", p.Principal)
		}
		switch i := strings.LastIndex(p.RevokeCommand, " --vault "); {
		case p.Kind == "role" && i >= 0:
			row.Vault = name.VaultOf(secret)
			_, row.Path, _ = strings.Cut(p.RevokeCommand[i:], " --path ")
			decides = row.Vault
		case p.Kind == "pipeline":
			decides = name.VaultOf(p.Name)
		case p.Kind == "share":
			decides = name.VaultOf(secret)
		}
		row.Revocable = v.hasRoleIn(decides, "SecurityEngineer")
		rows = append(rows, row)
	}
	return rows
}

// Paths returns the ways in which the secret can be accessed.
func (v *secretView) Paths() []accessRow { return v.accessRows(v.Access.GetPaths(), v.Name) }

// PutsPolicies reports whether the user can change policies, which are cluster-wide.
func (v *secretView) PutsPolicies() bool { return v.hasRole("SecurityEngineer") }

type secretStep struct {
	stage         string // stage of the rotation during which this step runs
	Text          string
	Done, Current bool
}

// Steps returns the progress of the running rotation attempt. If no attempt is running, Steps
// describes the last attempt, but only if that attempt finished.
func (v *secretView) Steps() []secretStep {
	steps := []secretStep{
		{stage: "requested", Text: "Generate a value"}, {
			stage: "staged", Text: "Set it at the server",
		}, {stage: "applied", Text: "Log in with it"},
		{stage: "verified", Text: "Hand it out"}, {
			stage: "promoted", Text: "Let consumers move",
		}, {stage: "retiring", Text: "Revoke the old value"},
	}
	at := slices.IndexFunc(steps, func(s secretStep) bool { return s.stage == v.Rotation.GetStage() })
	for i := range steps {
		steps[i].Done, steps[i].Current = i < at || v.LastAttempt.GetOutcome() == "finished", i == at
	}
	return steps
}

// Moved returns the number of the secret's active consumers (n.Alive), and how many of them use the
// current version (n.Current).
func (v *secretView) Moved() (n struct{ Current, Alive int }) {
	for _, c := range v.Consumers.GetConsumers() {
		if !c.Stale {
			if n.Alive++; c.Version >= c.Current {
				n.Current++
			}
		}
	}
	return n
}

// Waiting reports whether the rotation keeps the old value valid because consumers still use it.
func (v *secretView) Waiting() bool {
	return v.Rotation.GetStage() == "promoted" && v.Rotation.GetWaitForConsumers() && len(v.Rotation.GetLagging()) > 0
}

// RotationCommands returns example commands that set up a rotation. It returns one command per kind
// of target server, because the UI does not know which kind the secret is for.
func (v *secretView) RotationCommands() map[string]string {
	set := command("hizo rotation set", v.Name, "--every", "720h", "--wait-for-consumers", "--target")
	commands := map[string]string{"No server: a random value": set + " generated --field FIELD"}
	for server, target := range map[string]string{
		"PostgreSQL": "postgresql", "MariaDB": "mariadb", "MySQL": "mysql", "Redis": "redis", "LDAP": "ldap",
		"RabbitMQ": "rabbitmq",
	} {
		commands[server] = set + " " + target + " --option host=HOST --option admin=VAULT/PATH"
	}
	return commands
}

// Unix turns milliseconds into seconds.
func (*secretView) Unix(ms int64) int64 { return ms / 1000 }
