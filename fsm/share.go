package fsm

import (
	"iter"
	"strings"
)

// Share lets the pipeline jobs of another vault use one secret, lease role or upstream of this
// vault, or the whole vault. It is the only way to access an object across vaults. When applied as
// a command, it stores the share.
type Share struct {
	ShareName
	By      string
	Created int64 // set by Apply
	MAC     []byte
}

// ShareName identifies a Share.
type ShareName struct {
	Vault string // the vault that gives access
	With  string // the vault that receives access
	Kind  string // one of the Share constants
	Name  string // path or name of the object in Vault; empty for ShareVault
}

// Kinds of shares.
const (
	ShareVault     = "vault"
	ShareSecret    = "secret"
	ShareLeaseRole = "lease-role"
	ShareUpstream  = "upstream"
)

// MaxShares is the maximum number of Share objects through which one vault gives access to other
// vaults.
const MaxShares = 4096

// ShareRemove deletes a Share. It also revokes the leases that the other vault obtained through the
// Share, except those that another Share still permits.
type ShareRemove struct{ ShareName }

const (
	prefixShare      = "share/"
	prefixSharedWith = "sharedwith/" // index of shares by receiving vault
)

// Key returns the share's database key.
func (n ShareName) Key() string {
	return prefixShare + n.Vault + "/" + n.With + "/" + n.Kind + "/" + n.Name
}

func (s *Share) indexKeys() []string {
	return []string{prefixSharedWith + s.With + "/" + s.Vault + "/" + s.Kind + "/" + s.Name}
}

func (n ShareName) valid() bool {
	if !isSegment(n.Vault) || !isSegment(n.With) || n.Vault == n.With {
		return false
	}
	switch n.Kind {
	case ShareVault:
		return n.Name == ""
	case ShareSecret, ShareLeaseRole, ShareUpstream:
		return isPath(n.Name)
	}
	return false
}

// MACDomain implements MACed.
func (Share) MACDomain() string { return "hizo/mac/share/1" }

// MACBody implements MACed. It covers everything that Apply does not set.
func (s Share) MACBody() []byte {
	return tuple(nil).text(s.Vault).text(s.With).text(s.Kind).text(s.Name).text(s.By)
}

// Share returns the share with exactly the given name, and whether it exists.
func (s *Store) Share(n ShareName) (Share, bool) { return read[Share](s, n.Key()) }

// SharesGiven yields the Share objects through which a vault gives access to other vaults. If vault
// is "", it yields those of all vaults.
func (s *Store) SharesGiven(vault string) iter.Seq2[string, Share] {
	return listInVault[Share](s, prefixShare, vault, "")
}

// SharesReceived returns the names of the Share objects through which other vaults give access to
// the vault `with`. Do not use the result for authorization, because it comes from an index that
// has no MAC.
func (s *Store) SharesReceived(with string) []ShareName { return s.indexedShares(with, "") }

// SharesBetween is like SharesReceived, but returns only the shares that one vault gives.
func (s *Store) SharesBetween(vault, with string) []ShareName {
	return s.indexedShares(with, vault+"/")
}

func (s *Store) indexedShares(with, prefix string) (list []ShareName) {
	for _, key := range s.suffixes(prefixSharedWith + with + "/" + prefix) {
		list = append(list, shareOfIndex(with+"/"+prefix+key))
	}
	return list
}

// shareOfIndex parses the key of an index entry, without prefixSharedWith.
func shareOfIndex(key string) ShareName {
	part := strings.SplitN(key, "/", 4)
	return ShareName{With: part[0], Vault: part[1], Kind: part[2], Name: part[3]}
}

// sharesSecret reports whether a share covers a secret. It verifies no MAC, so it must not authorize
// anything.
func (s *Store) sharesSecret(vault, path, with string) bool {
	_, whole := s.Share(ShareName{Vault: vault, With: with, Kind: ShareVault})
	_, single := s.Share(ShareName{Vault: vault, With: with, Kind: ShareSecret, Name: path})
	return whole || single
}

func (b *Share) apply(t *tx) outcome {
	switch {
	case !b.valid():
		return reject(CodeInvalid)
	case t.lookup(ObjVault(b.Vault)) == nil, t.lookup(ObjVault(b.With)) == nil:
		return reject(CodeNotFound)
	case t.lookup(b.Key()) != nil:
		return reject(CodeExists)
	case t.count(prefixShare+b.Vault+"/") >= MaxShares:
		return reject(CodeLimit)
	}
	next := *b
	next.Created = t.time
	t.put(b.Key(), &next)
	t.touchMark(ObjVaultGrants(b.Vault))
	return done()
}

func (b *ShareRemove) apply(t *tx) outcome {
	if !b.valid() {
		return reject(CodeInvalid)
	}
	out := t.remove(b.Key(), ObjVaultGrants(b.Vault))
	if out.Code == CodeOK {
		t.revokeUnsharedLeases(b.Vault, b.With)
	}
	return out
}

// checkShares checks that each share is valid, and stored under its own key.
func (v *verifier) checkShares() {
	for name, o := range v.objects {
		if s, ok := o.(*Share); ok && (name != s.Key() || !s.valid()) {
			v.reportf("share %q is out of place", name)
		}
	}
}
