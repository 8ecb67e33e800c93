// Package harness provides the flags, the load generator and the statistics that the benchmark
// scenarios share.
package harness

import (
	"cmp"
	"context"
	"flag"
	"math"
	"slices"
	"sync"

	"github.com/hizo/hizo/chaos/testbed"
)

// NewFlags returns the flag set of a scenario, with -hizod and -dir bound to cfg. Its Parse method
// exits the process on an error.
func NewFlags(scenario string, cfg *testbed.Config) *flag.FlagSet {
	flags := flag.NewFlagSet("bench "+scenario, flag.ExitOnError)
	flags.StringVar(&cfg.Hizod, "hizod", "bin/hizod", "path of hizod")
	flags.StringVar(&cfg.Dir, "dir", "build/"+scenario,
		"working directory; the clusters of earlier runs in it are deleted")
	return flags
}

// Quantile returns the q-quantile of a slice by the nearest-rank method, for q from 0 to 1. It
// returns the zero value if the slice is empty. It does not modify the slice.
func Quantile[T cmp.Ordered](values []T, q float64) T {
	if len(values) == 0 {
		var zero T
		return zero
	}
	rank := int(math.Ceil(q * float64(len(values))))
	return slices.Sorted(slices.Values(values))[max(rank, 1)-1]
}

// Repeat calls the `do` function for each i from 0 to n-1, on the given number of goroutines. Each
// goroutine stops at its first error, and Repeat returns one of these errors.
func Repeat(ctx context.Context, n, concurrency int, do func(ctx context.Context, i int) error) error {
	var wg sync.WaitGroup
	errs := make([]error, concurrency)
	for first := range concurrency {
		wg.Go(func() {
			for i := first; i < n && errs[first] == nil; i += concurrency {
				errs[first] = do(ctx, i)
			}
		})
	}
	wg.Wait()
	return cmp.Or(errs...)
}
