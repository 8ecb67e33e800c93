package api_test

import (
	"flag"
	"runtime"
	"strconv"
	"testing"
)

// These tests mostly wait for timeouts and elections. Two at a time, the default on two cores, they
// come close to the ten minutes that `go test` allows. A -parallel flag still wins.
func TestMain(m *testing.M) {
	if err := flag.Set("test.parallel", strconv.Itoa(max(4, runtime.GOMAXPROCS(0)))); err != nil {
		panic(err)
	}
	m.Run()
}
