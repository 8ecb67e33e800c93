package joblogin

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hizo/hizo/api/client"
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
		if got != step.want || (err == nil) != (step.want != "") || err != nil && !client.IsDenial(err) {
			t.Errorf("after %v: %q, %v; want %q", step.after, got, err, step.want)
		}
	}
}

// While the token is valid, no call waits for a platform that hangs. After a rejection, calls wait
// for a new token.
func TestCallsDoNotWaitForThePlatform(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var hangs atomic.Bool
		var logins atomic.Int64
		tokens := &workloadTokens{now: time.Now, login: func(context.Context) (*hizov1.LoginResponse, error) {
			if hangs.Load() {
				time.Sleep(identityTimeout) // virtual time
				return nil, platformOutage("it hangs")
			}
			return &hizov1.LoginResponse{
				Token: fmt.Sprint("token-", logins.Add(1)), ExpiresUnix: time.Now().Add(time.Hour).Unix(),
			}, nil
		}}
		expect := func(want string) {
			t.Helper()
			began := time.Now()
			if got, err := tokens.get(t.Context()); got != want || time.Since(began) > 0 {
				t.Fatalf("after %v: %q, %v; want %q", time.Since(began), got, err, want)
			}
		}
		go tokens.keepAlive(t.Context(), t.Errorf)
		expect("token-1")
		hangs.Store(true)
		for range 55 * 60 / 7 {
			time.Sleep(7 * time.Second)
			expect("token-1")
		}
		hangs.Store(false)
		time.Sleep(time.Minute)
		expect("token-2")
		tokens.discard()
		expect("token-3")
	})
}

// If the platform that issues the job's identity is down, the error must be classified as an
// outage, so that the agent keeps retrying.
func TestPlatformThatIsDown(t *testing.T) {
	t.Setenv("SPIFFE_ENDPOINT_SOCKET", "unix:///nonexistent/agent.sock")
	t.Setenv("ACTIONS_ID_TOKEN_REQUEST_URL", "https://127.0.0.1:1")
	t.Setenv("ACTIONS_ID_TOKEN_REQUEST_TOKEN", "x")
	_, x509 := fetchSVID(t.Context())
	_, jwt := (&Federated{SPIFFEJWT: true, Audience: "a"}).token(t.Context(), nil, client.Config{})
	_, github := githubToken(t.Context(), "a")
	for _, err := range []error{x509, jwt, github} {
		if !client.IsOutage(err) {
			t.Errorf("not an outage: %v", err)
		}
	}
}
