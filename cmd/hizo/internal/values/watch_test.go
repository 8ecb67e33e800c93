package values_test

import (
	"testing"

	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/cmd/hizo/internal/values"
)

func TestValueIsReplacedBeforeTheConsumerRegisters(t *testing.T) {
	c := apitest.Start(t, apitest.Options{})
	c.Vault("ml")
	c.Put("ml", "db", "password", "first")
	train := c.Workload("train", `permit(principal, action == Hizo::Action::"inject", resource == Hizo::Secret::"ml/db");`)
	want, err := values.ParseWant("PW", "hizo://ml/db#password")
	if err != nil {
		t.Fatal(err)
	}
	for _, replaced := range []bool{true, false} {
		src := values.NewCluster(values.Job{Execution: "test", Wants: []values.Want{want}, Consumer: true}, train.Client, t.Logf)
		fetched, err := src.Fetch(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		if replaced {
			c.Put("ml", "db", "password", "second")
		}
		held, err := src.Hold(t.Context(), fetched)
		if err != nil {
			t.Fatal(err)
		}
		if string(held.Values[0].Bytes.Reveal()) != "second" || (held != fetched) != replaced {
			t.Errorf("replaced: %t; the job starts with %v; fetched again: %t", replaced, held.Versions(), held != fetched)
		}
		if consumers := c.Leader().Store().Consumers("ml", "db"); len(consumers) != 1 || consumers[0].Version != 2 {
			t.Errorf("consumers: %+v", consumers)
		}
		if err := src.Close(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
}
