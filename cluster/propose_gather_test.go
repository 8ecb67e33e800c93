package cluster

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestGroupCommitWaitsOnlyAfterALargeEntry(t *testing.T) {
	for name, c := range map[string]struct {
		first, again int // records of the first entry, and those that come after its answers
		commit, wait time.Duration
	}{
		"small entry":          {gatherFrom - 1, 0, time.Second, 0},
		"nobody asks again":    {gatherFrom, 0, time.Second, gatherDelay},
		"some ask again":       {gatherFrom, gatherFrom - 1, time.Second, gatherDelay},
		"everybody asks again": {gatherFrom, gatherFrom, time.Second, 0},
		"fast commits":         {gatherFrom, 0, 200 * time.Microsecond, 100 * time.Microsecond},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p, r := testProposer(t)
				ask := func(n int) {
					for range n {
						p.ask(t, t.Context(), "a")
						synctest.Wait()
					}
				}
				p.hold()
				ask(c.first)
				p.openAt(1, nil)
				first := <-r.took
				ask(1)
				<-time.After(c.commit)
				first.answer <- nil
				synctest.Wait() // until the entry has landed
				landed := time.Now()
				ask(c.again)
				second := <-r.took
				if waited, n := time.Since(landed), len(second.entry.Records); waited != c.wait || n != 1+c.again {
					t.Errorf("%d records after %s, want %d after %s", n, waited, 1+c.again, c.wait)
				}
				second.answer <- nil
			})
		})
	}
}
