// Command merge prints the sum of the profiles in its arguments. Unlike `go tool pprof`, it leaves out where the programs were on this
// machine, and their addresses, so that the result is small and can be committed.
package main

import (
	"log"
	"os"

	"github.com/google/pprof/profile"
)

func main() {
	if err := merge(os.Args[1:]); err != nil {
		log.Fatal(err)
	}
}

func merge(files []string) error {
	var all []*profile.Profile
	for _, file := range files {
		data, err := os.ReadFile(file)
		if err != nil {
			return err
		}
		p, err := profile.ParseData(data)
		if err != nil {
			return err
		}
		p.Mapping = nil
		for _, l := range p.Location {
			l.Mapping, l.Address = nil, 0
		}
		all = append(all, p)
	}
	sum, err := profile.Merge(all)
	if err != nil {
		return err
	}
	return sum.Write(os.Stdout)
}
