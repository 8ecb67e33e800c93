package settings

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"unicode"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
)

// Vault holds a vault's settings and the shares that it gives.
type Vault struct {
	MaxAge Duration            `yaml:"max-age" default:"0s" help:"Warn about fields that have not changed for this long."`
	Shares map[string][]string `yaml:"shares" help:"The receiving vaults, by shared resource. A removed entry revokes."`
}

func (v *Vault) check(c checker) {
	for resource, all := range v.Shares {
		c.require(name.HasReference(resource) && targetOf(resource).name != "" && !strings.ContainsAny(resource, "#@"),
			"expected hizo://VAULT, or a reference without a field, such as hizo://VAULT/PATH", "shares", resource)
		c.referInVault(targetOf(resource), "shares", resource)
		for _, with := range all {
			c.refer(id{"vaults", with}, "shares", resource, with)
			c.require(with != c.name, "a vault needs no share with itself: name the receiver", "shares", resource, with)
		}
	}
}

// targetOf returns the object that a reference or a share refers to.
func targetOf(reference string) id {
	reference, _, _ = strings.Cut(reference, "#")
	if rest, ok := strings.CutPrefix(reference, name.LeaseScheme); ok {
		return id{"lease-roles", rest}
	}
	if rest, ok := strings.CutPrefix(reference, name.ConnectScheme); ok {
		return id{"upstreams", rest}
	}
	object, _, _ := strings.Cut(strings.TrimPrefix(reference, name.Scheme), "@")
	if !strings.Contains(object, "/") {
		return id{"vaults", object}
	}
	return id{"secrets", object}
}

// reaches reports whether the jobs of a vault may use a reference. It assumes so if the reference's vault
// is not in c.
func (c *Config) reaches(vault, reference string) bool {
	_, owner := sharedResource(reference)
	v := c.Vaults[owner]
	return v == nil || owner == vault || isShared(v.Shares, reference, vault)
}

// sharedResource returns the name under which the target of a reference is shared, and its vault.
func sharedResource(reference string) (resource, owner string) {
	scheme, _, _ := strings.Cut(reference, "://")
	object := targetOf(reference).name
	return scheme + "://" + object, name.VaultOf(object)
}

// isShared reports whether shares, in the form of Vault.Shares, let the jobs of a vault use a reference.
func isShared(shares map[string][]string, reference, vault string) bool {
	resource, owner := sharedResource(reference)
	return slices.Contains(shares[resource], vault) || slices.Contains(shares[name.Scheme+owner], vault)
}

func (s *state) readShares(ctx context.Context, vault string) error {
	list, err := s.cl.Vaults().ListShares(ctx, &hizov1.ListSharesRequest{Vault: vault})
	for _, share := range list.GetShares() {
		resource, shares := share.GetResource(), s.Vaults[vault].Shares
		if share.GetWith() == vault {
			shares = s.received
		}
		shares[resource] = append(shares[resource], share.GetWith())
	}
	return err
}

// interimVault keeps the shares that both have. The cluster does not remove the share of an object while
// the whole vault is shared with the same receiver, so that share is then also removed, and added again.
func (p *Plan) interimVault(n string, old, next *Vault) *Vault {
	if old == nil {
		return nil
	}
	kept, losers := map[string][]string{}, []string(nil)
	for resource, with := range old.Shares {
		kept[resource] = intersection(with, next.Shares[resource])
		losers = append(losers, without(with, kept[resource])...)
	}
	for _, with := range intersection(kept[name.Scheme+n], losers) {
		p.note("the share of vault %s with %s is removed and added again, which revokes its leases", n, with)
	}
	kept[name.Scheme+n] = without(kept[name.Scheme+n], losers)
	return &Vault{MaxAge: old.MaxAge, Shares: kept}
}

func (p *Plan) writeVault(n string, old, next *Vault) {
	old, calls, whole := cmp.Or(old, &Vault{}), p.cl.Vaults(), []string{name.Scheme + n}
	if next.MaxAge != old.MaxAge {
		add(p, "set the maximum age of vault "+n, calls.SetMaxAge,
			&hizov1.SetMaxAgeRequest{Name: n, MaxAgeSeconds: next.MaxAge.seconds()})
	}
	for _, resource := range append(whole, without(union(keys(old.Shares), keys(next.Shares)), whole)...) {
		for _, with := range without(old.Shares[resource], next.Shares[resource]) {
			add(p, "stop sharing "+resource+" with "+with, calls.RemoveShare,
				&hizov1.ShareRequest{Resource: resource, With: with})
		}
		for _, with := range without(next.Shares[resource], old.Shares[resource]) {
			add(p, "share "+resource+" with "+with, calls.AddShare,
				&hizov1.ShareRequest{Resource: resource, With: with})
		}
	}
}

// Secret is the metadata of a secret.
type Secret struct {
	Owner       string `yaml:"owner" help:"The person or team that renews the secret."`
	Description string `yaml:"description" help:"What the secret is for."`
}

func (s *Secret) check(c checker) {
	c.refer(c.id) // the files do not create it
	oneLine := !strings.ContainsFunc(s.Owner+s.Description, unicode.IsControl)
	c.require(oneLine && len(s.Owner) <= 128 && len(s.Description) <= 512,
		"owner and description are one line of at most 128 and 512 bytes: shorten them")
}

func (s *state) readSecrets(ctx context.Context, vault string) error {
	for req := (&hizov1.ListSecretsRequest{Vault: vault}); ; {
		page, err := s.cl.Secrets().List(ctx, req)
		for _, item := range page.GetItems() {
			s.Secrets[vault+"/"+item.GetPath()] = &Secret{Owner: item.GetOwner(), Description: item.GetDescription()}
			req.After = item.GetPath()
		}
		if req.Continuation = page.GetContinuation(); !page.GetMore() || len(page.GetItems()) == 0 {
			return err
		}
	}
}

func (p *Plan) writeSecret(n string, _, next *Secret) {
	vault, path, _ := strings.Cut(n, "/")
	add(p, "annotate secret "+n, p.cl.Secrets().PutMetadata, &hizov1.PutMetadataRequest{
		Vault: vault, Path: path, MustExist: true, Owner: &next.Owner, Description: &next.Description,
	})
}
