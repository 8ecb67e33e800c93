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
