package report

import (
	"bytes"
	_ "embed"
	"fmt"
	"html"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/display"
)

//go:embed style.css
var style string

// headings turns a column name into a heading.
var headings = strings.NewReplacer("_days", " (days)", "_", " ")

// page builds HTML. Package html/template would add to the size and start-up time of every command.
type page struct{ bytes.Buffer }

// printf writes trusted markup. It escapes every argument, so the only verb to use is %v.
func (p *page) printf(markup string, args ...any) {
	for i, arg := range args {
		args[i] = html.EscapeString(display.Printable(fmt.Sprint(arg)))
	}
	fmt.Fprintf(p, markup, args...)
}

// HTML returns the report as a page without scripts or external resources.
func (r *Report) HTML() ([]byte, error) {
	var p page
	p.printf(`<!DOCTYPE html><html lang="en"><head><meta charset="utf-8">
<meta http-equiv="Content-Security-Policy" content="default-src 'none'; style-src 'unsafe-inline'">
<meta name="viewport" content="width=device-width, initial-scale=1"><title>Audit report: %s</title>`, r.Vault)
	p.WriteString("<style>\n" + style + "</style></head><body>\n")
	p.printf(`<h1>Audit report: vault %v</h1><dl><div><dt>Period (UTC)</dt><dd>%v</dd></div>
<div><dt>Cluster</dt><dd>%s</dd></div><div><dt>Created</dt><dd>%s by %s</dd></div></dl>`,
		r.Vault, r.period(), r.Cluster, formatTime(r.Created), r.By)
	p.printf(`<table class="overview"><thead><tr><th>Section<th>Data<th>Exceptions<th>Summary</thead><tbody>`)
	for _, s := range r.Sections {
		p.printf(`<tr><td><a href="#%v">%v</a><td><span class="%v">%v</span>`, s.ID, s.Title, s.Status, s.Status)
		if s.Exceptions() > 0 {
			p.printf(`<td class="exception">%v`, s.ExceptionsText())
		} else {
			p.printf(`<td>%v`, s.ExceptionsText())
		}
		p.printf(`<td>%v`, s.Summary)
	}
	p.printf(`</tbody></table><p class="about">This report states facts and is not an assessment. It contains no
secret values, and it is not signed. Permissions, ages and seals are those of today, not of the period.</p>`)
	for _, s := range r.Sections {
		p.printf(`<section id="%v"><h2>%v</h2>`, s.ID, s.Title)
		for _, gap := range s.Gaps {
			p.printf(`<p class="gap"><b>This section is %v:</b> %v</p>`, s.Status, gap)
		}
		if s.Status != Unavailable {
			p.printf(`<p>%v</p>`, s.Summary)
		}
		p.printf(`<p class="about">`)
		for i, text := range strings.Split(s.About, "`") {
			p.printf([]string{`%v`, `<code>%v</code>`}[i%2], text)
		}
		p.printf(`</p>`)
		p.chart(s.chart)
		p.table(s)
		p.printf(`</section>`)
	}
	p.printf(`</body></html>`)
	return p.Bytes(), nil
}

func (p *page) chart(c chart) {
	const rowHeight, labelWidth, barWidth, maxLabel = 22, 240, 420, 32
	most := 0
	for _, b := range c.bars {
		most = max(most, b.value)
	}
	if most == 0 {
		return
	}
	p.printf(`<figure><figcaption>%v</figcaption><svg role="img" aria-label="%v" viewBox="0 0 720 %v">`,
		c.title, c.title, len(c.bars)*rowHeight)
	for i, b := range c.bars {
		label := []rune(b.label)
		if len(label) > maxLabel {
			label = append([]rune("…"), label[len(label)-maxLabel+1:]...)
		}
		y, width := i*rowHeight, (b.value*barWidth+most-1)/most
		p.printf(`<text x="%v" y="%v" text-anchor="end">%v</text>`, labelWidth-8, y+15, string(label))
		p.printf(`<rect x="%v" y="%v" width="%v" height="15" rx="2"/><text x="%v" y="%v">%v</text>`,
			labelWidth, y+3, width, labelWidth+width+6, y+15, b.value)
	}
	p.printf(`</svg></figure>`)
}

// table writes a section's rows, without the columns that are empty in all of them.
func (p *page) table(s *Section) {
	if len(s.Rows) == 0 {
		return
	}
	columns := slices.DeleteFunc(slices.Clone(s.Columns), func(c string) bool {
		return !slices.ContainsFunc(s.Rows, func(row Row) bool { return row[c] != nil })
	})
	p.printf(`<table><thead><tr>`)
	for _, c := range columns {
		p.printf(`<th class="%v">%v`, c, headings.Replace(c))
	}
	p.printf(`</thead><tbody>`)
	for _, row := range s.Rows {
		p.WriteString("\n<tr>")
		for _, c := range columns {
			p.printf(`<td class="%v">%v`, c, row.text(c))
		}
	}
	p.printf(`</tbody></table>`)
}
