package outage_test

import (
	"crypto"
	"io"
	"path/filepath"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hizo/hizo/cluster/clustertest"
	"github.com/hizo/hizo/crypto/seal"
	"github.com/hizo/hizo/crypto/seal/software"
)

// slowSeal is a seal that makes one signature at a time, like a TPM or a smart card.
type slowSeal struct {
	seal.Seal
	crypto.Signer
	turn chan struct{}
	each *atomic.Int64 // duration of a signature
}

func (s slowSeal) Identity() crypto.Signer { return s }

func (s slowSeal) Sign(random io.Reader, digest []byte, opts crypto.SignerOpts) ([]byte, error) {
	s.turn <- struct{}{}
	time.Sleep(time.Duration(s.each.Load())) // virtual time
	<-s.turn
	return s.Signer.Sign(random, digest, opts)
}

// After a restart of all nodes, every connection is opened at once, and each needs two signatures.
func TestRestartWithSlowSeals_Slow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		t.Cleanup(func() { time.Sleep(time.Minute) }) // lets the timers of closed connections run out
		var each atomic.Int64
		c := clustertest.Start(t, clustertest.Options{
			Network: &network{}, Loopback: hostIP,
			OpenSeal: func(_ testing.TB, dir, _ string) seal.Seal {
				s := must(software.Open(filepath.Join(dir, "seal")))
				return slowSeal{s, s.Identity(), make(chan struct{}, 1), &each}
			},
		})
		for _, n := range c.Nodes {
			c.Kill(n)
		}
		each.Store(int64(300 * time.Millisecond))
		for _, n := range c.Nodes {
			c.Restart(n)
		}
		c.AwaitReady()
	})
}
