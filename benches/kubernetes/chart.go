// Draws the windows over time as an SVG: one panel for each measure, one line for each series.

package main

import (
	"fmt"
	"html"
	"math"
	"strings"

	"stele.dev/benches/report"
)

const (
	chartWidth, chartTop    = 960.0, 84.0
	panelWidth, panelHeight = 310.0, 200.0
	plotWidth, plotHeight   = 245.0, 128.0
	ink, faint, grid        = "#24292f", "#6b737d", "#e1e4e8"
)

// As in the other charts, these also work for red-green colour blindness.
var colours = map[string]string{"stele": "#2f7ed8", "etcd": "#d9822b", "former": "#8e6bbf"}

type panel struct {
	title   string
	measure measure
	// Latencies span orders of magnitude.
	isLogarithmic bool
}

var panels = []panel{
	{"p99 of a node lease's write, ms", p99("lease"), true},
	{"p99 of a pod's write, ms", p99("pod"), true},
	{"p99 of a get, ms", p99("get"), true},
	{"CPU, % of one core", serverCPU, false},
	{"Memory, MB", memoryMB, false},
	{"Files, MB", filesMB, false},
	{"p99 from a write to its watch event, ms", p99("watch"), true},
	{"Bytes written per byte of values", writtenPerByte, false},
	{"Read from disk, MB/s", func(w window) float64 { return w.ReadRate / megabyte }, false},
}

type point struct{ seconds, value float64 }

func chart(results []*result, caption string) string {
	all := groupRuns(results)
	height := chartTop + panelHeight*float64((len(panels)+2)/3)
	var svg strings.Builder
	fmt.Fprintf(&svg, `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 %v %v" width="%[1]v" height="%[2]v" `+
		`font-family="system-ui, 'Segoe UI', Helvetica, Arial, sans-serif" font-size="12">`+"\n", chartWidth, height)
	const title = "Under the load of a Kubernetes cluster"
	fmt.Fprintf(&svg, "<title>%s</title>\n<rect width=\"100%%\" height=\"100%%\" fill=\"#fff\"/>\n", title)
	drawText(&svg, 16, 26, title, ink, `font-size="17" font-weight="600"`)
	drawText(&svg, 16, 46, caption+". Lower is better.", faint, "")
	x := 16.0
	for _, s := range all {
		fmt.Fprintf(&svg, "<path d=\"M%.0f 64h22\" %s/>\n", x, stroke(s, all))
		drawText(&svg, x+28, 68, s.label(all), ink, "")
		x += 50 + 7*float64(len(s.label(all)))
	}
	for i, p := range panels {
		fmt.Fprintf(&svg, "<g transform=\"translate(%v %v)\">\n", 62+panelWidth*float64(i%3), chartTop+34+panelHeight*float64(i/3))
		p.draw(&svg, all)
		svg.WriteString("</g>\n")
	}
	return svg.String() + "</svg>\n"
}

func (p panel) draw(svg *strings.Builder, all []*series) {
	drawText(svg, -46, -14, p.title, ink, `font-weight="600"`)
	lines := make([][]point, len(all))
	low, high, end := math.Inf(1), 0.0, 0.0
	for i, s := range all {
		lines[i] = s.points(p.measure)
		for _, at := range lines[i] {
			low, high, end = min(low, at.value), max(high, at.value), max(end, at.seconds)
		}
	}
	if end == 0 {
		return
	}
	ticks, scale := linearTicks(max(high, 1)), func(value float64) float64 { return value }
	if p.isLogarithmic {
		ticks, scale = decades(low, high), math.Log10
	}
	bottom, top := scale(ticks[0]), scale(ticks[len(ticks)-1])
	y := func(value float64) float64 { return plotHeight * (top - scale(value)) / (top - bottom) }
	for _, tick := range ticks {
		fmt.Fprintf(svg, "<path d=\"M0 %.1fh%v\" stroke=\"%s\"/>\n", y(tick), plotWidth, grid)
		drawText(svg, -6, y(tick)+4, fmt.Sprintf("%.6g", tick), faint, `text-anchor="end"`)
	}
	unit, seconds := "s", 1.0
	if end >= 240 {
		unit, seconds = "min", 60
	}
	for _, tick := range linearTicks(end / seconds) {
		if tick*seconds <= end {
			drawText(svg, plotWidth*tick*seconds/end, plotHeight+17, fmt.Sprintf("%.6g %s", tick, unit), faint, `text-anchor="middle"`)
		}
	}
	for i, line := range lines {
		var places []string
		for _, at := range line {
			places = append(places, fmt.Sprintf("%.1f,%.1f", plotWidth*at.seconds/end, y(at.value)))
		}
		// A repeated point with round ends shows as a dot.
		if len(places) == 1 {
			places = append(places, places[0])
		}
		fmt.Fprintf(svg, "<polyline points=\"%s\" %s/>\n", strings.Join(places, " "), stroke(all[i], all))
	}
}

// points has the median of the runs for each window.
func (s *series) points(m measure) []point {
	var points []point
	for number := 0; ; number++ {
		var windows []window
		for _, r := range s.runs {
			if number < len(r.Windows) {
				windows = append(windows, r.Windows[number])
			}
		}
		if windows == nil {
			return points
		}
		if value := report.Median(each(windows, m)); !math.IsNaN(value) {
			points = append(points, point{math.Round(windows[0].EndSeconds), value})
		}
	}
}

// stroke tells the profiles of one target apart by dashes.
func stroke(s *series, all []*series) string {
	dashes := "none"
	if s.profile != all[0].profile {
		dashes = map[string]string{"500": "6 4 1 4", "1500": "1 4", "5000": "3 4", "million": "8 4"}[s.profile]
	}
	return fmt.Sprintf(`fill="none" stroke="%s" stroke-width="2" stroke-linecap="round" stroke-linejoin="round" stroke-dasharray="%s"`,
		colours[s.target], dashes)
}

func drawText(svg *strings.Builder, x, y float64, text, colour, attributes string) {
	fmt.Fprintf(svg, "<text x=\"%.1f\" y=\"%.1f\" fill=\"%s\" %s>%s</text>\n", x, y, colour, attributes, html.EscapeString(text))
}

// linearTicks goes from zero to at least the value, in at most five round steps.
func linearTicks(high float64) []float64 {
	step := math.Pow(10, math.Floor(math.Log10(high/5)))
	for _, factor := range []float64{1, 2, 5, 10} {
		if 5*step*factor >= high {
			step *= factor
			break
		}
	}
	ticks := []float64{0}
	for ticks[len(ticks)-1] < high {
		ticks = append(ticks, step*float64(len(ticks)))
	}
	return ticks
}

// decades has the powers of ten around the values.
func decades(low, high float64) []float64 {
	var ticks []float64
	for power := int(math.Floor(math.Log10(low))); len(ticks) < 2 || ticks[len(ticks)-1] < high; power++ {
		ticks = append(ticks, math.Pow10(power))
	}
	return ticks
}
