package overview

import (
	"os"
	"regexp"
	"testing"

	"github.com/hizo/hizo/api/hizov1"
)

func TestEveryConditionHasATitle(t *testing.T) {
	source, err := os.ReadFile("../../../hizov1/condition.go")
	if err != nil {
		t.Fatal(err)
	}
	for _, match := range regexp.MustCompile(`Condition = "(.*)"`).FindAllSubmatch(source, -1) {
		if wording[hizov1.Condition(match[1])].title == "" {
			t.Errorf("%s has no title", match[1])
		}
	}
}

func TestBarsFitUnderTheTopOfTheAxis(t *testing.T) {
	for peak, want := range map[uint64]string{
		1: "2", 19: "20", 21: "40", 1120: "1,200", 15_001: "16k", 1_100_000: "1.2M",
	} {
		p := newChart([]*hour{{Accesses: 1}, {}, {Accesses: peak}}).Accesses
		top := p.Grid[len(p.Grid)-1]
		if top.Label != want || len(p.Bars) != 2 || p.Bars[0].Height < 2 || p.Bars[1].Y < top.Y {
			t.Errorf("peak %d: want an axis up to %s, got %+v", peak, want, p)
		}
	}
}
