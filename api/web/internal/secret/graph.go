package secret

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/display"
	"github.com/hizo/hizo/api/web/internal/frame"
)

// The access graph has three columns: the secret, pipelines and principals. Principals that need no
// pipeline come last, and are linked to the secret by dashed lines. X is in percent of the graph's
// width, and Y in pixels.
const (
	maxColumn = 8 // nodes per column, including one that stands for the rest
	minDirect = 3 // of those, the number that principals without a pipeline can always have
	firstY    = 56
	rowHeight = 64
)

type column struct{ X, Width, maxText int }

var secretColumn, pipelineColumn, principalColumn = column{0, 23, 24}, column{37, 23, 24}, column{72, 28, 28}

type graph struct {
	Nodes  []*node
	Wires  []wire
	Height int
}

type node struct {
	column
	Y               int // of the center
	Name, Note      string
	Icon, Tone, URL string
	Label           string // on the dashed line that leads to the node
	LastUnix        int64  // shown if there is no Note

	pipelines []*node // through which a principal has access
	group     *node   // the node that stands for this one, if it is not shown
}

type wire struct{ Class, Path string }

// Top returns the Y of the node's upper edge.
func (n *node) Top() int { return n.Y - 26 }

// ShortName returns as much of the name as fits into the node.
func (n *node) ShortName() string { return shorten(n.Name, n.maxText) }

// ShortNote returns as much of the note as fits into the node. Its font is smaller.
func (n *node) ShortNote() string { return shorten(n.Note, n.maxText*5/4) }

// shorten cuts out the middle of a text, because names often differ only at the end.
func shorten(text string, most int) string {
	runes := []rune(text)
	if len(runes) <= most {
		return text
	}
	return string(runes[:most/2]) + "…" + string(runes[len(runes)-most/2+1:])
}

func newGraph(s *secret, rows []accessRow, consumers []*consumer) *graph {
	pipelines, runners, direct := collectNodes(s, rows, consumers)
	all := runners
	pipelines = limit(pipelines, maxColumn, "pipeline")
	direct = limit(direct, max(minDirect, maxColumn-len(runners)), "identity")
	runners = limit(runners, maxColumn-len(direct), "identity")

	// Sorting principals by their first pipeline avoids most crossings.
	position := func(n *node) int {
		if len(n.pipelines) == 0 {
			return maxColumn
		}
		return slices.Index(pipelines, n.pipelines[0].shown())
	}
	slices.SortStableFunc(runners, frame.By(position))
	upper := max(len(pipelines), len(runners), 1)
	place(pipelines, 0, upper)
	place(runners, 0, upper)
	place(direct, upper, len(direct))
	root := &node{
		column: secretColumn, Name: s.Path, Note: fmt.Sprint("v", s.Versions.GetCurrent()), Icon: "key", Tone: "info",
	}
	place([]*node{root}, 0, upper)

	g := &graph{
		Nodes:  slices.Concat([]*node{root}, pipelines, runners, direct),
		Height: firstY + (upper+len(direct)-1)*rowHeight + 30,
	}
	for _, p := range pipelines {
		g.connect(root, p, p.Tone)
	}
	for _, n := range all {
		for _, p := range n.pipelines {
			g.connect(p.shown(), n.shown(), n.Tone)
		}
	}
	y := root.Y + 26 // each dashed line branches off the previous one, so that no dashes overlap
	for _, n := range direct {
		g.Wires = append(g.Wires, wire{"dash", fmt.Sprintf("M11.5 %dV%dQ11.5 %d 16 %[3]dH%d", y, n.Y-32, n.Y, n.X)})
		y = n.Y - 32
	}
	return g
}

func (n *node) shown() *node { return cmp.Or(n.group, n) }

// collectNodes returns a node for each pipeline, each principal that runs one, and each other access.
// Names in the secret's own vault are shown without the vault.
func collectNodes(s *secret, rows []accessRow, consumers []*consumer) (pipelines, runners, direct []*node) {
	known := map[string]*node{}
	for _, a := range rows {
		who := &node{
			column: principalColumn,
			Name:   displayName(strings.Replace(a.GetPrincipal(), "workload/"+s.Vault+"/", "", 1)),
			Icon:   a.Icon(), URL: a.URL, LastUnix: a.LastUnix,
		}
		if a.GetKind() != "pipeline" {
			who.Note, who.Label = a.Through(), a.Permission()
			direct = append(direct, who)
			continue
		}
		if known[a.GetPrincipal()] == nil {
			who.describeConsumers(s, a.GetPrincipal(), consumers)
			known[a.GetPrincipal()], runners = who, append(runners, who)
		}
		if known[a.Through()] == nil {
			known[a.Through()] = &node{
				column: pipelineColumn, Name: strings.TrimPrefix(a.GetName(), s.Vault+"/"), Note: a.Scope(),
				Icon: "pipe",
				URL:  frame.URL("/pipeline", "name", a.GetName()),
			}
			pipelines = append(pipelines, known[a.Through()])
		}
		who, pipeline := known[a.GetPrincipal()], known[a.Through()]
		who.pipelines, pipeline.Tone = append(who.pipelines, pipeline), cmp.Or(pipeline.Tone, who.Tone)
	}
	slices.SortFunc(pipelines, frame.By(func(n *node) string { return n.Name }))
	return pipelines, runners, direct
}

func (n *node) describeConsumers(s *secret, principal string, consumers []*consumer) {
	var current, outdated int
	for _, c := range consumers {
		switch {
		case c.GetPrincipal() != principal, c.GetStale(), c.GetVersion() == 0:
		case c.GetVersion() < c.GetCurrent():
			outdated++
		default:
			current++
		}
	}
	if outdated > 0 {
		n.Note, n.Tone = display.Plural(outdated, "consumer")+" out of date", "warn"
	} else if current > 0 {
		n.Note = fmt.Sprint(display.Plural(current, "consumer"), " on v", s.Versions.GetCurrent())
	}
}

// limit returns at most `most` nodes. If there are more, the last stands for the rest. Nodes with a
// warning are the last to be grouped.
func limit(nodes []*node, most int, noun string) []*node {
	if len(nodes) <= most {
		return nodes
	}
	nodes = slices.Clone(nodes)
	slices.SortStableFunc(nodes, func(a, b *node) int {
		return cmp.Or(cmp.Compare(b.Tone, a.Tone), cmp.Compare(b.LastUnix, a.LastUnix))
	})
	rest := nodes[most-1:]
	group := &node{
		column: rest[0].column, Name: display.Plural(len(rest), "more "+noun), Note: "Listed in the table", Icon: "more",
		Tone: rest[0].Tone, URL: "#paths",
	}
	for _, n := range rest {
		n.group = group
	}
	return append(nodes[:most-1], group)
}

// place centers nodes in the given number of rows, which start at the row `first`.
func place(nodes []*node, first, rows int) {
	for i, n := range nodes {
		n.Y = firstY + (first+i)*rowHeight + (rows-len(nodes))*rowHeight/2
	}
}

func (g *graph) connect(from, to *node, tone string) {
	x := from.X + from.Width
	w := wire{cmp.Or(tone, "info"), fmt.Sprintf("M%d %dC%d %[2]d %[3]d %d %d %[4]d", x, from.Y, (x+to.X)/2, to.Y, to.X)}
	if i := slices.IndexFunc(g.Wires, func(other wire) bool { return other.Path == w.Path }); i < 0 {
		g.Wires = append(g.Wires, w)
	} else if tone != "" {
		g.Wires[i] = w
	}
}
