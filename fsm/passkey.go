package fsm

// MaxPasskeys is the maximum number of passkeys per user.
const MaxPasskeys = 8

// Passkey is the public half of a WebAuthn credential (W3C Web Authentication Level 2).
type Passkey struct {
	Credential []byte // WebAuthn credential ID
	Key        []byte // public key in PKIX form
	RPID       string // relying party ID
	Label      string
	LinkBy     string // who created the one-time link that was used to add the passkey (Link.By)
	Created    int64
}

// Passkeys holds all passkeys of one user.
type Passkeys struct {
	User    string
	Keys    []Passkey
	MAC     []byte
	Changed uint64
}

func (o *Passkeys) changed() uint64 { return o.Changed }

// PasskeysSet replaces a user's passkeys with a list of at most MaxPasskeys. The command must list
// the user's ObjPasskeys in Command.Reads, so that concurrent changes are detected.
type PasskeysSet struct {
	Passkeys Passkeys
	// Link is the hash of the one-time link that authorizes adding a passkey. Without a link, the
	// command can only remove passkeys.
	Link []byte
}

// PasskeyUse is a command that prevents the replay of a passkey signature. The command's request ID
// is derived from the signed challenge. A replayed signature therefore repeats the request ID, and
// is reported in Result.Duplicate.
type PasskeyUse struct{}

// ObjPasskeys returns the database key of a user's passkeys, "passkeys/USER".
func ObjPasskeys(user string) string { return "passkeys/" + user }

// MACDomain implements MACed.
func (Passkeys) MACDomain() string { return "hizo/mac/passkeys/1" }

// MACBody implements MACed. It covers every field except Changed.
func (p Passkeys) MACBody() []byte {
	t := tuple(nil).text(p.User).number(uint64(len(p.Keys)))
	for _, k := range p.Keys {
		t = t.bytes(k.Credential).bytes(k.Key).text(k.RPID).text(k.Label).text(k.LinkBy).number(uint64(k.Created))
	}
	return t
}

// Passkeys returns the passkeys of a user. It returns false if the user never had one.
func (s *Store) Passkeys(user string) (Passkeys, bool) { return read[Passkeys](s, ObjPasskeys(user)) }

func (b *PasskeysSet) apply(t *tx) outcome {
	next := b.Passkeys
	if !isSegment(next.User) || len(next.Keys) > MaxPasskeys {
		return reject(CodeInvalid)
	}
	name := ObjPasskeys(next.User)
	if len(b.Link) > 0 {
		if code := t.spendLink(b.Link, next.User, LinkPasskey); code != CodeOK {
			return reject(code)
		}
	} else if have := find[Passkeys](t, name); have == nil || len(next.Keys) >= len(have.Keys) {
		return reject(CodeInvalid)
	}
	next.Changed = t.index
	t.put(name, &next)
	return done()
}

func (b *PasskeyUse) apply(t *tx) outcome {
	if !t.deduplicates() {
		return reject(CodeInvalid)
	}
	return done()
}
