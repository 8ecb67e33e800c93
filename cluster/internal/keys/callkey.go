package keys

import (
	"crypto/rand"
	"errors"
	"sync"
	"time"

	"github.com/hizo/hizo/cluster/internal/replica"
	"github.com/hizo/hizo/crypto/hybrid"
)

// callKeys holds this node's single-use HPKE key pairs. Another member requests a public key, and
// uses it to encrypt the Shamir share or root key that it sends in its next RPC.
type callKeys struct {
	mu   sync.Mutex // guards keys
	keys map[string]callKey
}

type callKey struct {
	key   *hybrid.Key
	owner string
	until time.Time
}

const (
	callKeyTTL  = time.Minute
	maxCallKeys = 4 // maximum unused keys per member
)

var errCallKey = errors.New("no such call key: it was used, has expired or belongs to another member")

func (c *callKeys) create(owner string) (id, public []byte, err error) {
	key, err := hybrid.NewKey()
	if err != nil {
		return nil, nil, err
	}
	id = make([]byte, 16)
	rand.Read(id)
	c.mu.Lock()
	defer c.mu.Unlock()
	now := time.Now()
	own := 0
	for k, v := range c.keys {
		if now.After(v.until) {
			delete(c.keys, k)
		} else if v.owner == owner {
			own++
		}
	}
	if own >= maxCallKeys {
		return nil, nil, replica.ErrOverloaded
	}
	if c.keys == nil {
		c.keys = make(map[string]callKey)
	}
	c.keys[string(id)] = callKey{key, owner, now.Add(callKeyTTL)}
	return id, key.Public(), nil
}

// take removes and returns the key with the given ID, if it was generated for the given owner and
// has not expired.
func (c *callKeys) take(id []byte, owner string) (*hybrid.Key, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	k, ok := c.keys[string(id)]
	if !ok || k.owner != owner || time.Now().After(k.until) {
		return nil, errCallKey
	}
	delete(c.keys, string(id))
	return k.key, nil
}

func (c *callKeys) clear() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.keys = nil
}

// NewCallKey generates a single-use HPKE key for the given member, which uses it to encrypt the
// next share or root key that it sends. It returns replica.ErrOverloaded if the member has too many
// unused keys.
func (km *Manager) NewCallKey(owner string) (id, public []byte, err error) {
	return km.calls.create(owner)
}
