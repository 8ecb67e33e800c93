package api_test

import (
	"flag"
	"runtime"
	"strconv"
	"testing"
)

// TestMain raises the default parallelism, because these tests mostly wait for timeouts and
// elections. With the default on two cores, they would come close to the ten-minute limit of `go
// test`. An explicit -parallel flag takes precedence.
func TestMain(m *testing.M) {
	if err := flag.Set("test.parallel", strconv.Itoa(max(4, runtime.GOMAXPROCS(0)))); err != nil {
		panic(err)
	}
	m.Run()
}
