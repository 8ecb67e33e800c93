package fsmtest

import (
	"bytes"
	"fmt"
	"math/rand/v2"

	"github.com/hizo/hizo/fsm"
)

// Random generates random commands. Most are valid for the current state of a store, and some are
// stale, repeated or malformed. Given the same seed and states, it generates the same commands.
type Random struct {
	Builder
	rng    *rand.Rand
	store  *fsm.Store
	tokens int
	recent []fsm.Command
}

// NewRandom returns a generator of commands for the given store.
func NewRandom(seed uint64, store *fsm.Store) *Random {
	return &Random{rng: rand.New(rand.NewPCG(seed, 0x68697a6f)), store: store}
}

// Entry returns the next log entry, with random commands. The entry's time usually advances by less
// than two seconds, and occasionally jumps forward or back.
func (r *Random) Entry() fsm.Entry {
	r.Now()
	switch n := r.rng.IntN(100); {
	case n < 70:
		r.Time += int64(r.rng.IntN(2000))
	case n < 80:
		r.Time += int64(r.rng.IntN(240_000))
	case n < 83:
		r.Time -= int64(r.rng.IntN(10_000)) // simulates a new leader whose clock is behind
	case n < 84:
		r.Time += 6 * 60_000 // exceeds MaxClockStep, so Apply rejects the time
	}
	if c, ok := r.store.Cluster(); ok && c.Sealed && r.rng.IntN(10) == 0 {
		return r.entry(r.Command("node/n1", "unseal", "cluster", &fsm.Unsealed{
			Node: "n1", Method: "key-holders", Changed: c.Changed,
		}))
	} else if !ok {
		genesis := r.Genesis()
		genesis.Body.(*fsm.Genesis).Level = uint32(r.rng.IntN(fsm.HighestLevel + 1))
		genesis.Body.(*fsm.Genesis).Cluster.Development = true // SinkEnactNow needs a development cluster
		return r.entry(genesis, r.Enroll("u0", "first"))
	}
	if r.Time > r.store.Time()+300_000 {
		if r.rng.IntN(3) == 0 {
			r.Time = r.store.Time()
		} else if r.rng.IntN(2) == 0 {
			jump := r.Command("node/n1", "clock", "cluster", &fsm.ClockJump{
				To: r.Time, Readings: r.readings(r.Time),
			})
			return r.entry(jump, r.one())
		}
	}
	if r.rng.IntN(200) == 0 {
		// jump far enough to expire short-lived objects
		to := r.store.Time() + int64(r.rng.IntN(30*3_600_000))
		jump := r.Command("node/n1", "clock", "cluster", &fsm.ClockJump{
			To: to, Readings: r.readings(to),
		})
		r.Time = to
		return r.entry(jump)
	}
	if r.rng.IntN(200) == 0 {
		r.Time = r.store.Time() - int64(r.rng.IntN(3*3_600_000))
		return r.entry(r.Command("node/n1", "clock", "cluster", &fsm.ClockCorrect{Readings: r.readings(r.Time)}))
	}
	commands := make([]fsm.Command, r.rng.IntN(8))
	for i := range commands {
		commands[i] = r.one()
	}
	e := r.entry(commands...)
	if n := len(commands) - 1; n >= 0 && r.rng.IntN(6) == 0 {
		if body := fsm.EncodeBody(commands[n].Body); len(body) > 1 {
			e.Records[n][bytes.LastIndex(e.Records[n], body)+1] = 0xc1 // 0xc1 is never valid in msgpack
		}
	}
	if r.rng.IntN(50) == 0 {
		e.Records = append(e.Records, []byte{fsm.CommandFormat, 0xc1, byte(r.rng.IntN(256))})
	}
	return e
}

func (r *Random) entry(commands ...fsm.Command) fsm.Entry {
	e := fsm.Entry{Time: r.Time}
	for _, c := range commands {
		e.Records = append(e.Records, fsm.EncodeCommand(c))
		r.recent = append(r.recent, c)
	}
	if len(r.recent) > 50 {
		r.recent = r.recent[len(r.recent)-50:]
	}
	return e
}

func (r *Random) name(kind string, n int) string { return fmt.Sprintf("%s%d", kind, r.rng.IntN(n)) }

// token returns the name of a recently issued token, which is likely still valid.
func (r *Random) token() string {
	return fmt.Sprintf("token-%d", max(0, r.tokens-r.rng.IntN(12)))
}

func (r *Random) newToken() string {
	r.tokens++
	return fmt.Sprintf("token-%d", r.tokens)
}

func (r *Random) principal() string {
	if r.rng.IntN(2) == 0 {
		return "user/" + r.name("u", 4)
	}
	return "workload/" + r.workload()
}

// workload returns the name of one of three workloads. The first two are in the same vault.
func (r *Random) workload() string { return workloads[r.rng.IntN(len(workloads))] }

var workloads = []string{"v0/w0", "v0/w1", "v1/w2"}

// team returns a random command that delegates a vault, changes the vault's role bindings, or
// changes what the vault shares with other vaults.
func (r *Random) team(who, vault string) fsm.Command {
	if r.Index%4 == 0 {
		return r.shortLivedVault(who, vault)
	}
	share := fsm.ShareName{Vault: vault, With: r.name("v", 3), Kind: fsm.ShareSecret, Name: r.name("p", 2)}
	role := fsm.RoleBinding{
		Role: []string{fsm.RoleSecurityEngineer, "Writer"}[r.rng.IntN(2)], Vault: vault, By: who,
		Principal: []string{"user/u0", "group/g", r.principal()}[r.rng.IntN(3)],
	}
	return r.Command(who, "team", vault, []fsm.Body{
		&fsm.Delegation{Vault: vault, Quota: uint32(r.rng.IntN(101)), By: who},
		&fsm.Share{ShareName: share, By: who}, &fsm.ShareRemove{ShareName: share},
		&role, &fsm.RoleRevoke{Role: role.Role, Principal: role.Principal, Vault: vault},
	}[r.rng.IntN(5)])
}

// shortLivedVault returns the next command in the life of a vault that is created, receives a share
// from another vault, and is deleted. No other command uses it, because its name cannot be reused.
func (r *Random) shortLivedVault(who, other string) fsm.Command {
	name := "t0"
	for i := 1; r.store.IsVaultDeleted(name); i++ {
		name = fmt.Sprint("t", i)
	}
	if _, ok := r.store.Vault(name); !ok {
		c := r.Vault(name)
		c.Body.(*fsm.VaultCreate).Key.RootGeneration = r.rootGeneration()
		return c
	}
	share := fsm.ShareName{Vault: other, With: name, Kind: fsm.ShareVault}
	return r.Command(who, "team", name, []fsm.Body{
		&fsm.Share{ShareName: share, By: who}, &fsm.VaultDelete{Vault: name},
		&fsm.MaxAge{Vault: name, Millis: int64(r.Index % 3)},
	}[r.rng.IntN(3)])
}

func (r *Random) role() string {
	return []string{fsm.RoleSecurityEngineer, "Auditor", "Operator", "PipelineOwner"}[r.rng.IntN(4)]
}

// rootGeneration returns the generation of the current root key, or sometimes of the previous one.
func (r *Random) rootGeneration() uint32 {
	c, _ := r.store.Cluster()
	if r.Index%5 == 0 {
		return c.RootGeneration - 1
	}
	return c.RootGeneration
}

func (r *Random) expires() int64 { return r.Time + int64(r.rng.IntN(3_600_000)) - 60_000 }

// one returns a single random command. Some of the commands have invalid fields.
func (r *Random) one() fsm.Command {
	if len(r.recent) > 0 && r.rng.IntN(10) == 0 {
		c := r.recent[r.rng.IntN(len(r.recent))] // simulates a retry of a recent command
		if r.rng.IntN(4) == 0 {
			c.Fingerprint = []byte("another")
		}
		c.Attempt = uint64(r.rng.IntN(3)) // can be lower than an attempt number that was already applied
		return c
	}
	c := r.make()
	switch r.rng.IntN(20) {
	case 0: // make the command depend on a user object that has probably changed since it was read
		c.Reads = append(c.Reads, fsm.Read{
			Object: fsm.ObjUser(r.name("u", 4)), Index: uint64(r.rng.IntN(int(r.Index) + 1)),
		})
	case 1, 2, 3:
		object := []string{
			fsm.ObjToken(HashOf(r.token())), fsm.ObjRoles(r.principal()), fsm.ObjPolicies, fsm.ObjCluster,
			fsm.ObjVault(r.name("v", 3)), fsm.ObjSecret(r.name("v", 3), r.name("p", 5)), fsm.ObjUser(r.name("u", 4)),
		}[r.rng.IntN(7)]
		c.Reads = append(c.Reads, fsm.Read{Object: object, Index: r.store.Index(object)})
	case 4:
		c.Term = r.Term + uint64(r.rng.IntN(2))
	case 5:
		c.Request = RequestID(r.Time-int64(r.rng.IntN(50*3_600_000))+10*3_600_000, r.rng.Uint64())
	}
	return c
}

func (r *Random) make() fsm.Command {
	vault, path := r.name("v", 3), r.name("p", 5)
	who := r.principal()
	if r.rng.IntN(14) == 0 {
		return r.pipeline(who)
	}
	if r.rng.IntN(20) == 0 {
		return r.start()
	}
	if r.rng.IntN(10) == 0 {
		return r.federation(who)
	}
	if r.rng.IntN(12) == 0 {
		return r.consumer(who)
	}
	if r.rng.IntN(7) == 0 {
		return r.lease(who, vault)
	}
	if r.rng.IntN(6) == 0 {
		return r.rotation(who)
	}
	if r.rng.IntN(8) == 0 {
		return r.keys(who, vault)
	}
	if r.rng.IntN(40) == 0 {
		return r.idToken(who)
	}
	if r.rng.IntN(7) == 0 {
		return r.sink(who)
	}
	if r.rng.IntN(30) == 0 {
		return r.link(who)
	}
	if r.rng.IntN(50) == 0 {
		return r.upstream(who, vault)
	}
	if r.rng.IntN(30) == 0 {
		return r.sso(who)
	}
	if r.rng.IntN(20) == 0 {
		return r.team(who, vault)
	}
	switch r.rng.IntN(44) {
	case 0:
		c := r.Vault(vault)
		c.Body.(*fsm.VaultCreate).Key.RootGeneration = r.rootGeneration()
		return c
	case 1, 2, 3, 4, 5, 6:
		head, _ := r.store.Secret(vault, path)
		v, _ := r.store.Vault(vault)
		body := fsm.SecretPut{
			Vault: vault, Path: path, Version: max(head.Next, 1), CAS: -1, Data: Sealed(vault, path, head.Next),
		}
		body.Data.Generation, body.Dates = v.Generation, r.dates(vault, path)
		if r.rng.IntN(4) == 0 {
			body.CAS = int64(head.Current) - int64(r.rng.IntN(2))
		}
		if body.CAS >= 0 && r.Index%2 == 0 {
			return r.Command(who, "put", vault+"/"+path, (*fsm.SecretPutOnce)(&body))
		}
		return r.Command(who, "put", vault+"/"+path, &body)
	case 7, 8:
		if r.Index%8 == 0 {
			return r.Command(who, "destroy", vault+"/"+path, &fsm.SecretPurge{Vault: vault, Path: path})
		}
		if r.Index%8 == 1 {
			return r.Command(who, "put", vault+"/"+path, &fsm.MetadataPut{
				Vault: vault, Path: path, Replace: r.Index%3 == 0,
				Set: []fsm.MetadataPair{{Key: r.name("k", 4), Value: who}}, Unset: []string{"k1"},
				Owner: &who, Dates: r.dates(vault, path),
			})
		}
		b := fsm.SecretDelete{Vault: vault, Path: path, Versions: r.versions(vault, path)}
		return r.Command(who, "versions", vault+"/"+path,
			[]fsm.Body{&b, (*fsm.SecretRestore)(&b), (*fsm.SecretDestroy)(&b)}[r.rng.IntN(3)])
	case 9, 10, 11, 12, 13, 14:
		refs := make([]fsm.Ref, 1+r.rng.IntN(3))
		for i := range refs {
			refs[i] = fsm.Ref{Vault: r.name("v", 3), Path: r.name("p", 5), Version: uint32(r.rng.IntN(3))}
		}
		return r.Read(who, refs...)
	case 15:
		purpose := []string{"vault/" + vault, "mac", "audit"}[r.rng.IntN(3)]
		return r.Command(who, "key", purpose, &fsm.KeyAdd{Key: fsm.WrappedKey{
			Purpose: purpose, Generation: r.store.KeyGeneration(purpose) + uint32(r.rng.IntN(2)),
			RootGeneration: r.rootGeneration(), Ciphertext: []byte("key"),
		}})
	case 16, 17:
		return r.Command(who, "user", "", &fsm.UserPut{
			User: fsm.User{Name: r.name("u", 4), Password: HashOf(r.token())}, Update: r.rng.IntN(2) == 0,
			RevokeTokens: r.Index%8 == 0, Keep: HashOf(fmt.Sprintf("token-%d", r.tokens)),
		})
	case 18:
		return r.Command(who, "workload", "", &fsm.WorkloadPut{
			Workload: fsm.Workload{Name: r.workload()},
		})
	case 19:
		return r.Command(who, "disable", "", &fsm.PrincipalDisable{
			Principal: r.principal(), Disabled: r.rng.IntN(3) > 0, MAC: []byte("mac"),
		})
	case 20, 21:
		return r.Command(who, "grant", "", &fsm.RoleBinding{Role: r.role(), Principal: r.principal(), By: who})
	case 22:
		body := fsm.RoleRevoke{Role: r.role(), Principal: r.principal()}
		for _, b := range r.store.Bindings() {
			// Often try to revoke the role of the last SecurityEngineer.
			if b.Role == fsm.RoleSecurityEngineer && r.rng.IntN(4) == 0 {
				body = fsm.RoleRevoke{Role: b.Role, Principal: b.Principal}
			}
		}
		return r.Command(who, "revoke", "", &body)
	case 23:
		var uses uint32
		if r.Index%4 == 0 {
			uses = 2
		}
		return r.Command(who, "secretid", "", &fsm.SecretIDPut{SecretID: fsm.SecretID{
			Hash: HashOf(r.name("id", 20)), Workload: r.workload(), Expires: r.expires(), Uses: uses,
		}})
	case 24, 25, 26:
		principal := r.principal()
		body := fsm.Login{Token: r.Token(principal, r.newToken()), ClientKey: []byte{byte(r.rng.IntN(3))}}
		if r.rng.IntN(2) == 0 {
			body.SecretID = HashOf(r.name("id", 20))
			if id, ok := r.store.SecretID(body.SecretID); ok {
				body.Token.Principal = "workload/" + id.Workload
				body.ReplaceToken = id.Used && r.Index%2 == 0
			}
		}
		return r.Command(principal, "login", principal, &body)
	case 27:
		if r.rng.IntN(3) == 0 {
			return r.Command(who, "revoke", "", &fsm.TokenRevoke{Principal: r.principal(), Credentials: r.Index%2 == 0})
		}
		return r.Command(who, "revoke", "", &fsm.TokenRevoke{Hash: HashOf(r.token())})
	case 28:
		// Pick a recent token, because most older ones have expired or been revoked.
		token := fmt.Sprintf("token-%d", max(r.tokens-r.rng.IntN(8), 0))
		return r.Command(who, "renew", "", &fsm.TokenRenew{Hash: HashOf(token), Expires: r.expires()})
	case 29:
		name := r.name("id", 20)
		enrollment := fsm.Enrollment{Hash: HashOf(name), Roles: []string{r.role()}, Expires: r.expires()}
		switch r.rng.IntN(6) {
		case 0:
			return r.Command(who, "end", "", &fsm.CredentialRevoke{SecretID: HashOf(name)})
		case 1:
			return r.Command(who, "end", "", &fsm.CredentialRevoke{Certificate: HashOf(r.name("cert", 5))})
		case 2:
			return r.Command("anonymous", "access", "", &fsm.AccessApprove{
				Approvals: []fsm.AccessApproval{
					{KeyHolder: 1, Code: enrollment.Hash, At: r.Time},
				}, Enrollment: enrollment, KeyHolders: []uint32{1, 2},
			})
		}
		return r.Command(who, "enrolment", "", &fsm.EnrollmentPut{Enrollment: enrollment})
	case 30:
		hash := HashOf(r.name("id", 20))
		e, _ := r.store.Enrollment(hash)
		user := r.name("u", 6)
		body := fsm.Enroll{Hash: hash, User: fsm.User{Name: user}, Token: r.Token("user/"+user, r.newToken())}
		for _, role := range e.Roles {
			body.Roles = append(body.Roles, fsm.RoleBinding{Role: role, Principal: "user/" + user})
		}
		return r.Command("anonymous", "enrol", user, &body)
	case 31:
		return r.Command(who, "certificate", "", &fsm.Certificate{
			Principal: r.principal(), Key: HashOf(r.name("cert", 5)), Serial: "1", Expires: r.expires(),
		})
	case 32:
		if r.rng.IntN(3) == 0 {
			return r.Command(who, "policy", "", &fsm.PolicyDelete{Name: r.name("policy", 3)})
		}
		return r.Command(who, "policy", "", &fsm.PolicyPut{Policy: fsm.Policy{
			Name: r.name("policy", 3), Text: "permit(principal, action, resource);", By: who,
		}})
	case 33, 34, 40, 41:
		return r.member(who)
	case 35, 36:
		return r.deal()
	case 37:
		if r.rng.IntN(2) == 0 {
			return r.Command(who, "seal", "cluster", &fsm.SealFlag{Sealed: r.rng.IntN(6) == 0})
		}
		c, _ := r.store.Cluster()
		return r.Command(who, "unseal", "cluster", &fsm.Unsealed{
			Node: r.name("n", 5), Method: []string{"quorum", "key-holders", "root-transfer", "magic"}[r.rng.IntN(4)],
			Changed: c.Changed,
		})
	case 38:
		size := r.store.AuditSize()
		if size > 1 && r.rng.IntN(3) == 0 {
			size -= uint64(r.rng.IntN(2))
		}
		root, _ := r.store.TreeRoot(size)
		c := r.Command("node/n1", "checkpoint", "", &fsm.Checkpoint{
			Origin: "hizo/test", Size: size, Root: root[:], Time: r.Time,
			Signatures: []fsm.Signature{{Node: r.name("n", 3), Signature: []byte("signature")}},
		})
		c.Audits = nil
		return c
	case 39:
		c := r.Command("node/n1", "", "", &fsm.Tick{})
		c.Audits, c.Request = nil, [16]byte{}
		return c
	}
	c := r.Command(who, "list", "vault", nil)
	c.Audits[0].Decision = fsm.Decision(1 + r.rng.IntN(3))
	return c
}

func (r *Random) consumer(who string) fsm.Command {
	id := r.name("c", 3)
	uses := make([]fsm.Use, 1+r.rng.IntN(2))
	for i := range uses {
		uses[i] = fsm.Use{Vault: r.name("v", 3), Path: r.name("p", 5)}
		if head, ok := r.store.Secret(uses[i].Vault, uses[i].Path); ok {
			uses[i].Version = uint32(r.rng.IntN(int(head.Next) + 1))
		}
	}
	switch r.rng.IntN(7) {
	case 0, 1:
		return r.Command(who, "consumer", id, &fsm.ConsumerPut{
			ID: id, TTL: int64(r.rng.IntN(3_600_000)), Uses: uses, Sent: r.Time, Requester: &fsm.Requester{},
			DenyOthers: len(uses)%2 == 1,
		})
	case 2, 3, 4:
		if have, ok := r.store.Consumer(who, id); ok {
			uses = uses[:1]
			uses[0].Vault, uses[0].Path = have[0].Vault, have[0].Path
			head, _ := r.store.Secret(uses[0].Vault, uses[0].Path)
			uses[0].Version = head.Current
		}
		return r.Command(who, "consumer", id, &fsm.ConsumerAck{ID: id, Uses: uses})
	case 5:
		return r.Command(who, "consumer", id, &fsm.ConsumerLeave{ID: id})
	}
	if r.Time%2 == 0 {
		review := &fsm.AccessReview{}
		for c := range r.store.Registrations() {
			c.Revoked, c.Denied = c.ID == id, append([]bool{!c.Denied[0]}, c.Denied[1:]...)
			review.Consumers = append(review.Consumers, c.ConsumerReview)
		}
		return r.Command("node/n1", "consumer", "", review)
	}
	return r.Command("node/n1", "consumer", "", &fsm.ConsumerHeartbeats{Consumers: []fsm.ConsumerName{
		{Principal: who, ID: id}, {Principal: r.principal(), ID: r.name("c", 3)},
	}})
}

func (r *Random) versions(vault, path string) []uint32 {
	head, ok := r.store.Secret(vault, path)
	if !ok || r.rng.IntN(2) == 0 {
		return nil
	}
	var out []uint32
	for range 1 + r.rng.IntN(3) {
		out = append(out, head.Oldest+uint32(r.rng.IntN(int(head.Next-head.Oldest))))
	}
	return out
}

func (r *Random) member(who string) fsm.Command {
	node := r.name("n", 5)
	token := "join-" + node + "-" + r.name("", 3)
	switch r.rng.IntN(12) {
	case 9:
		return r.Command(who, "demote", node, &fsm.MemberVote{ID: node, Voter: r.rng.IntN(2) == 0, MAC: []byte("v")})
	case 10:
		return r.Command(who, "configure", "", &fsm.MembershipSet{Membership: fsm.Membership{
			Stabilize: int64(r.rng.IntN(9)), CleanUpAfter: int64(r.rng.IntN(9)) - 1,
		}})
	case 11:
		if r.rng.IntN(2) == 0 {
			return r.Command("node/n1", "recover", "cluster", &fsm.Recovered{
				ID: [16]byte{byte(1 + r.rng.IntN(9))}, Node: "n1", By: "alice", Reason: "fire",
				Abandoned: []string{node},
			})
		}
		return r.Command("node/n1", "level", "cluster", &fsm.LevelRaise{
			Level: uint32(r.rng.IntN(fsm.HighestLevel + 2)),
		})
	case 0, 1:
		return r.Command(who, "join-token", node, &fsm.JoinTokenPut{JoinToken: fsm.JoinToken{
			Hash: HashOf(token), Node: node, Fingerprint: Fingerprint(node), Expires: r.expires(),
		}})
	case 2, 3:
		return r.Command("node/"+node, "join", node, &fsm.MemberJoin{
			Token: HashOf(token), Member: fsm.Member{ID: node, PeerAddr: node, Key: Key(node), SealKind: "pkcs11"},
		})
	case 4, 6, 7:
		return r.Command(who, "approve", node, &fsm.MemberApprove{ID: node, Key: Key(node), MAC: []byte("m")})
	case 5:
		return r.Command(who, "quarantine", node, &fsm.Quarantine{ID: node, On: r.rng.IntN(3) == 0})
	}
	if r.rng.IntN(4) == 0 && node != "n1" {
		return r.Command(who, "remove", node, &fsm.MemberRemove{ID: node})
	}
	return r.Command(who, "update", node, &fsm.MemberUpdate{
		Member: fsm.Member{
			ID: node, PeerAddr: node + ":" + r.name("", 9), ClientCert: []byte("cert"),
			Level: uint32(r.rng.IntN(fsm.HighestLevel + 1)),
		},
	})
}

// readings returns a signed clock reading from node n1, the cluster's only Raft voter.
func (r *Random) readings(at int64) []fsm.ClockReading {
	return []fsm.ClockReading{Reading(r.store, "n1", at)}
}

func (r *Random) deal() fsm.Command {
	c, _ := r.store.Cluster()
	var members []string
	for _, m := range r.store.Members() {
		if m.Approved && !m.Quarantined && !m.NonVoter {
			members = append(members, m.ID)
		}
	}
	number := c.PendingDeal
	switch r.rng.IntN(10) {
	case 0, 1:
		return r.Command("node/n1", "deal", "", &fsm.DealPropose{Deal: fsm.Deal{
			Members: members, Threshold: len(members)/2 + 1, Root: []byte("root"),
			RootGeneration: c.RootGeneration + uint32(r.rng.IntN(2)), Body: []byte("commitments"),
		}})
	case 2, 3:
		return r.Command("node/n1", "deal", "", &fsm.DealCommit{Number: number, Provers: members})
	case 4:
		return r.Command("node/n1", "deal", "", &fsm.DealRetire{Number: c.Deal})
	case 5, 6, 7:
		body := fsm.ShareRelease{Deal: c.Deal, Holder: r.name("n", 5), Node: r.name("n", 5)}
		if d, ok := r.store.Deal(c.Deal); ok && r.rng.IntN(4) > 0 {
			body.Holder = d.Members[r.rng.IntN(len(d.Members))]
		}
		return r.Command("node/n1", "share", "", &body)
	}
	if r.rng.IntN(2) == 0 {
		return r.Command("node/n1", "deal", "", &fsm.DealAbort{Number: number})
	}
	body := fsm.RootKeyRotate{
		RootGeneration: c.RootGeneration + 1, RootID: []byte("id"), KeyHolderRoot: []byte("sealed"), MAC: []byte("mac"),
	}
	if d, ok := r.store.Deal(number); ok && d.RootGeneration == body.RootGeneration {
		body.Deal, body.Provers = number, members
	}
	for _, k := range r.store.Keys() {
		k.RootGeneration, k.Ciphertext = body.RootGeneration, []byte("rewrapped")
		body.Keys = append(body.Keys, k)
	}
	return r.Command("user/u0", "rotate", "root", &body)
}

// dates returns a change that keeps, sets or removes dates of a secret's current version.
func (r *Random) dates(vault, path string) fsm.DateChange {
	head, _ := r.store.Secret(vault, path)
	c := fsm.DateChange{From: head.Current}
	for i := range r.Index % 3 {
		c.Fields = append(c.Fields, fsm.FieldChange{Source: uint32(i), Expires: int64(r.Index%5) - 1})
	}
	return c
}
