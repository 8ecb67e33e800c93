package values

import (
	"context"
	"sync"
	"time"

	"github.com/hizo/hizo/api/hizov1"
)

// leastPause is the shortest pause between two renewals of a token.
const leastPause = 10 * time.Second

// KeepToken renews the client's token whenever half of its remaining time has passed. It returns when ctx ends, or when the
// token can't be renewed any more. It closes said when it has said until when the login lasts, or has failed to find that out.
func KeepToken(ctx context.Context, auth hizov1.AuthServiceClient, note func(format string, args ...any), said chan<- struct{}) {
	told := sync.OnceFunc(func() { close(said) })
	var me *hizov1.WhoAmIResponse
	for pause := leastPause; ; pause = min(2*pause, retryMax) {
		var err error
		if me, err = auth.WhoAmI(ctx, &hizov1.WhoAmIRequest{}); err == nil {
			break
		}
		told()
		if !Sleep(ctx, pause) { // no report here: the calls for the values fail in the same way and report it
			return
		}
	}
	expires, end := time.Unix(me.GetExpiresUnix(), 0), time.Unix(me.GetMaxExpiresUnix(), 0)
	note("hizo: the login is renewed until %s", end.UTC().Format(time.RFC3339))
	told()
	ttl := time.Until(expires)
	for expires.Before(end) {
		if !Sleep(ctx, max(time.Until(expires)/2, leastPause)) {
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
		note("hizo: the login ends at %s and can't be renewed: changes of the values are not followed after that, and no rotation waits for this run", end.UTC().Format(time.RFC3339))
	}
}
