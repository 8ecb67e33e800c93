package values

import (
	"context"
	"encoding/pem"
	"errors"
	"fmt"
	"net/http/httptest"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/inject"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/crypto/secret"
)

// databases is a fake lease service. Both fields of a lease are its role and its serial number.
type databases struct {
	hizov1.LeaseServiceClient
	issued  map[string]int
	outcome chan error  // if not nil, requests for the role x wait for their outcome
	hangs   atomic.Bool // whether renewals never finish
	revokes atomic.Bool // whether renewals are denied
}

func (d *databases) Issue(
	_ context.Context, req *hizov1.IssueLeaseRequest, _ ...grpc.CallOption,
) (*hizov1.IssueLeaseResponse, error) {
	role := req.GetRole()
	if role == "x" && d.outcome != nil {
		if err := <-d.outcome; err != nil {
			return nil, err
		}
	}
	sender, err := inject.NewSender(req.GetExecutionKey())
	if err != nil {
		return nil, err
	}
	d.issued[role]++
	seal := func(field string) []byte {
		return inject.SealLease(sender, inject.LeaseTarget{Vault: "ml", Role: role, Field: field},
			secret.New(fmt.Append(nil, role, d.issued[role])))
	}
	end := time.Now().Add(time.Hour).Unix()
	return &hizov1.IssueLeaseResponse{
		Lease: &hizov1.Lease{ExpiresUnix: end, MaxExpiresUnix: end}, ResponseKey: sender.EncryptedKey(),
		SealedUsername: seal(name.LeaseUsername), SealedPassword: seal(name.LeasePassword),
	}, nil
}

func (d *databases) Renew(ctx context.Context, _ *hizov1.RenewLeaseRequest, _ ...grpc.CallOption) (*hizov1.Lease, error) {
	if d.revokes.Load() {
		return nil, &client.Error{Reason: hizov1.ReasonNotFound}
	}
	if d.hangs.Load() {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	return &hizov1.Lease{}, nil
}

// A lease that cannot be replaced keeps its value, and does not hold back other variables.
func TestLeaseOutageAffectsOnlyItsVariables(t *testing.T) {
	server := httptest.NewTLSServer(nil) // only for its certificate: the client never connects
	server.Close()
	ca := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})
	cl, err := client.New(client.Config{
		Addrs: []string{"localhost:1"}, CA: ca,
		Token: func(context.Context) (string, error) { return "token", nil },
	})
	if err != nil {
		t.Fatal(err)
	}
	defer cl.Close()
	synctest.Test(t, func(t *testing.T) {
		var job Job
		for _, field := range []string{"x#username", "x#password", "y#password"} {
			want, _ := ParseWant(field, "hizo-lease://ml/"+field)
			job.Wants = append(job.Wants, want)
		}
		c, d := NewCluster(job, cl, t.Logf), &databases{issued: map[string]int{}}
		c.leases.service, c.following = d, true
		defer c.leases.end()
		expect := func(want string) {
			t.Helper()
			set, err := c.Fetch(t.Context())
			got := fmt.Sprint("failed: ", err != nil)
			if partial, ok := errors.AsType[*PartialError](err); ok {
				set = partial.Set
			}
			if set != nil {
				for _, v := range set.Values {
					got += " " + string(v.Bytes.Reveal())
				}
			}
			if got != want {
				t.Errorf("got %q, want %q: %v", got, want, err)
			}
		}
		expire := func() {
			for role, set := range c.leases.held {
				c.leases.Drop(role, set)
			}
		}
		expect("failed: false x1 x1 y1")
		d.hangs.Store(true)
		start := time.Now()
		if expect("failed: false x1 x1 y1"); time.Since(start)+leaseWait >= confirmTimeout {
			t.Errorf("hanging renewals delay the other values by %v", time.Since(start))
		}
		d.hangs.Store(false)
		d.outcome = make(chan error, 1)
		outage := &client.Error{Reason: hizov1.ReasonTarget}
		expire()
		d.outcome <- outage
		expect("failed: true x1 x1 y2")
		expire()
		expect("failed: true x1 x1 y3") // the database does not respond
		<-c.leases.changed
		d.outcome <- nil
		<-c.leases.changed
		expect("failed: false x2 x2 y3")
		expire()
		d.outcome <- &client.Error{Reason: hizov1.ReasonPermissionDenied}
		expect("failed: true")
		d.outcome <- outage
		expect("failed: true y4") // the denial has discarded the previous value
		d.outcome <- nil
		expect("failed: false x3 x3 y4")
		d.revokes.Store(true)
		d.outcome <- outage
		expect("failed: true y5") // a revoked lease is not served while its replacement fails
	})
}

// A running job waits for the credential proxy no longer than for a lease.
func TestSlowUpstreamAffectsOnlyItsVariables(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		want, _ := ParseWant("DB", "hizo-connect://ml/db")
		c := NewCluster(Job{Wants: []Want{want}}, nil, t.Logf)
		c.Broker = func(ctx context.Context, _ name.ConnectReference) (string, error) {
			Sleep(ctx, time.Minute)
			return "address", ctx.Err()
		}
		if _, err := c.Fetch(t.Context()); err != nil {
			t.Errorf("a job that is not running yet must wait: %v", err)
		}
		c.following = true
		start := time.Now()
		if _, err := c.Fetch(t.Context()); err == nil || time.Since(start) != leaseWait {
			t.Errorf("got %v after %v", err, time.Since(start))
		}
	})
}
