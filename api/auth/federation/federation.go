// Package federation decides which workload identity a machine may log in as, based on the claims
// that an identity provider makes about the machine.
//
// The replicated state holds issuers (trusted identity providers) and bindings (rules that map
// claims to workloads). This package compiles and caches both. An issuer is recompiled only when
// its record changes, so that the issuer's public keys stay cached. A record is ignored if it has
// an invalid MAC or fails to compile.
package federation

import (
	"context"
	"crypto/x509"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hizo/hizo/api/auth/issuer"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/crypto/keyring"
	"github.com/hizo/hizo/crypto/secret"
	"github.com/hizo/hizo/fsm"
)

// Federation caches the compiled issuers and bindings. It is safe for concurrent use.
type Federation struct {
	fetcher *issuer.Fetcher
	log     *slog.Logger

	mu       sync.Mutex
	issuers  compiled[Issuer]
	bindings compiled[Binding]
	byVault  map[string][]*Binding // see Trust
}

// compiled is a cache of compiled issuers or compiled bindings. To detect a stale cache, the
// `index` field holds the Raft log index at which the cached records last changed.
type compiled[T any] struct {
	known  bool
	index  uint64
	byName map[string]*T
}

// New returns a Federation. The caller must close it.
func New(log *slog.Logger) *Federation {
	return &Federation{fetcher: issuer.NewFetcher(time.Now, log), log: log}
}

// FetchFailures returns how many fetches of public keys have failed, over all issuers and the
// single sign-on provider.
func (f *Federation) FetchFailures() uint64 { return f.fetcher.Failures() }

// Close stops the background fetches of the issuers' public keys.
func (f *Federation) Close() { f.fetcher.Close() }

// State gives access to the stored issuers and bindings.
type State struct {
	Store *fsm.Store
	// Verify checks the MAC of a stored record. An invalid MAC means that the record was tampered
	// with.
	Verify func(record fsm.MACed, mac []byte, object string) error
}

// Issuer is an identity provider that the cluster trusts.
type Issuer struct {
	fsm.Issuer
	verifier *issuer.Issuer
}

// Binding is a rule that lets a machine log in as a workload if the machine's claims match.
type Binding struct {
	fsm.ClaimBinding
	Compiled *policy.Condition // compiled form of Condition; nil if there is no condition
}

// CompileBinding parses the condition of a binding. After an error, the result has no condition.
func CompileBinding(record fsm.ClaimBinding) (b *Binding, err error) {
	b = &Binding{ClaimBinding: record}
	if record.Condition != "" {
		b.Compiled, err = policy.ParseCondition(record.Condition)
	}
	return b, err
}

// ClaimNames returns the sorted names of the claims to store with a login: "iss", "sub", and every
// claim that the binding refers to.
func (b *Binding) ClaimNames() []string {
	names := slices.Concat([]string{"iss", "sub"}, b.Carry)
	for _, m := range b.Match {
		names = append(names, m.Name)
	}
	if b.Compiled != nil {
		names = append(names, b.Compiled.Claims()...)
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// CanRecheck reports whether the logins through an earlier version of the binding can be checked
// against b. They cannot if b allows less time, or refers to a claim that they did not store: that
// claim would count as absent.
func (b *Binding) CanRecheck(earlier fsm.ClaimBinding) bool {
	old, err := CompileBinding(earlier)
	stored := old.ClaimNames()
	return err == nil && b.MaxTTL >= old.MaxTTL &&
		!slices.ContainsFunc(b.ClaimNames(), func(n string) bool { return !slices.Contains(stored, n) })
}

// matches reports whether the claims satisfy the binding.
func (b *Binding) matches(claims map[string]string) bool {
	for _, m := range b.Match {
		if value, ok := claims[m.Name]; !ok || value != m.Value {
			return false
		}
	}
	return b.Compiled == nil || b.Compiled.Holds(claims)
}

// maxClaimBytes limits the total size of the claim names and values that are stored with one login.
const maxClaimBytes = 8 << 10

// Facts converts the claims of a login to a map from name to value, for use in policy evaluation.
func Facts(claims []fsm.Claim) map[string]string {
	facts := make(map[string]string, len(claims))
	for _, c := range claims {
		facts[c.Name] = c.Value
	}
	return facts
}

// Check validates an issuer before it is stored.
func (f *Federation) Check(i fsm.Issuer) error {
	_, err := f.compile(i)
	return err
}

func (f *Federation) compile(i fsm.Issuer) (*issuer.Issuer, error) {
	return issuer.New(issuer.Config{
		Kind: i.Kind, URL: i.URL, Audiences: i.Audiences, Algorithms: i.Algorithms, Keys: i.Keys, KeysURL: i.KeysURL,
		CA: i.CA, Local: i.Local, MaxAge: time.Duration(i.MaxAge) * time.Millisecond,
	}, f.fetcher)
}

// NewProvider returns a client for the single sign-on provider. The client fetches the provider's
// public keys in the background until the Federation is closed.
func (f *Federation) NewProvider(p fsm.SSOProvider, clientSecret, deviceSecret secret.Bytes) (*issuer.Provider, error) {
	return issuer.NewProvider(issuer.ProviderConfig{
		URL: p.URL, ClientID: p.ClientID, ClientSecret: clientSecret, CA: p.CA, Local: p.Local,
		DeviceClientID: p.DeviceClientID, DeviceClientSecret: deviceSecret, Scopes: p.Scopes,
		GroupsClaim: p.GroupsClaim,
	}, f.fetcher)
}

// Trust is a snapshot of the issuers and bindings, by name.
type Trust struct {
	Issuers  map[string]*Issuer
	Bindings map[string]*Binding
	byVault  map[string][]*Binding // sorted by name; the key "" has the bindings of all vaults
	store    *fsm.Store
}

// Load returns the stored issuers and bindings in compiled form.
func (f *Federation) Load(s State) (*Trust, error) {
	// Read the modification indexes before the records. A concurrent change then leaves the cache
	// with an old index, which makes the next call reload the records.
	issuers, bindings := s.Store.Index(fsm.ObjIssuers), s.Store.Index(fsm.ObjClaimBindings)
	f.mu.Lock()
	defer f.mu.Unlock()
	if !f.issuers.known || f.issuers.index != issuers {
		all, err := f.loadIssuers(s)
		if err != nil {
			return nil, err
		}
		f.issuers = compiled[Issuer]{known: true, index: issuers, byName: all}
	}
	if !f.bindings.known || f.bindings.index != bindings {
		all, err := f.loadBindings(s)
		if err != nil {
			return nil, err
		}
		f.bindings = compiled[Binding]{known: true, index: bindings, byName: all}
		f.byVault = map[string][]*Binding{}
		for _, n := range slices.Sorted(maps.Keys(all)) {
			for _, vault := range []string{"", name.VaultOf(n)} {
				f.byVault[vault] = append(f.byVault[vault], all[n])
			}
		}
	}
	return &Trust{Issuers: f.issuers.byName, Bindings: f.bindings.byName, byVault: f.byVault, store: s.Store}, nil
}

func (f *Federation) loadIssuers(s State) (map[string]*Issuer, error) {
	all := make(map[string]*Issuer)
	for _, i := range s.Store.Issuers() {
		if before, ok := f.issuers.byName[i.Name]; ok && before.Changed == i.Changed {
			all[i.Name] = before
			continue
		}
		if err := s.Verify(i, i.MAC, fsm.ObjIssuer(i.Name)); errors.Is(err, keyring.ErrMAC) {
			continue
		} else if err != nil {
			return nil, err
		}
		verifier, err := f.compile(i)
		if err != nil {
			f.log.Error("a stored issuer is not usable: put it again", "issuer", i.Name)
			continue
		}
		all[i.Name] = &Issuer{Issuer: i, verifier: verifier}
	}
	return all, nil
}

func (f *Federation) loadBindings(s State) (map[string]*Binding, error) {
	all := make(map[string]*Binding)
	for _, b := range s.Store.ClaimBindings() {
		if before, ok := f.bindings.byName[b.Name]; ok && before.Changed == b.Changed {
			all[b.Name] = before
			continue
		}
		if err := s.Verify(b, b.MAC, fsm.ObjClaimBinding(b.Name)); errors.Is(err, keyring.ErrMAC) {
			continue
		} else if err != nil {
			return nil, err
		}
		c, err := CompileBinding(b)
		if err != nil {
			f.log.Error("the condition of a stored binding is not usable: put it again", "binding", b.Name)
			continue
		}
		all[b.Name] = c
	}
	return all, nil
}

// Evidence is the credential that a machine presents: a JWT, or its TLS client certificate chain.
type Evidence struct {
	Token *issuer.Token
	Chain []*x509.Certificate
}

// issuer returns the trusted issuer that the JWT or certificate claims to come from, or nil.
func (e *Evidence) issuer(issuers map[string]*Issuer) *Issuer {
	find := func(kind, url string) *Issuer {
		for _, t := range issuers {
			if url != "" && t.Kind == kind && t.URL == url {
				return t
			}
		}
		return nil
	}
	if e.Token == nil {
		domain, _ := issuer.TrustDomain(e.Chain[0])
		return find(issuer.SPIFFE, domain)
	}
	domain, iss := e.Token.From()
	if t := find(issuer.SPIFFE, domain); t != nil {
		return t
	}
	return find(issuer.OIDC, iss)
}

// Verify checks a machine's JWT or certificate against the issuer's keys and rules. The `now`
// argument is in Unix milliseconds. A rejected credential results in an *issuer.Rejection error.
func (i *Issuer) Verify(ctx context.Context, e *Evidence, now int64) (*issuer.Assertion, error) {
	if e.Token == nil {
		return i.verifier.VerifySVID(e.Chain, time.UnixMilli(now))
	}
	return i.verifier.Verify(ctx, e.Token, time.UnixMilli(now))
}

// Probe tests whether the issuer's keys can be fetched. See issuer.Issuer.Probe.
func (i *Issuer) Probe() issuer.Probe { return i.verifier.Probe() }

// KeyStatus returns this node's diagnostics for an issuer's public keys. Changing the issuer resets
// both results:
//   - fetchFailure is the reason why the last key fetch failed, or empty.
//   - unknownKey is the Unix time in seconds when the node last saw a token signed with an unknown
//     key, or 0.
func (f *Federation) KeyStatus(i fsm.Issuer) (fetchFailure string, unknownKey int64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if used, ok := f.issuers.byName[i.Name]; ok && used.Changed == i.Changed {
		return used.verifier.FetchFailure(), used.verifier.LastUnknownKey()
	}
	return "", 0
}

// Proof records the issuer, binding and claims that map a machine to a workload. If the machine is
// rejected, only the fields that were determined before the rejection are set.
type Proof struct {
	Issuer    *Issuer
	Binding   *Binding
	Assertion *issuer.Assertion
	Claims    []fsm.Claim // claims to store with the login
}

// Prove verifies a machine's JWT or certificate, and finds the single workload that the machine may
// log in as. It may block while it fetches the issuer's keys. If the credential is rejected, the
// error is an *issuer.Rejection.
//
// The `asked` argument restricts the search to a workload (VAULT/NAME) or a vault. If it is empty,
// Prove searches all vaults except those that are delegated to a team. Otherwise one team's
// bindings could capture or break another team's logins.
func (t *Trust) Prove(ctx context.Context, e *Evidence, asked string, now int64) (*Proof, error) {
	out := &Proof{Issuer: e.issuer(t.Issuers)}
	if out.Issuer == nil {
		return nil, &issuer.Rejection{Why: issuer.NoIssuer}
	}
	var err error
	if out.Assertion, err = out.Issuer.Verify(ctx, e, now); err != nil {
		return out, err
	}
	vault, _, exact := strings.Cut(asked, "/")
	for _, b := range t.byVault[vault] {
		if b.Issuer != out.Issuer.Name || exact && b.Workload != asked ||
			vault == "" && t.store.Index(fsm.ObjDelegation(name.VaultOf(b.Name))) != 0 || !b.matches(out.Assertion.Claims) {
			continue
		}
		if out.Binding != nil && out.Binding.Workload != b.Workload {
			out.Binding = nil
			return out, &issuer.Rejection{Why: issuer.Ambiguous}
		}
		if out.Binding == nil {
			out.Binding = b
		}
	}
	if out.Binding == nil {
		return out, &issuer.Rejection{Why: issuer.NoBinding}
	}
	size := 0
	for _, n := range out.Binding.ClaimNames() {
		if value, ok := out.Assertion.Claims[n]; ok {
			out.Claims = append(out.Claims, fsm.Claim{Name: n, Value: value})
			size += len(n) + len(value)
		}
	}
	if len(out.Claims) > fsm.MaxTokenClaims || size > maxClaimBytes {
		return out, &issuer.Rejection{Why: issuer.Oversize}
	}
	return out, nil
}

// BindingStillMatches reports whether a token's claims still satisfy the binding (login rule) under
// which the token was issued. It also returns the stored objects on which the result depends.
func (f *Federation) BindingStillMatches(s State, t *fsm.Token) (bool, []fsm.Read, error) {
	reads := []fsm.Read{
		{Object: fsm.ObjIssuer(t.Issuer), Index: s.Store.Index(fsm.ObjIssuer(t.Issuer))},
		{Object: fsm.ObjClaimBinding(t.Binding), Index: s.Store.Index(fsm.ObjClaimBinding(t.Binding))},
	}
	trust, err := f.Load(s)
	if err != nil {
		return false, nil, err
	}
	i, b := trust.Issuers[t.Issuer], trust.Bindings[t.Binding]
	ok := i != nil && b != nil && b.Issuer == t.Issuer && fsm.ObjWorkload(b.Workload) == t.Principal &&
		b.matches(Facts(t.Claims))
	return ok, reads, nil
}
