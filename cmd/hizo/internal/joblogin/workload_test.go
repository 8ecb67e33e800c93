package joblogin

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/hizo/hizo/api/hizov1"
)

// A token is reused until shortly before it expires, and then the workload logs in again. While the
// login fails, the old token is used until it expires.
func TestWorkloadTokensStayAlive(t *testing.T) {
	now := time.Unix(1_800_000_000, 0)
	logins, failing := 0, false
	tokens := &workloadTokens{now: func() time.Time {
		return now
	}, login: func(context.Context) (*hizov1.LoginResponse, error) {
		if failing {
			return nil, errors.New("away")
		}
		logins++
		return &hizov1.LoginResponse{
			Token: fmt.Sprint("token-", logins), ExpiresUnix: now.Add(100 * time.Second).Unix(),
		}, nil
	}}
	for _, step := range []struct {
		after   time.Duration
		failing bool
		want    string
	}{
		{0, false, "token-1"}, {79 * time.Second, false, "token-1"}, {time.Second, false, "token-2"},
		{85 * time.Second, true, "token-2"}, {14 * time.Second, true, "token-2"}, {2 * time.Second, true, ""},
		{0, false, "token-3"},
	} {
		now, failing = now.Add(step.after), step.failing
		got, err := tokens.get(t.Context())
		if got != step.want || (err == nil) != (step.want != "") {
			t.Errorf("after %v: %q, %v; want %q", step.after, got, err, step.want)
		}
	}
}
