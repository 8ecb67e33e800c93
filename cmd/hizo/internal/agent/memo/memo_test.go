package memo

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hizo/hizo/api/client"
)

func TestFetchesOfDisconnectedClientsAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var m Cache[int, int]
		defer m.DropAll()
		gone, cancel := context.WithCancel(t.Context())
		cancel()
		respond := make(chan struct{})
		for key := range maxEntries {
			_, _ = m.Get(gone, key, func() (int, time.Duration, error) { <-respond; return 0, 0, nil })
		}
		synctest.Wait()
		another := func() error {
			_, err := m.Get(t.Context(), -1, func() (int, time.Duration, error) { return 0, 0, nil })
			return err
		}
		if err := another(); !client.IsOutage(err) {
			t.Errorf("one more fetch: %v, want an outage", err)
		}
		close(respond)
		time.Sleep(2 * rejectionTTL)
		if err := another(); err != nil {
			t.Errorf("after the responses: %v", err)
		}
	})
}
