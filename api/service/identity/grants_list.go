package identity

import (
	"context"
	"fmt"
	"strings"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/auth/passkey"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/auditquery"
	"github.com/hizo/hizo/api/internal/grant"
	"github.com/hizo/hizo/api/internal/request"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/fsm"
)

// ListGrants lists a principal's grants. A grant is an object that the principal created or
// changed, and that gives access or sends data out of the cluster. The list helps with offboarding,
// because the principal may have kept a credential or left a backdoor. Package fsm defines which
// object types are grants.
func (s *Service) ListGrants(ctx context.Context, req *hizov1.ListGrantsRequest) (*hizov1.ListGrantsResponse, error) {
	p, err := parsePrincipal(req.GetPrincipal())
	if err != nil {
		return nil, err
	}
	action := policy.UserList
	if p.Kind == name.KindWorkload {
		action = policy.WorkloadList
	}
	list := &gate.Call{
		Subjects: []gate.Subject{gate.OnSystem(action)}, Detail: "what " + s.gate.KnownName(p.String()) + " made",
	}
	return gate.Read(ctx, s.gate, list, func(res *gate.Result) (*hizov1.ListGrantsResponse, error) {
		if p.Kind == name.KindNode || res.Store.Index(gate.ObjPrincipal(p)) == 0 {
			return nil, apierror.WithObject(apierror.New(hizov1.ReasonNotFound), string(p.Kind)+" "+p.Name)
		}
		l := grants{store: res.Store, now: res.Now, author: p, policies: map[string]*hizov1.Grant{}}
		for g := range res.Store.GrantsBy(p.String()) {
			describers[g.Kind](&l, g)
		}
		if err := l.findPolicyUses(); err != nil {
			return nil, err
		}
		sorted := request.SortedAfter(l.found, req.GetAfter(), (*hizov1.Grant).GetName)
		items, next := request.FillPage(s.limits.NewPage(s.limits.ListPage), sorted, request.AsIs)
		return &hizov1.ListGrantsResponse{Grants: items, Next: next}, nil
	})
}

// grants collects the rows of a ListGrants response. They describe the objects that one principal,
// the author, created or changed.
type grants struct {
	store    *fsm.Store
	now      int64
	author   name.Principal
	found    []*hizov1.Grant
	policies map[string]*hizov1.Grant // the rows of policies whose last use is not known yet, by policy name

	issuersUsed map[string]int64 // time of last use by issuer name; nil until it is needed
}

// describers maps each of fsm.GrantKinds to a function that adds the ListGrants rows for one stored
// object. The function skips an object that no longer gives access, or that stops giving access
// once its author is disabled.
var describers = map[string]func(*grants, fsm.Grant){
	"secretid":     (*grants).addSecretID,
	"certificate":  (*grants).addCertificate,
	"jointoken":    (*grants).addJoinToken,
	"user":         (*grants).addUser,
	"workload":     (*grants).addWorkload,
	"roles":        (*grants).addRoles,
	"vaultroles":   (*grants).addRoles,
	"share":        (*grants).addShare,
	"ssoaccount":   (*grants).addAccount,
	"passkeys":     (*grants).addPasskeys,
	"claimbinding": (*grants).addBinding,
	"issuer":       (*grants).addIssuer,
	"policy":       (*grants).addPolicy,
	"pipelineuser": (*grants).addPipelineUser,

	"pipeline":    toReview("pipeline", "its runs receive secrets and variables", "hizo pipeline show NAME"),
	"upstream":    toReview("upstream", "brokers send a credential to its server", "hizo upstream show NAME"),
	"rotation":    toReview("rotation", "new values are sent to its target", "hizo rotation status NAME"),
	"leaserole":   toReview("lease-role", "an admin credential is sent to its server", "hizo lease role show NAME"),
	"delegation":  toReview("delegation", "the vault's rotations and leases reach its allowlist", "hizo vault list"),
	"sink":        toReview("sink", "audit records are sent to it", "hizo audit sink status NAME"),
	"sinkchange":  toReview("sink-change", "changes where audit records go", "hizo audit sink cancel NAME"),
	"sso":         toReview("sso", "the provider's accounts log in as users", "hizo auth sso show"),
	"idprovider":  toReview("id-token-issuer", "other services trust its ID tokens", "hizo auth id-token show"),
	"idaudiences": toReview("id-token-audiences", "the pipeline's runs get ID tokens", "hizo auth id-token show"),
	"member":      toReview("node", "the node stores the cluster's data", "hizo cluster members"),
	"operators":   toReview("key-holders", "their shares unseal the cluster", "hizo operator shares"),
}

// toReview returns a function for the describers map. The function lists a grant for manual review,
// because RevokeGrant cannot revoke it. The placeholder NAME in command is replaced with the
// grant's name.
func toReview(kind, allows, command string) func(*grants, fsm.Grant) {
	return func(l *grants, g fsm.Grant) {
		l.review(strings.TrimSuffix(kind+"/"+g.Name, "/"), allows, strings.Replace(command, "NAME", g.Name, 1))
	}
}

// review adds a grant to the list for manual review. A person has to decide about such a grant,
// because colleagues or jobs may depend on it.
func (l *grants) review(grant, allows, command string) {
	l.found = append(l.found, &hizov1.Grant{Name: grant, Allows: allows, Command: command})
}

// revocable adds g to the list, and marks it as a grant that RevokeGrant can revoke.
func (l *grants) revocable(g *hizov1.Grant) {
	g.Revocable, g.Command = true, "hizo user disable "+l.author.Name+" --revoke "+g.GetName()
	l.found = append(l.found, g)
}

func (l *grants) isAuthor(principal string) bool { return principal == l.author.String() }

func (l *grants) lastUsed(object string) int64 { return l.store.Origin(object).Used / 1000 }

func (l *grants) addSecretID(g fsm.Grant) {
	id := g.Object.(*fsm.SecretID)
	until, allows := id.Expires, "workload/"+id.Workload+" logs in once"
	if id.Used {
		token, _ := l.store.Token(id.UsedToken)
		until = max(token.Expires, l.store.LeasesUntil(id.UsedToken), id.RetryUntil())
		allows = "workload/" + id.Workload + " has logged in"
	}
	if id.Uses != 0 {
		allows = fmt.Sprintf("workload/%s logs in: %d of %d times so far", id.Workload, id.Logins, id.Uses)
		if id.Logins > 0 {
			until = id.KeptUntil() // tokens issued through the secret id may stay valid until then
		}
	}
	if until > l.now {
		l.revocable(&hizov1.Grant{
			Name: grantName(grantSecretID, id.Hash), Allows: allows, ExpiresUnix: until / 1000,
			UsedUnix: l.lastUsed(fsm.ObjSecretID(id.Hash)),
		})
	}
}

func (l *grants) addCertificate(g fsm.Grant) {
	if c := g.Object.(*fsm.Certificate); c.Expires > l.now && !l.isAuthor(c.Principal) {
		l.revocable(&hizov1.Grant{
			Name: grantName(grantCertificate, c.Key), Allows: c.Principal + " logs in",
			ExpiresUnix: c.Expires / 1000, UsedUnix: l.lastUsed(fsm.ObjCertificate(c.Key)),
		})
	}
}

func (l *grants) addJoinToken(g fsm.Grant) {
	if j := g.Object.(*fsm.JoinToken); !j.Used && j.Expires > l.now {
		l.revocable(&hizov1.Grant{
			Name: grantName(grantJoinToken, j.Hash), Allows: "node/" + j.Node + " asks to join",
			ExpiresUnix: j.Expires / 1000,
		})
	}
}

// addUser lists a user as a grant, because the user could be a second account of the author. If the
// author was the last to set the user's password, addUser also lists the password. It does so even
// for a disabled user, because the password works again once the user is re-enabled.
func (l *grants) addUser(g fsm.Grant) {
	u, object := g.Object.(*fsm.User), fsm.ObjUser(g.Name)
	if l.isAuthor(object) {
		return
	}
	if !u.Disabled {
		l.review(object, "the user logs in, and could be a second account", "hizo user show "+u.Name)
	}
	if len(u.Password) > 0 && l.isAuthor(l.store.Origin(object).By) {
		l.revocable(&hizov1.Grant{
			Name: grantPassword + "/" + u.Name, Allows: object + " logs in with a password that another user set",
			UsedUnix: l.lastUsed(object),
		})
	}
}

func (l *grants) addWorkload(g fsm.Grant) {
	if !g.Object.(*fsm.Workload).Disabled {
		l.review(fsm.ObjWorkload(g.Name), "the workload logs in", "hizo workload show "+g.Name)
	}
}

func (l *grants) addRoles(g fsm.Grant) {
	bindings := l.store.Roles(g.Name)
	if vault, principal, _ := strings.Cut(g.Name, "/"); g.Kind == "vaultroles" {
		bindings = l.store.VaultRoles(vault, principal)
	}
	for _, b := range bindings {
		if !l.isAuthor(b.By) || l.isAuthor(b.Principal) {
			continue
		}
		holder := strings.TrimPrefix(b.Principal, "user/")
		grant, command := "role/"+b.Role+"/"+holder, "hizo role revoke "+b.Role+" "+name.ShellWord(holder)
		if b.Vault != "" {
			grant, command = grant+"@"+b.Vault, command+" --vault "+b.Vault
		}
		if b.Path != "" {
			grant, command = grant+"/"+b.Path, command+" --path "+b.Path
		}
		l.review(grant, b.Principal+" has the "+describeRole(&b), command)
	}
}

func (l *grants) addShare(g fsm.Grant) {
	s := g.Object.(*fsm.Share)
	what := grant.SharedResource(s.ShareName)
	l.review("share/"+strings.TrimSuffix(g.Name, "/"), "the jobs of the vault "+s.With+" can use "+what,
		"hizo vault share remove "+what+" --with "+s.With)
}

func (l *grants) addPipelineUser(g fsm.Grant) {
	if u := g.Object.(*fsm.PipelineUser); !l.isAuthor(u.Principal) {
		pipeline := u.Vault + "/" + u.Pipeline
		l.review("pipeline-user/"+g.Name, u.Principal+" runs the pipeline "+pipeline,
			"hizo pipeline disallow "+pipeline+" "+name.ShellWord(u.Principal))
	}
}

// addAccount lists a single sign-on account that was bound to a user through a one-time link that
// the author created. The author could have used the link to bind their own account to someone
// else's identity.
func (l *grants) addAccount(g fsm.Grant) {
	if object := fsm.ObjUser(g.Name); !l.isAuthor(object) {
		l.revocable(&hizov1.Grant{
			Name:     grantAccount + "/" + g.Name,
			Allows:   fmt.Sprintf("the account %q logs in as %s", g.Object.(*fsm.SSOAccount).Subject, object),
			UsedUnix: l.lastUsed(fsm.ObjSSOAccount(g.Name)),
		})
	}
}

// addPasskeys is like addAccount, for the passkeys of one user.
func (l *grants) addPasskeys(g fsm.Grant) {
	for _, k := range g.Object.(*fsm.Passkeys).Keys {
		if object := fsm.ObjUser(g.Name); l.isAuthor(k.LinkBy) && !l.isAuthor(object) {
			l.revocable(&hizov1.Grant{
				Name:   grantPasskey + "/" + g.Name + "/" + passkey.ID(k.Key),
				Allows: "signs the reveals and changes of " + object + " in the web UI",
			})
		}
	}
}

func (l *grants) addBinding(g fsm.Grant) {
	b := g.Object.(*fsm.ClaimBinding)
	l.revocable(&hizov1.Grant{
		Name: grantBinding + "/" + b.Name, Allows: "machines of issuer/" + b.Issuer + " log in as workload/" + b.Workload,
		UsedUnix: l.lastUsed(fsm.ObjClaimBinding(b.Name)),
	})
}

func (l *grants) addIssuer(g fsm.Grant) {
	if l.issuersUsed == nil {
		l.issuersUsed = map[string]int64{}
		for _, b := range l.store.ClaimBindings() {
			l.issuersUsed[b.Issuer] = max(l.issuersUsed[b.Issuer], l.lastUsed(fsm.ObjClaimBinding(b.Name)))
		}
	}
	l.revocable(&hizov1.Grant{
		Name: grantIssuer + "/" + g.Name, Allows: "its signatures say which machine is which",
		UsedUnix: l.issuersUsed[g.Name],
	})
}

// addPolicy lists a policy as a grant. It skips a policy that contains only forbid statements.
func (l *grants) addPolicy(g fsm.Grant) {
	p := g.Object.(*fsm.Policy)
	if permits, _, err := policy.Permits(policy.Source{Name: p.Name, Text: p.Text}); permits || err != nil {
		l.policies[p.Name] = &hizov1.Grant{
			Name: grantPolicy + "/" + p.Name, Allows: "permits what `hizo policy show " + p.Name + "` shows",
		}
		l.revocable(l.policies[p.Name])
	}
}

// findPolicyUses searches the audit log for the most recent use of each policy in l.policies. Every
// audit record names the policies that allowed or denied its request.
func (l *grants) findPolicyUses() error {
	size := l.store.AuditSize()
	for rec, err := range l.store.AuditRecordsBackward(size-min(size, auditquery.SearchBudget), size) {
		if err != nil || len(l.policies) == 0 {
			return err
		}
		for _, statement := range rec.Policies {
			if g := l.policies[policy.PolicyOf(statement)]; g != nil {
				g.UsedUnix = rec.Time / 1000
				delete(l.policies, policy.PolicyOf(statement))
			}
		}
	}
	return nil
}
