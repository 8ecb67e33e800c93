package fsm

import (
	"slices"
	"strings"
)

// A consumer is one running process that says which versions of secrets it uses. A rotation can
// wait for its consumers, so that an old value is only retired when nobody uses it any more. A
// consumer that was not heard of for its time to live is stale, and no rotation waits for it.
//
// On disk:
//
//	consumer/ PRINCIPAL / ID                   consumer: what it uses
//	using/ VAULT / PATH NUL PRINCIPAL / ID     marker: finds the consumers of a secret
//	consumers, consumers/ PRINCIPAL            consumerCount: of all, of one principal
//
// A stale consumer is shown for another ConsumerRetention. Then the expiry index removes it with its
// markers.
//
// A consumer costs one record when it registers, one for each version that it acknowledges, and one
// when it leaves. The leader gathers the heartbeats of many consumers into one record
// (ConsumerHeartbeats).

// Use is one secret that a consumer uses. With version 0 it has no value of the secret yet.
type Use struct {
	Vault, Path string
	Version     uint32
	Since       int64 // cluster time at which the consumer said so; set by Apply
}

// ConsumerPut registers a consumer of the command's principal, or replaces the list of what it
// uses.
type ConsumerPut struct {
	ID   string
	TTL  int64 // ms
	Uses []Use
}

// ConsumerAck records that a consumer uses other versions of its secrets now.
type ConsumerAck struct {
	ID   string
	Uses []Use
}

// ConsumerLeave removes a consumer of the command's principal.
type ConsumerLeave struct{ ID string }

// ConsumerName names a consumer.
type ConsumerName struct{ Principal, ID string }

// ConsumerHeartbeats records the heartbeats of many consumers. It skips consumers that have left in the
// meantime.
type ConsumerHeartbeats struct{ Consumers []ConsumerName }

// Consumer is one use of one secret by one consumer. The consumer is stale once cluster time has
// reached Expires.
type Consumer struct {
	ID, Principal string
	Vault, Path   string
	Version       uint32 // 0: none yet
	Since         int64  // when it began to use that version
	Seen          int64  // when its last heartbeat came
	Expires       int64
}

// consumer is a consumer as it is stored.
type consumer struct {
	ID, Principal string
	TTL           int64
	Seen          int64
	Uses          []Use // by vault and path
	Changed       uint64
}

// consumerCount is how many consumers there are.
type consumerCount struct{ Count uint32 }

func (o *consumer) changed() uint64 { return o.Changed }
func (o *consumer) expires() int64  { return o.Seen + o.TTL }
func (o *consumer) name() string    { return ObjConsumer(o.Principal, o.ID) }

const (
	prefixConsumer = "consumer/"
	prefixUsing    = "using/"
	keyConsumers   = "consumers"
)

// ObjConsumer names a consumer of a principal.
func ObjConsumer(principal, id string) string { return prefixConsumer + principal + "/" + id }

func objConsumerCount(principal string) string { return keyConsumers + "/" + principal }

func usingPrefix(vault, path string) string { return prefixUsing + vault + "/" + path + "\x00" }

func objUsing(u *Use, c *consumer) string {
	return usingPrefix(u.Vault, u.Path) + c.name()[len(prefixConsumer):]
}

func compareUses(a, b Use) int {
	if c := strings.Compare(a.Vault, b.Vault); c != 0 {
		return c
	}
	return strings.Compare(a.Path, b.Path)
}

// findUse finds a secret among those that the consumer uses, nil if it is not there.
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
		Seen: o.Seen, Expires: o.expires(),
	}
}

// Consumers lists the consumers of a secret, including stale ones, by principal and id.
func (s *Store) Consumers(vault, path string) []Consumer {
	list, _ := s.VaultConsumers(vault, path+"\x00", "", MaxConsumers)
	return list
}

// VaultConsumers lists the consumers of a vault's secrets whose paths begin with prefix, by path,
// principal and id. It returns at most limit, and a cursor to pass as after in the next call. The
// cursor is "" for the first call and after the last page.
func (s *Store) VaultConsumers(vault, prefix, after string, limit int) (out []Consumer, next string) {
	root, from := prefixUsing+vault+"/", ""
	if after != "" {
		from = root + after + "\x00"
	}
	var places []string // PATH NUL PRINCIPAL / ID
	for name := range s.scan(root+prefix, from) {
		if len(places) == limit {
			next = places[limit-1]
			break
		}
		places = append(places, name[len(root):])
	}
	for _, place := range places {
		path, id, _ := strings.Cut(place, "\x00")
		c, _ := read[consumer](s, prefixConsumer+id)
		if u := c.findUse(vault, path); u != nil { // otherwise the consumer has left since
			out = append(out, c.describeUse(u))
		}
	}
	return out, next
}

// Lagging lists the live consumers that use an older version of a secret.
func (s *Store) Lagging(vault, path string, version uint32) []Consumer {
	now := s.Time()
	return slices.DeleteFunc(s.Consumers(vault, path), func(c Consumer) bool {
		return c.Expires <= now || c.Version == 0 || c.Version >= version
	})
}

// Consumer lists what one consumer uses. It returns false if no such consumer is registered.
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
