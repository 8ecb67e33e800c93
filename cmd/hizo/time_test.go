package main

import (
	"reflect"
	"testing"
	"time"

	"github.com/alecthomas/kong"

	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

func TestEveryLengthOfTimeTakesDays(t *testing.T) {
	parser, err := newParser(&grammar{})
	if err != nil {
		t.Fatal(err)
	}
	flags := 0
	err = kong.Visit(parser.Model, func(n kong.Visitable, next kong.Next) error {
		if f, ok := n.(*kong.Flag); ok {
			switch f.Target.Interface().(type) {
			case cli.Duration, *cli.Duration, time.Duration, *time.Duration:
				flags++
				if err := f.Parse(kong.Scan("365d"), f.Target); err != nil ||
					reflect.Indirect(f.Target).Int() != int64(365*24*time.Hour) {
					t.Errorf("--%s 365d: %v, %v", f.Name, f.Target, err)
				}
			}
		}
		return next(nil)
	})
	if err != nil || flags < 10 {
		t.Errorf("%d flags: %v", flags, err)
	}
}
