package fsm

import (
	"slices"
	"strings"
)

// checkUses checks and sorts the list of what a consumer uses.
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
			// with a version that is still to come, no rotation would ever wait for this consumer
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

// preserveSince returns a use with the time at which it began, if the consumer used the same version
// before.
func preserveSince(before []Use, now Use) Use {
	if i, found := slices.BinarySearchFunc(before, now, compareUses); found && before[i].Version == now.Version {
		return before[i]
	}
	return now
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
	next := consumer{
		ID: strings.Clone(b.ID), Principal: strings.Clone(t.cmd.Principal), TTL: b.TTL, Seen: t.time, Uses: uses, Changed: t.index,
	}
	if have := find[consumer](t, next.name()); have != nil {
		for i := range uses {
			uses[i] = preserveSince(have.Uses, uses[i])
		}
		t.dropUses(have)
	} else if !t.countConsumer(next.Principal) {
		return reject(CodeLimit)
	}
	for i := range uses {
		t.put(objUsing(&uses[i], &next), &marker{})
	}
	t.putConsumer(&next)
	return usesRecorded(b.Uses)
}

// usesRecorded is success with a version for each audit record, in the order in which the command
// names its uses.
func usesRecorded(uses []Use) outcome {
	out := done()
	for i := range uses {
		out.versions = append(out.versions, uses[i].Version)
	}
	return out
}

// countConsumer counts one more consumer of a principal. Where the principal has too many, its
// stale ones are removed first. It is false if there is no room.
func (t *tx) countConsumer(principal string) bool {
	total, own := t.consumerCount(keyConsumers), t.consumerCount(objConsumerCount(principal))
	if own >= MaxConsumersPerPrincipal {
		stale := uint32(0)
		for _, c := range all[consumer](t, ObjConsumer(principal, "")) {
			if c.expires() <= t.time {
				t.dropConsumer(c)
				stale++
			}
		}
		total, own = total-stale, own-stale
	}
	if total >= MaxConsumers || own >= MaxConsumersPerPrincipal {
		return false
	}
	t.put(keyConsumers, &consumerCount{total + 1})
	t.put(objConsumerCount(principal), &consumerCount{own + 1})
	return true
}

func (t *tx) consumerCount(name string) uint32 {
	if c := find[consumerCount](t, name); c != nil {
		return c.Count
	}
	return 0
}

func (t *tx) putConsumer(c *consumer) {
	t.put(c.name(), c)
	t.setExpiry(c.expires()+millis(ConsumerRetention), c.name())
}

// dropUses removes the markers that lead to a consumer, and its expiry. The consumer itself stays.
func (t *tx) dropUses(c *consumer) {
	for i := range c.Uses {
		t.del(objUsing(&c.Uses[i], c))
	}
	t.clearExpiry(c.expires()+millis(ConsumerRetention), c.name())
}

func (t *tx) dropConsumer(c *consumer) {
	t.dropUses(c)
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
	next := *have
	next.Uses = slices.Clone(have.Uses)
	for _, u := range uses {
		i, found := slices.BinarySearchFunc(next.Uses, u, compareUses)
		if !found {
			return reject(CodeNotFound)
		}
		next.Uses[i] = preserveSince(have.Uses, u)
	}
	t.recordHeartbeat(have, &next)
	return usesRecorded(b.Uses)
}

// recordHeartbeat stores a consumer that has just sent something.
func (t *tx) recordHeartbeat(have, next *consumer) {
	next.Seen, next.Changed = t.time, t.index
	if next.Seen != have.Seen {
		t.clearExpiry(have.expires()+millis(ConsumerRetention), have.name())
		t.putConsumer(next)
		return
	}
	t.put(next.name(), next)
}

func (b *ConsumerLeave) apply(t *tx) outcome {
	have := find[consumer](t, ObjConsumer(t.cmd.Principal, b.ID))
	if have == nil {
		return reject(CodeNotFound)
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
			next := *have
			t.recordHeartbeat(have, &next)
		}
	}
	return done()
}

// consumersOf lists the consumers of a secret, including stale ones, by principal and id. It scans,
// so it is for rare commands.
func (t *tx) consumersOf(vault, path string) (list []*consumer) {
	prefix := usingPrefix(vault, path)
	for name := range t.scan(prefix) {
		if c := find[consumer](t, prefixConsumer+name[len(prefix):]); c != nil && c.findUse(vault, path) != nil {
			list = append(list, c)
		}
	}
	return list
}

// laggingConsumers lists the live consumers that use an older version of a secret, as consumersOf does.
func (t *tx) laggingConsumers(vault, path string, version uint32) []*consumer {
	return slices.DeleteFunc(t.consumersOf(vault, path), func(c *consumer) bool {
		u := c.findUse(vault, path)
		return c.expires() <= t.time || u.Version == 0 || u.Version >= version
	})
}
