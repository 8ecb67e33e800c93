package api_test

import (
	"fmt"
	"slices"
	"sync"
	"testing"

	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
)

func TestUpdate_Slow(t *testing.T) {
	t.Parallel()
	c := apitest.Start(t, apitest.Options{})
	c.Vault("ml")
	ctx, s := t.Context(), c.Engineer.Secrets()
	set := func(path, field, value string) *hizov1.UpdateRequest {
		return &hizov1.UpdateRequest{Vault: "ml", Path: path, Set: map[string][]byte{field: []byte(value)}}
	}
	want := func(t *testing.T, reason string) func(any, error) {
		return func(_ any, err error) {
			t.Helper()
			if (err == nil) != (reason == "") || apitest.Reason(err) != reason {
				t.Errorf("%v, want %q", err, reason)
			}
		}
	}

	t.Run("concurrent sets lose nothing while the leader dies", func(t *testing.T) {
		c.Put("ml", "many", "first", "first")
		const writers, each = 8, 6
		var wg sync.WaitGroup
		begun := make(chan struct{}, writers*each)
		for w := range writers {
			wg.Go(func() {
				for i := range each {
					field := fmt.Sprint("f", w, "_", i)
					want(t, "")(s.Update(ctx, set("many", field, field)))
					begun <- struct{}{}
				}
			})
		}
		for range 2 * writers {
			<-begun
		}
		c.Kill(c.Leader())
		wg.Wait()
		got, err := s.Reveal(ctx, &hizov1.RevealRequest{Vault: "ml", Path: "many"})
		if len(got.GetFields()) != writers*each+1 || got.GetVersion() != writers*each+1 {
			t.Errorf("%d fields in version %d, %v", len(got.GetFields()), got.GetVersion(), err)
		}
		for field, value := range got.GetFields() {
			if string(value) != field {
				t.Errorf("%s is %q", field, value)
			}
		}
	})
	t.Run("a retry takes effect once", func(t *testing.T) {
		c.Put("ml", "retry", "old", "x")
		once, req := client.WithRequestID(ctx, client.NewRequestID()), set("retry", "new", "y")
		req.Unset = []string{"old"} // the field is already gone when the retry arrives
		for range 2 {
			if got, err := s.Update(once, req); got.GetVersion() != 2 {
				t.Errorf("%v, %v", got, err)
			}
		}
		want(t, hizov1.ReasonNotFound)(s.Update(ctx, req))
	})
	t.Run("limits hold for the whole", func(t *testing.T) {
		half := string(make([]byte, 256<<10))
		c.Put("ml", "large", "a", half)
		want(t, hizov1.ReasonTooLarge)(s.Update(ctx, set("large", "b", half)))
		want(t, "")(s.Update(ctx, set("large", "a", half)))
		want(t, hizov1.ReasonInvalid)(s.Update(ctx, &hizov1.UpdateRequest{
			Vault: "ml", Path: "large", Unset: []string{"a"},
		}))
		many := set("large", "0", "")
		for i := range 512 {
			many.Set[fmt.Sprint(i)] = nil
		}
		want(t, hizov1.ReasonInvalid)(s.Update(ctx, many))
	})
	t.Run("deleted values do not come back", func(t *testing.T) {
		c.Put("ml", "gone", "a", "x")
		first := &hizov1.ChangeVersionsRequest{Vault: "ml", Path: "gone", Versions: []uint32{1}}
		back := &hizov1.UpdateRequest{Vault: "ml", Path: "gone", FromVersion: 1}
		want(t, "")(s.Delete(ctx, first))
		want(t, hizov1.ReasonDeleted)(s.Update(ctx, set("gone", "b", "y")))
		want(t, hizov1.ReasonDeleted)(s.Update(ctx, back))
		want(t, "")(s.Destroy(ctx, first))
		want(t, hizov1.ReasonDestroyed)(s.Update(ctx, back))
	})
	t.Run("a writer who may not reveal can't confirm a guess", func(t *testing.T) {
		c.Put("ml", "pin", "pin", "1234")
		c.Put("ml", "own", "pin", "1234")
		writer := c.User("writer", "SecurityEngineer").Secrets()
		want(t, "")(c.Engineer.Policies().PutPolicy(ctx, &hizov1.PutPolicyRequest{
			Name: "blind",
			Text: `forbid (principal == Hizo::User::"writer", action == Hizo::Action::"reveal", resource == Hizo::Secret::"ml/pin");`,
		}))
		for i, guess := range []string{"1234", "0000"} {
			if got, err := writer.Update(ctx, set("pin", "pin", guess)); got.GetVersion() != uint32(i+2) {
				t.Fatalf("%v, %v", got, err)
			}
		}
		req := &hizov1.FieldsRequest{Refs: []*hizov1.FieldsRequest_Ref{
			{Vault: "ml", Path: "own"}, {Vault: "ml", Path: "pin", Version: 1}, {Vault: "ml", Path: "pin", Version: 2},
			{Vault: "ml", Path: "pin"},
		}}
		if got, err := writer.Fields(ctx, req); err != nil ||
			!slices.Equal(got.GetFields()[0].GetGroups(), []uint32{1, 1, 1, 1}) {
			t.Errorf("names: %v, %v", got, err)
		}
		req.Compare = true
		want(t, hizov1.ReasonPermissionDenied)(writer.Fields(ctx, req))
		if got, err := s.Fields(ctx, req); err != nil ||
			!slices.Equal(got.GetFields()[0].GetGroups(), []uint32{1, 1, 1, 2}) {
			t.Errorf("with the right to reveal: %v, %v", got, err)
		}
	})
	t.Run("others may neither write nor see names", func(t *testing.T) {
		other := c.User("other").Secrets()
		want(t, hizov1.ReasonPermissionDenied)(other.Update(ctx, set("pin", "pin", "x")))
		want(t, hizov1.ReasonPermissionDenied)(other.Fields(ctx, &hizov1.FieldsRequest{
			Refs: []*hizov1.FieldsRequest_Ref{{Vault: "ml", Path: "pin"}},
		}))
	})
}
