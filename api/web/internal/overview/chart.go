package overview

import (
	"fmt"
	"strconv"
	"time"

	"github.com/hizo/hizo/api/hizov1"
)

// chart has one plot of the accesses per hour, and one of the denials below it. Vertical positions
// are in pixels, and horizontal ones in percent, so that text keeps its size.
type chart struct {
	Accesses, Denials plot
	Reveals           uint64
}

type plot struct {
	Total, Peak uint64
	Grid        []gridLine
	Bars        []bar
}

type gridLine struct {
	Y     int
	Label string
}

type bar struct {
	X         string
	Y, Height int
	Title     string
}

type hour = hizov1.OverviewSummary_Hour

// newChart returns nil if there are no hours.
func newChart(hours []*hour) *chart {
	if len(hours) == 0 {
		return nil
	}
	c := &chart{
		Accesses: newPlot(hours, (*hour).GetAccesses, "Accesses", 156, 128, 2),
		Denials:  newPlot(hours, (*hour).GetDenials, "Denials", 236, 40, 1),
	}
	for _, h := range hours {
		c.Reveals += h.Reveals
	}
	return c
}

// newPlot draws bars upward from the line y = base. The grid divides the height into `parts`.
func newPlot(hours []*hour, count func(*hour) uint64, label string, base, height, parts int) (p plot) {
	for _, h := range hours {
		p.Total, p.Peak = p.Total+count(h), max(p.Peak, count(h))
	}
	unit := roundUp((p.Peak + uint64(parts) - 1) / uint64(parts))
	for i := range parts + 1 {
		p.Grid = append(p.Grid, gridLine{base - i*height/parts, abbreviate(unit * uint64(i))})
	}
	for i, h := range hours {
		if n := count(h); n > 0 {
			size := max(2, int(n*uint64(height)/(unit*uint64(parts))))
			p.Bars = append(p.Bars, bar{
				X: fmt.Sprintf("%.1f%%", (float64(i)+0.14)*100/float64(len(hours))), Y: base - size, Height: size,
				Title: label + " from " + time.Unix(h.StartUnix, 0).UTC().Format("15:04 UTC: ") + withCommas(n),
			})
		}
	}
	return p
}

// roundUp returns the smallest positive number of at least n that has one significant digit.
func roundUp(n uint64) uint64 {
	power := uint64(1)
	for n > 10*power {
		power *= 10
	}
	return max(1, (n+power-1)/power) * power
}

// abbreviate formats a number with at most two significant digits for an axis.
func abbreviate(n uint64) string {
	switch {
	case n >= 1e6:
		return strconv.FormatFloat(float64(n)/1e6, 'f', -1, 64) + "M"
	case n >= 1e4:
		return strconv.FormatUint(n/1e3, 10) + "k"
	}
	return withCommas(n)
}

func withCommas(n uint64) string {
	if n < 1000 {
		return strconv.FormatUint(n, 10)
	}
	return fmt.Sprintf("%s,%03d", withCommas(n/1000), n%1000)
}
