package fsm

import "strings"

// Vault is a collection of secrets with its own encryption key.
type Vault struct {
	Name       string
	Generation uint32 // generation of the vault's key that encrypts new values
	Created    int64
	MAC        []byte
	Changed    uint64
}

func (o *Vault) changed() uint64 { return o.Changed }

// VaultCreate creates a vault with its first key generation.
type VaultCreate struct {
	Vault Vault
	Key   WrappedKey
}

// ObjVault returns the database key of a vault, "vault/NAME".
func ObjVault(name string) string { return "vault/" + name }

// vaultPurpose returns the name under which the keyring stores a vault's encryption key. The
// keyring calls this name the key's purpose. vaultOf is the inverse function.
func vaultPurpose(vault string) string              { return "vault/" + vault }
func vaultOf(purpose string) (name string, ok bool) { return strings.CutPrefix(purpose, "vault/") }

// MACDomain implements MACed.
func (Vault) MACDomain() string { return "hizo/mac/vault/1" }

// MACBody implements MACed. It covers only the vault's name. The Generation field is omitted,
// because Apply changes it and cannot compute a new MAC.
func (v Vault) MACBody() []byte { return tuple(nil).text(v.Name) }

// Vault returns the named vault, and whether it exists.
func (s *Store) Vault(name string) (Vault, bool) { return read[Vault](s, ObjVault(name)) }

// Vaults returns all vaults, sorted by name.
func (s *Store) Vaults() []Vault { return list[Vault](s, ObjVault("")) }

func (b *VaultCreate) apply(t *tx) outcome {
	if !isSegment(b.Vault.Name) || b.Key.Purpose != vaultPurpose(b.Vault.Name) || b.Key.Generation == 0 ||
		b.Vault.Generation != b.Key.Generation || len(b.Key.Ciphertext) == 0 {
		return reject(CodeInvalid)
	}
	name := ObjVault(b.Vault.Name)
	if t.lookup(name) != nil || t.lookup(ObjKey(b.Key.Purpose)) != nil ||
		t.lookup(objDeletedVault(b.Vault.Name)) != nil {
		return reject(CodeExists)
	}
	if t.count(prefixKeyGen) >= MaxKeys {
		return reject(CodeLimit)
	}
	if t.hasStaleRoot(&b.Key) {
		return superseded(ObjCluster)
	}
	vault := b.Vault
	vault.Created, vault.Changed = t.time, t.index
	t.put(name, &vault)
	t.putKey(b.Key)
	return done()
}

// Delegation hands the administration of a vault to a team. A delegated vault can have its own
// SecurityEngineers. The Delegation limits how much of the cluster's capacity the vault can use,
// and which external systems it can reach. When applied as a command, it creates or replaces the
// delegation.
type Delegation struct {
	Vault   string
	Quota   uint32   // the vault's part of each shared limit, in percent from 1 to 100
	Allow   []string // the servers, commands and ID token audiences that the vault may use, sorted
	By      string
	MAC     []byte
	Changed uint64 // set by Apply
}

// MaxAllowed is the maximum length of Delegation.Allow.
const MaxAllowed = 256

// ObjDelegation returns the database key of a vault's Delegation.
func ObjDelegation(vault string) string { return "delegation/" + vault }

// ObjVaultGrants returns the database key of an object that changes with the roles in a vault, the
// vault's Share objects, and the groups that may run its pipelines. A command lists the key in
// Command.Reads to detect such changes. Each vault has its own object, so that a change in one
// vault does not force commands for other vaults to be retried.
func ObjVaultGrants(vault string) string { return "vaultgrants/" + vault }

// ObjSecretUses returns the database key of an object that changes whenever a rotation, a lease
// role or a pipeline of the vault is stored. Each of these can refer to the vault's secrets. A
// command lists the key in Command.Reads to detect that such a reference may have been added.
func ObjSecretUses(vault string) string { return "secretuses/" + vault }

func (d *Delegation) changed() uint64 { return d.Changed }

// MACDomain implements MACed.
func (Delegation) MACDomain() string { return "hizo/mac/delegation/1" }

// MACBody implements MACed. It covers everything that Apply does not set.
func (d Delegation) MACBody() []byte {
	return tuple(nil).text(d.Vault).number(uint64(d.Quota)).texts(d.Allow).text(d.By)
}

// Delegation returns the delegation of a vault, and whether the vault is delegated.
func (s *Store) Delegation(vault string) (Delegation, bool) {
	return read[Delegation](s, ObjDelegation(vault))
}

func (d *Delegation) apply(t *tx) outcome {
	if d.Quota < 1 || d.Quota > 100 || len(d.Allow) > MaxAllowed {
		return reject(CodeInvalid)
	}
	if t.lookup(ObjVault(d.Vault)) == nil {
		return reject(CodeNotFound)
	}
	next := *d
	next.Changed = t.index
	t.put(ObjDelegation(d.Vault), &next)
	return done()
}
