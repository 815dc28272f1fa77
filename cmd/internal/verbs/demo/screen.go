package demo

import (
	"context"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"

	"github.com/jedib0t/go-pretty/v6/text"

	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
)

// CursorHome is the ANSI sequence that moves the cursor to the top left corner. It begins each redraw of the screen.
const CursorHome = "\x1b[H"

// These are the screen's styles, as the parameters of ANSI's "select graphic rendition".
const (
	bold   = "1"
	faint  = "2"
	red    = "31"
	green  = "32"
	yellow = "33"
	cyan   = "36"
)

var styleRE = regexp.MustCompile("\x1b\\[\\d+m")

func styled(style, s string) string { return "\x1b[" + style + "m" + s + "\x1b[0m" }

func width(s string) int { return len([]rune(styleRE.ReplaceAllString(s, ""))) }

// spread returns a line of n columns that begins with the text left and ends with the text right.
func spread(n int, left, right string) string {
	return left + strings.Repeat(" ", max(n-width(left)-width(right), 0)) + right
}

func centred(n int, s string) string {
	return spread(n, strings.Repeat(" ", max(n-width(s), 0)/2)+s, "")
}

// fitClauses shortens a verdict's text to n columns, by dropping clauses from the end.
func fitClauses(s string, n int) string {
	for width(s) > n && strings.Contains(s, "; ") {
		s = s[:strings.LastIndex(s, "; ")]
	}
	return text.Snip(s, n, "…")
}

// show keeps printing the demo's state until ctx ends, and then prints the final state.
func (d *demo) show(ctx context.Context) {
	var shown []string
	draw := func(context.Context) {
		s := d.snapshot()
		if !d.o.Screen {
			lines := s.plainLines()
			for _, line := range lines[len(shown):] {
				fmt.Fprintln(d.o.Out, line)
			}
			shown = lines
			return
		}
		lines := s.screenLines()
		frame := CursorHome + strings.Join(lines, "\x1b[K\n") + "\x1b[K\n\x1b[J"
		if shown == nil {
			frame = "\x1b[2J" + frame
		}
		if !d.o.Colour {
			frame = styleRE.ReplaceAllString(frame, "")
		}
		if !slices.Equal(lines, shown) {
			_, _ = io.WriteString(d.o.Out, frame)
		}
		shown = lines
	}
	poll(ctx, draw)
	draw(ctx)
}

// plainLines returns the demo's events so far, as plain text. The result for a later state begins with the same lines, so the caller can
// print just the new lines.
func (s *displayState) plainLines() []string {
	out := []string{
		"Two Kafka clusters, a Lockstep instance next to each, a producer and a consumer run in this process.",
		fmt.Sprintf("Any Kafka client can connect to %s. The status page is at %s", s.Front, s.Page),
	}
	for i, a := range s.Stages {
		if a.Begun {
			out = append(out, fmt.Sprintf("%d. %s (%s)", i+1, a.Title, a.Command))
		}
		if a.Result != "" {
			out = append(out, "   "+a.Result)
		}
	}
	if s.FinalResult != "" {
		out = append(out, styleRE.ReplaceAllString(s.figures(), ""), s.FinalResult)
	}
	return out
}

func (s *displayState) figures() string {
	figure := func(name string, n int, style string) string { return name + " " + styled(style, formatNumber(n)) }
	harm := func(n int) string { return map[bool]string{true: green, false: yellow}[n == 0] }
	return strings.Join([]string{
		figure("Written", s.Written, bold), figure("read", s.Read, bold), figure("read twice", s.ReadTwice, bold),
		figure("lost", s.Lost, harm(s.Lost)), figure("doubled", s.Doubled, harm(s.Doubled)),
	}, ", ") + "."
}

// screenLines returns the lines of the full-screen display. It returns one line less than the terminal has, because the cursor needs a
// line.
func (s *displayState) screenLines() []string {
	const columns = Width - 1 // some terminals wrap a full line
	out := slices.Concat([]string{
		spread(columns, styled(bold, "Lockstep")+" moves running Kafka clients, and keeps their offsets.",
			styled(faint, fmt.Sprint(s.Seconds, " s"))), "",
	}, s.diagram())

	tone := yellow
	if s.Verdict.State == verdict.Ready {
		tone = green
	}
	out = append(out, styled(tone, fitClauses(s.Verdict.Text, columns)), "")
	for _, a := range s.Stages {
		switch {
		case a.Result != "":
			out = append(out, spread(columns, styled(green, "✓ ")+a.Title, styled(cyan, a.Command)),
				"  "+styled(faint, text.Snip(a.Result, columns-2, "…")))
		case a.Begun:
			out = append(out, spread(columns, styled(yellow, "▶ ")+styled(bold, a.Title), styled(cyan, a.Command)), "")
		default:
			out = append(out, "  "+styled(faint, a.Title), "")
		}
	}
	foot := "The status page is at " + s.Page
	if s.KeepsServing {
		foot += ", until you press Ctrl-C."
	}
	return append(out, "", s.figures(), s.FinalResult, styled(faint, foot))
}

// diagram draws the clients above the two clusters, in five lines.
func (s *displayState) diagram() []string {
	const box, gap = 28, 23
	line := func(n int) string { return strings.Repeat("─", n) }
	arm := box/2 + gap/2
	connector := strings.Repeat(" ", box/2) + "┌" + line(arm-1) + "┘"
	link := styled(green, line(5)+" mirror "+line(5)+"▶")
	if s.InUse == standby {
		connector = strings.Repeat(" ", box+gap/2) + "└" + line(arm) + "┐"
		link = styled(green, "◀"+line(5)+" mirror "+line(5))
	}
	switch {
	case s.PrimaryDead:
		link = ""
	case s.Paused:
		link = styled(yellow, "mirror paused")
	}
	rows := make([]string, 3)
	for c := range s.Ends {
		name := clusterName(c)
		style := faint
		content := spread(box-4, topic+"-0 ends at", formatNumber(s.Ends[c]))
		if s.InUse == c {
			style = green
		}
		if c == primary && s.PrimaryDead {
			style = red
			content = styled(red, centred(box-4, "dead"))
		}
		rows[0] += styled(style, "┌─ ") + styled(bold, name) + styled(style, " "+line(box-5-len(name))+"┐")
		rows[1] += styled(style, "│ ") + content + styled(style, " │")
		rows[2] += styled(style, "└"+line(box-2)+"┘")
		for i, between := range []string{"", link, ""} {
			if c == primary {
				rows[i] += centred(gap, between)
			}
		}
	}
	tone := green
	if s.PrimaryDead && s.InUse == primary {
		tone = red
	}
	return append([]string{centred(2*box+gap, "a producer and a consumer at "+s.Front), styled(tone, connector)}, rows...)
}
