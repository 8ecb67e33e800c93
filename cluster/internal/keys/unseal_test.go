package keys

import (
	"context"
	"math/bits"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hizo/hizo/crypto/shares"
)

// One attempt collects enough shares, whichever minority of five or seven members hangs.
func TestCollectSharesPassesHungMembers(t *testing.T) {
	for _, others := range []string{"0123", "012345"} {
		need := len(others) / 2
		for hung := range uint(1) << len(others) {
			if bits.OnesCount(hung) > need {
				continue
			}
			synctest.Test(t, func(t *testing.T) {
				ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
				defer cancel()
				var released atomic.Int64
				request := func(ctx context.Context, id string) (shares.Share, error) {
					if hung>>(id[0]-'0')&1 == 1 {
						<-ctx.Done()
					}
					released.Add(1)
					return shares.Share{}, ctx.Err()
				}
				have, err := collectShares(ctx, strings.Split(others, ""), need, request)
				if len(have) != need || hung == 0 && int(released.Load()) != need {
					t.Errorf("hung members %b: %d of %d shares from %d requests: %v", hung, len(have), need,
						released.Load(), err)
				}
			})
		}
	}
}

// The shares of an incomplete manual unseal leave memory on time, even if no further share arrives.
func TestKeyHolderSharesExpire(t *testing.T) {
	deal, list := testDeal(t)
	synctest.Test(t, func(t *testing.T) {
		var o keyHolderShares
		for _, share := range list[:2] {
			o.mu.Lock()
			o.begin(deal.ID)
			o.have = append(o.have, share)
			o.count.Add(1)
			o.mu.Unlock()
			time.Sleep(keyHolderShareTTL/2 - time.Second)
		}
		if n := o.count.Load(); n != 2 {
			t.Errorf("%d shares before the time limit", n)
		}
		time.Sleep(3 * time.Second)
		if o.count.Load() != 0 || deal.Check(list[0]) == nil {
			t.Error("the shares are still in memory")
		}
	})
}
