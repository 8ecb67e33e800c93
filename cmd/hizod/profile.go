//go:build profile

package main

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"runtime/pprof"
	"time"
)

// A build with the tag "profile" writes profiles of processor time and memory into the directory $PROFILES, every three seconds.
// `make bench SCENARIO=profile` uses it. No release has this code.
func init() {
	go func() {
		for n := 0; ; n++ {
			if err := profile(fmt.Sprintf("%s/%d-%03d", os.Getenv("PROFILES"), os.Getpid(), n)); err != nil {
				panic(err)
			}
		}
	}()
}

func profile(name string) error {
	var cpu, heap bytes.Buffer
	if err := pprof.StartCPUProfile(&cpu); err != nil {
		return err
	}
	time.Sleep(3 * time.Second)
	pprof.StopCPUProfile()
	if err := pprof.WriteHeapProfile(&heap); err != nil {
		return err
	}
	return errors.Join(os.WriteFile(name+".cpu", cpu.Bytes(), 0o600), os.WriteFile(name+".heap", heap.Bytes(), 0o600))
}
