package main

import (
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/hizo/hizo/chaos/fault"
	"github.com/hizo/hizo/chaos/testbed"
)

// longRun is the minimum -duration at which a run includes the faults marked as Long.
const longRun = 20 * time.Second

// topology describes the cluster of one chaos run.
type topology struct {
	Nodes  int
	HSM    string
	Probed bool // whether hizod is built with failpoints (package probe)
	Disks  bool // whether the nodes use simulated disks
	// LongOutage means that the run has a single fault: all seals fail for more than two minutes.
	// In such a run, followers forward client connections to the leader.
	LongOutage bool
}

// topology returns the cluster settings for a run. Settings that no flag specifies are chosen at
// random from the seed.
func (o options) topology(seed uint64) topology {
	rng := rand.New(rand.NewPCG(seed, 0x301d))
	w := topology{Nodes: o.nodes, HSM: o.hsm}
	five, probed, disks := rng.IntN(4) == 0, rng.IntN(3) > 0, rng.IntN(2) == 0
	if w.Nodes == 0 {
		w.Nodes = 3
		if five {
			w.Nodes = 5
		}
	}
	w.LongOutage = seed%20 == 0 && o.probed != "" && o.faults == "" && o.duration >= longRun
	w.Probed = o.probed != "" && (probed || o.hizod == "" || w.LongOutage)
	w.Disks = o.disks == "fuse" || o.disks == "auto" && disks
	return w
}

func (w topology) config(o options, dir string) testbed.Config {
	c := testbed.Config{
		Dir: dir, Hizod: o.hizod, Hizo: o.hizo, Nodes: w.Nodes, HSM: w.HSM, Probed: w.Probed, Disks: w.Disks,
		Splice: w.LongOutage,
	}
	if w.Probed {
		c.Hizod = o.probed
	}
	return c
}

func (w topology) has() fault.Need {
	var has fault.Need
	if w.Probed {
		has |= fault.Probes
	}
	if w.Disks {
		has |= fault.Disks
	}
	if w.HSM == "softhsm" {
		has |= fault.Tokens
	}
	return has
}

func (w topology) String() string {
	text := fmt.Sprintf("%d nodes, %s", w.Nodes, w.HSM)
	if w.Probed {
		text += ", probes"
	}
	if w.Disks {
		text += ", disks"
	}
	return text
}
