package values

import (
	"context"
	"sync"
	"time"

	"github.com/hizo/hizo/api/hizov1"
)

// minRenewalInterval is the shortest pause between two renewals of a token.
const minRenewalInterval = 10 * time.Second

// KeepToken renews the token whenever half of its remaining lifetime has passed. It returns when
// ctx is done or the token can no longer be renewed. At the start, it looks up and prints the
// token's maximum expiry. It closes the `reported` channel after that lookup, even if the lookup
// fails.
func KeepToken(
	ctx context.Context, auth hizov1.AuthServiceClient, note func(format string, args ...any), reported chan<- struct{},
) {
	told := sync.OnceFunc(func() { close(reported) })
	var me *hizov1.WhoAmIResponse
	for pause := minRenewalInterval; ; pause = min(2*pause, retryMax) {
		var err error
		if me, err = auth.WhoAmI(ctx, &hizov1.WhoAmIRequest{}); err == nil {
			break
		}
		told()
		// the error is not shown here, because fetching the secrets fails with the same error
		if !Sleep(ctx, pause) {
			return
		}
	}
	expires, end := time.Unix(me.GetExpiresUnix(), 0), time.Unix(me.GetMaxExpiresUnix(), 0)
	note("hizo: the login is renewed until %s", end.UTC().Format(time.RFC3339))
	told()
	ttl := time.Until(expires)
	for expires.Before(end) {
		if !Sleep(ctx, max(time.Until(expires)/2, minRenewalInterval)) {
			return
		}
		response, err := auth.Renew(ctx, &hizov1.RenewRequest{TtlSeconds: int64(max(ttl, time.Minute) / time.Second)})
		switch {
		case err == nil:
			expires = time.Unix(response.GetExpiresUnix(), 0)
		case time.Until(expires) <= 0:
			return
		}
	}
	if ctx.Err() == nil {
		note("hizo: the login expires at %s and can't be renewed: after that, no values are served or updated, and no rotation waits for this run", end.UTC().Format(time.RFC3339))
	}
}
