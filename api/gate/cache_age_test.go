package gate

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestCacheForgetsOldTokens(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := cache[int, *Caller]{limit: 32 << 20}
		most, tick := 0, time.Tick(time.Second)
		for token := range 3600 {
			c.put(token, &Caller{})
			most = max(most, len(c.entries))
			<-tick
		}
		if most != 61 {
			t.Errorf("with a new token each second, the cache had up to %d, want those of a minute", most)
		}
	})
}
