package fsm

import (
	"cmp"
	"slices"
	"strings"
)

// A consumer is a running process that reports which secret versions it uses. A secret rotation can
// keep the old value valid until no consumer uses it. A consumer that sends no heartbeat within its
// TTL is stale, and rotations do not wait for stale consumers. A consumer is not listed for a
// secret to which it has lost access (review.go).
//
// The database stores these keys:
//
//	consumer/ PRINCIPAL / ID                 a consumer and the secrets that it uses
//	using/ VAULT / PATH NUL PRINCIPAL / ID   index entry for finding the consumers of a secret
//	consumercall/ PRINCIPAL / ID             when the consumer's latest call was made
//	consumers                                total number of consumers
//	consumers/ PRINCIPAL                     number of consumers of one principal
//
// A stale consumer remains visible for ConsumerRetention, and is then deleted with its index
// entries.
//
// A consumer writes one Raft log record when it registers, one for each version that it
// acknowledges, and one when it leaves. The leader batches the heartbeats of many consumers into
// one record (ConsumerHeartbeats).

// Use identifies a version of a secret that a consumer (a running client process) uses. Version 0
// means that the consumer has not received a value yet.
type Use struct {
	Vault, Path string
	Version     uint32
	Since       int64 // cluster time at which the consumer reported this version; set by Apply
}

// ConsumerPut registers a consumer (a running process that uses secrets) for the calling principal.
// If the consumer is already registered, its list of secrets is replaced. ID has at most
// MaxConsumerID bytes, TTL is between MinConsumerTTL and MaxConsumerTTL, and Uses has 1 to MaxUses
// elements.
type ConsumerPut struct {
	ID   string
	TTL  int64 // milliseconds
	Uses []Use
	// Sent is when the client made the call, in Unix milliseconds on the client's clock, or 0 if
	// unknown. It is used to reject delayed calls. If a call from this consumer with a later Sent
	// time has already been applied, the result is CodeConflict.
	Sent      int64
	Requester *Requester // see AccessReview
	Vault     string     // the vault whose quota a user's consumer counts against; ignored for a workload
	// DenyOthers keeps the registered secrets that Uses omits, and marks them as denied (see
	// ConsumerReview.Denied). It does not check whether they still exist.
	DenyOthers bool
}

// ConsumerAck records that a consumer has switched to other versions of its secrets.
type ConsumerAck struct {
	ID   string
	Uses []Use
	Sent int64 // see ConsumerPut.Sent
}

// ConsumerLeave unregisters one of the calling principal's consumers.
type ConsumerLeave struct {
	ID   string
	Sent int64 // see ConsumerPut.Sent
}

// ConsumerName identifies a consumer by principal and ID.
type ConsumerName struct{ Principal, ID string }

// ConsumerHeartbeats records a heartbeat for each of up to MaxHeartbeats consumers. It skips
// consumers that are no longer registered.
type ConsumerHeartbeats struct{ Consumers []ConsumerName }

// Consumer describes one consumer's use of one secret. The consumer is stale once cluster time
// reaches Expires.
type Consumer struct {
	ID, Principal string
	Vault, Path   string
	Version       uint32 // version of the secret in use; 0 if the consumer has not received one yet
	Since         int64  // when the consumer began to use Version
	Seen          int64  // time of the last heartbeat
	Expires       int64
	Requester     *Requester // context of the registration
}

// consumer is the stored form of a consumer.
type consumer struct {
	ID, Principal string
	TTL           int64
	Seen          int64
	Uses          []Use // sorted by vault and path
	Changed       uint64
	Requester     *Requester
	Registered    uint64 // Raft index of the last ConsumerPut
	Denied        []bool // for each of Uses, whether access was lost; such a use has no index entry
	Vault         string // the vault whose quota the consumer counts against
}

// consumerCall records when a consumer made its latest call, so that a delayed older call can be
// rejected. It is kept for consumerCallRetention, even after the consumer has unregistered.
type consumerCall struct {
	Sent    int64 // see ConsumerPut.Sent
	Expires int64
}

func (o *consumerCall) deleteAt() int64 { return o.Expires }

// consumerCount is a stored count of registered consumers.
type consumerCount struct{ Count uint32 }

func (o *consumer) changed() uint64 { return o.Changed }
func (o *consumer) deleteAt() int64 { return o.expires() + millis(ConsumerRetention) }
func (o *consumer) expires() int64  { return o.Seen + o.TTL }
func (o *consumer) name() string    { return ObjConsumer(o.Principal, o.ID) }

// size estimates the consumer's encoded size in bytes. Only a ConsumerPut changes the estimate, so
// that no other command can fail by quota.
func (o *consumer) size() int {
	size := 0
	for i := range o.Uses {
		size += 24 + len(o.Uses[i].Vault) + len(o.Uses[i].Path)
	}
	if o.Requester != nil {
		size += len(o.Requester.Login.MACBody())
	}
	return size
}

// charge counts a consumer by its size, because each heartbeat stores the whole consumer again.
func (o *consumer) charge() charge {
	return charge{o.Vault, LimitConsumers, int64(1 + o.size()/QuotaUnit)}
}

const (
	prefixConsumer = "consumer/"
	prefixUsing    = "using/"
	keyConsumers   = "consumers"
)

// ObjConsumer returns the database key of the consumer with the given principal and ID.
func ObjConsumer(principal, id string) string { return prefixConsumer + principal + "/" + id }

func objConsumerCount(principal string) string { return keyConsumers + "/" + principal }

func usingPrefix(vault, path string) string { return prefixUsing + vault + "/" + path + "\x00" }

func (o *consumer) indexKeys() []string {
	keys := make([]string, 0, len(o.Uses)+1)
	for i, u := range o.Uses {
		if !o.Denied[i] {
			keys = append(keys, usingPrefix(u.Vault, u.Path)+o.Principal+"/"+o.ID)
		}
	}
	return keys
}

func compareUses(a, b Use) int {
	return cmp.Or(strings.Compare(a.Vault, b.Vault), strings.Compare(a.Path, b.Path))
}

// findUse returns the consumer's Use of a secret, or nil if it does not use the secret.
func (o *consumer) findUse(vault, path string) *Use {
	i, found := slices.BinarySearchFunc(o.Uses, Use{Vault: vault, Path: path}, compareUses)
	if !found {
		return nil
	}
	return &o.Uses[i]
}

func (o *consumer) describeUse(u *Use) Consumer {
	return Consumer{
		ID: o.ID, Principal: o.Principal, Vault: u.Vault, Path: u.Path, Version: u.Version, Since: u.Since,
		Seen: o.Seen, Expires: o.expires(), Requester: o.Requester,
	}
}

// Consumers lists the consumers of a secret, sorted by principal and ID. It includes stale
// consumers, whose heartbeat has timed out.
func (s *Store) Consumers(vault, path string) []Consumer {
	list, _ := s.VaultConsumers(vault, path+"\x00", "", MaxConsumers)
	return list
}

// VaultConsumers returns up to `limit` consumers of the vault's secrets whose paths begin with
// `prefix`, sorted by path, principal and ID. For the first page, pass "" as `after`. For each
// further page, pass the previous `next` result, which is "" after the last page.
func (s *Store) VaultConsumers(vault, prefix, after string, limit int) (out []Consumer, next string) {
	root, from := prefixUsing+vault+"/", ""
	if after != "" {
		from = root + after + "\x00"
	}
	var suffixes []string // index keys without the vault's prefix, in the form PATH NUL PRINCIPAL / ID
	for name := range s.scan(root+prefix, from) {
		if len(suffixes) == limit {
			next = suffixes[limit-1]
			break
		}
		suffixes = append(suffixes, name[len(root):])
	}
	for _, suffix := range suffixes {
		path, id, _ := strings.Cut(suffix, "\x00")
		c, _ := read[consumer](s, prefixConsumer+id)
		// findUse returns nil if the consumer stopped using the secret after the index entry was
		// read.
		if u := c.findUse(vault, path); u != nil {
			out = append(out, c.describeUse(u))
		}
	}
	return out, next
}

// Lagging lists the consumers that still use a version of the secret older than the given one. It
// omits consumers whose heartbeat has timed out.
func (s *Store) Lagging(vault, path string, version uint32) []Consumer {
	now := s.Time()
	return slices.DeleteFunc(s.Consumers(vault, path), func(c Consumer) bool {
		return c.Expires <= now || c.Version == 0 || c.Version >= version
	})
}

// Consumer lists the secrets for which one consumer has registered. The list includes secrets to
// which the consumer has lost access. Consumer returns false if no such consumer is registered.
func (s *Store) Consumer(principal, id string) ([]Consumer, bool) {
	c, ok := read[consumer](s, ObjConsumer(principal, id))
	if !ok {
		return nil, false
	}
	out := make([]Consumer, len(c.Uses))
	for i := range c.Uses {
		out[i] = c.describeUse(&c.Uses[i])
	}
	return out, true
}

// ConsumerSize returns the approximate stored size of a consumer in bytes, or 0 if it is not
// registered.
func (s *Store) ConsumerSize(principal, id string) int {
	c, _ := read[consumer](s, ObjConsumer(principal, id))
	return c.size()
}

// ConsumerCount returns the number of consumers in the cluster, which is at most MaxConsumers.
func (s *Store) ConsumerCount() int {
	c, _ := read[consumerCount](s, keyConsumers)
	return int(c.Count)
}

// checkUses validates and sorts a consumer's list of secrets.
func (t *tx) checkUses(list []Use) ([]Use, Code) {
	if len(list) == 0 || len(list) > MaxUses {
		return nil, CodeInvalid
	}
	out := make([]Use, len(list))
	for i, u := range list {
		if !isSegment(u.Vault) || !isPath(u.Path) {
			return nil, CodeInvalid
		}
		head := find[Secret](t, ObjSecret(u.Vault, u.Path))
		if head == nil || u.Version > head.Current {
			// Reject a version that doesn't exist yet. Otherwise secret rotations would consider
			// this consumer up to date, and would not wait for it to switch to the new value.
			return nil, CodeNotFound
		}
		out[i] = Use{Vault: strings.Clone(u.Vault), Path: strings.Clone(u.Path), Version: u.Version, Since: t.time}
	}
	slices.SortFunc(out, compareUses)
	for i := 1; i < len(out); i++ {
		if compareUses(out[i-1], out[i]) == 0 {
			return nil, CodeInvalid
		}
	}
	return out, CodeOK
}

// preserveSince keeps Use.Since from being reset when a consumer reports the same version again.
// `before` is the consumer's stored list, and `now` is the newly reported Use. If the list has an
// element with the same secret and version, preserveSince returns that element. Otherwise it
// returns `now`.
func preserveSince(before []Use, now Use) Use {
	if i, found := slices.BinarySearchFunc(before, now, compareUses); found && before[i].Version == now.Version {
		return before[i]
	}
	return now
}

// orderCall detects consumer calls that arrive out of order. It records `sent` as the time of the
// latest call from the calling principal's consumer with the given ID. It returns false if a call
// that was sent later has already been applied.
func (t *tx) orderCall(id string, sent int64) bool {
	if sent == 0 {
		return true
	}
	name, expires := "consumercall/"+t.cmd.Principal+"/"+id, t.time+millis(consumerCallRetention)
	// Reject this call if it was sent before the last recorded call. Skip that check if the record
	// expires later than a new record would, because cluster time was then set back after the record
	// was written.
	if last := find[consumerCall](t, name); last != nil && sent < last.Sent && last.Expires <= expires {
		return false
	}
	t.put(name, &consumerCall{Sent: sent, Expires: expires})
	return true
}

func (b *ConsumerPut) apply(t *tx) outcome {
	if !isIdentity(t.cmd.Principal) || !isSegment(b.ID) || len(b.ID) > MaxConsumerID ||
		b.TTL < millis(MinConsumerTTL) || b.TTL > millis(MaxConsumerTTL) {
		return reject(CodeInvalid)
	}
	uses, code := t.checkUses(b.Uses)
	if code != CodeOK {
		return reject(code)
	}
	if !t.orderCall(b.ID, b.Sent) {
		return reject(CodeConflict)
	}
	next := consumer{
		ID: strings.Clone(b.ID), Principal: strings.Clone(t.cmd.Principal), TTL: b.TTL, Seen: t.time, Uses: uses,
		Changed: t.index, Requester: b.Requester, Registered: t.index, Denied: make([]bool, len(uses)),
		Vault: strings.Clone(cmp.Or(VaultOfWorkload(t.cmd.Principal), b.Vault)),
	}
	if have := find[consumer](t, next.name()); have != nil {
		for i := range uses {
			uses[i] = preserveSince(have.Uses, uses[i])
		}
		if b.DenyOthers && !t.denyOthers(have, &next) {
			return reject(CodeLimit)
		}
	} else if !t.countConsumer(&next) {
		return reject(CodeLimit)
	}
	t.put(next.name(), &next)
	return usesRecorded(b.Uses)
}

// denyOthers adds to `next` the uses of `have` that it lacks, marked as denied. It returns false if
// the result has more than MaxUses uses.
func (t *tx) denyOthers(have, next *consumer) bool {
	next.Uses = slices.Clone(next.Uses)
	for i, u := range have.Uses {
		if at, found := slices.BinarySearchFunc(next.Uses, u, compareUses); !found {
			next.Uses, next.Denied = slices.Insert(next.Uses, at, u), slices.Insert(next.Denied, at, true)
			t.denyUse(have, i)
		}
	}
	return len(next.Uses) <= MaxUses
}

// usesRecorded returns a successful outcome that lists the secret version of each Use, in order.
// The command's audit records report these versions.
func usesRecorded(uses []Use) outcome {
	out := done()
	for i := range uses {
		out.versions = append(out.versions, uses[i].Version)
	}
	return out
}

// countConsumer counts a new consumer toward the cluster-wide and per-principal limits. It returns
// false if either limit is already reached. If the principal or its vault is at its limit, stale
// consumers are deleted first to make room.
func (t *tx) countConsumer(c *consumer) bool {
	principal := c.Principal
	prefix := ObjConsumer(principal, "")
	if t.exceedsQuota(c.charge()) {
		if VaultOfWorkload(principal) != "" {
			prefix = ObjConsumer(ObjWorkload(c.Vault), "")
		}
		t.dropStaleConsumers(prefix, c.name(), staleSample)
		t.dropStaleConsumers(prefix, "", staleSample)
	} else if t.consumerCount(objConsumerCount(principal)) >= MaxConsumersPerPrincipal {
		t.dropStaleConsumers(prefix, "", MaxConsumersPerPrincipal)
	}
	total, own := t.consumerCount(keyConsumers), t.consumerCount(objConsumerCount(principal))
	if total >= MaxConsumers || own >= MaxConsumersPerPrincipal {
		return false
	}
	t.put(keyConsumers, &consumerCount{total + 1})
	t.put(objConsumerCount(principal), &consumerCount{own + 1})
	return true
}

// staleSample is the number of consumers that are checked for a timed-out heartbeat when a
// registration finds its vault at the quota. It is small to keep that check cheap, because
// workloads can repeat a rejected registration at a high rate.
const staleSample = 16

// dropStaleConsumers examines up to `limit` consumers whose keys have the given prefix, beginning
// at the key `from`, and deletes the stale ones.
func (t *tx) dropStaleConsumers(prefix, from string, limit int) {
	for name := range t.names(prefix, from) {
		if c := find[consumer](t, name); c != nil && c.expires() <= t.time {
			t.dropConsumer(c)
		}
		if limit--; limit == 0 {
			return
		}
	}
}

func (t *tx) consumerCount(name string) uint32 { return valueOf[consumerCount](t, name).Count }

func (t *tx) dropConsumer(c *consumer) {
	t.del(c.name())
	for _, name := range []string{keyConsumers, objConsumerCount(c.Principal)} {
		if n := t.consumerCount(name); n > 1 {
			t.put(name, &consumerCount{n - 1})
		} else {
			t.del(name)
		}
	}
}

func (b *ConsumerAck) apply(t *tx) outcome {
	have := find[consumer](t, ObjConsumer(t.cmd.Principal, b.ID))
	if have == nil {
		return reject(CodeNotFound)
	}
	uses, code := t.checkUses(b.Uses)
	if code != CodeOK {
		return reject(code)
	}
	if !t.orderCall(b.ID, b.Sent) {
		return reject(CodeConflict)
	}
	next := *have
	next.Uses = slices.Clone(have.Uses)
	for _, u := range uses {
		i, found := slices.BinarySearchFunc(next.Uses, u, compareUses)
		if !found {
			return reject(CodeNotFound)
		}
		next.Uses[i] = preserveSince(have.Uses, u)
	}
	t.recordHeartbeat(next)
	return usesRecorded(b.Uses)
}

// recordHeartbeat stores a consumer with the current time as its last heartbeat.
func (t *tx) recordHeartbeat(c consumer) {
	c.Seen, c.Changed = t.time, t.index
	t.put(c.name(), &c)
}

func (b *ConsumerLeave) apply(t *tx) outcome {
	have := find[consumer](t, ObjConsumer(t.cmd.Principal, b.ID))
	if have == nil {
		return reject(CodeNotFound)
	}
	if !t.orderCall(b.ID, b.Sent) {
		return reject(CodeConflict)
	}
	t.dropConsumer(have)
	return done()
}

func (b *ConsumerHeartbeats) apply(t *tx) outcome {
	if len(b.Consumers) > MaxHeartbeats {
		return reject(CodeLimit)
	}
	for i := range b.Consumers {
		if have := find[consumer](t, ObjConsumer(b.Consumers[i].Principal, b.Consumers[i].ID)); have != nil {
			t.recordHeartbeat(*have)
		}
	}
	return done()
}

// consumersOf lists the consumers of a secret, including stale ones, sorted by principal and ID. It
// scans the index, so only infrequent commands should call it.
func (t *tx) consumersOf(vault, path string) (list []*consumer) {
	prefix := usingPrefix(vault, path)
	for name := range t.scan(prefix) {
		if c := find[consumer](t, prefixConsumer+name[len(prefix):]); c != nil && c.findUse(vault, path) != nil {
			list = append(list, c)
		}
	}
	return list
}

// laggingConsumers is like consumersOf, but lists only the live consumers that use an older version
// than the given one.
func (t *tx) laggingConsumers(vault, path string, version uint32) []*consumer {
	return slices.DeleteFunc(t.consumersOf(vault, path), func(c *consumer) bool {
		u := c.findUse(vault, path)
		return c.expires() <= t.time || u.Version == 0 || u.Version >= version
	})
}

// checkConsumers checks that the stored consumer counts match the stored consumers.
func (v *verifier) checkConsumers() {
	counts := map[string]uint32{}
	for name, o := range v.objects {
		if c, ok := o.(*consumer); ok {
			counts[keyConsumers]++
			counts[objConsumerCount(c.Principal)]++
			if name != c.name() || len(c.Uses) == 0 || !slices.IsSortedFunc(c.Uses, compareUses) {
				v.reportf("consumer %q is out of place", name)
			}
		}
	}
	for name, o := range v.objects {
		if c, ok := o.(*consumerCount); ok {
			if c.Count != counts[name] {
				v.reportf("%q: %d are counted, %d are there", name, c.Count, counts[name])
			}
			delete(counts, name)
		}
	}
	for name := range counts {
		v.reportf("%q is not counted", name)
	}
}
