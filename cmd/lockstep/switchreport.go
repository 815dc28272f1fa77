package main

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/jedib0t/go-pretty/v6/text"
	"github.com/spf13/cobra"

	"github.com/lockstep-kafka/lockstep/internal/operate/control"
	"github.com/lockstep-kafka/lockstep/internal/operate/cutover"
	"github.com/lockstep-kafka/lockstep/internal/plural"
)

// switchPage collects the lines of a check or a report.
type switchPage struct {
	cmd   *cobra.Command
	width int // 0 unless the output is a terminal
	strings.Builder
}

func newSwitchPage(cmd *cobra.Command) *switchPage {
	return &switchPage{cmd: cmd, width: terminalWidth(cmd.OutOrStdout())}
}

func (p *switchPage) print() error {
	_, err := io.WriteString(verbatim(p.cmd.OutOrStdout()), p.String())
	return err
}

// line adds a line, unless body is empty. On a terminal the body wraps below itself.
func (p *switchPage) line(head, body string) {
	words := unbroken.FindAllString(forTerminal(p.cmd, body), -1)
	if len(words) == 0 {
		return
	}
	row := head + words[0]
	for _, word := range words[1:] {
		if p.width > 0 && text.StringWidth(row+" "+word) > p.width {
			fmt.Fprintln(p, row)
			row = strings.Repeat(" ", len(head)) + word
		} else {
			row += " " + word
		}
	}
	fmt.Fprintln(p, row)
}

// forTerminal completes the commands in a server's text, and blanks control characters that came with a client's names.
func forTerminal(cmd *cobra.Command, s string) string { return completeHints(cmd, printable(s)) }

func (p *switchPage) gates(gates []cutover.Gate) {
	width := 0
	for _, g := range gates {
		width = max(width, len(g.Name))
	}
	for _, g := range gates {
		body := withFullStop(g.Text)
		if g.Remedy != "" {
			body += " To do: " + withFullStop(g.Remedy)
		}
		p.line(fmt.Sprintf("%-7s  %-*s  ", g.Level, width, g.Name), body)
	}
}

// printSwitchCheck prints a line for each gate, and then the verdict.
func printSwitchCheck(cmd *cobra.Command, c *cutover.Check) error {
	p := newSwitchPage(cmd)
	p.gates(c.Gates)
	p.line("", c.Verdict)
	return p.print()
}

// printSwitchReport prints the report of an attempt that has ended. The outcome comes last, where the eye is.
func printSwitchReport(cmd *cobra.Command, r *cutover.Report) error {
	p := newSwitchPage(cmd)
	if r.Check != nil {
		p.gates(slices.DeleteFunc(slices.Clone(r.Check.Gates), func(g cutover.Gate) bool { return g.Level == cutover.OK }))
	}
	if p.Len() > 0 {
		fmt.Fprintln(p)
	}
	var steps []string
	for _, s := range r.Steps {
		steps = append(steps, s.Name+" "+inMillis(s.Millis))
	}
	p.line("Steps:    ", strings.Join(steps, ", "))
	p.line("Clients:  ", whatClientsSaw(r))
	for _, w := range r.Writers {
		p.line("Writer:   ", writerPastFront(w))
	}
	p.line("Data:     ", withFullStop(r.Data))
	p.line("Watched:  ", withFullStop(r.Watch))
	for _, w := range r.Warnings {
		p.line("WARNING:  ", withFullStop(w))
	}
	p.line("", switchOutcome(r))
	return p.print()
}

func inMillis(ms int64) string {
	if ms == 0 {
		return "<1ms"
	}
	return (time.Duration(ms) * time.Millisecond).String()
}

func whatClientsSaw(r *cutover.Report) (s string) {
	if r.PauseMillis > 0 {
		s = "The front was shut for " + inMillis(r.PauseMillis) + ". "
	}
	c := r.Clients
	switch {
	case c == nil && s == "" && r.Outcome != cutover.Switched:
		return ""
	case c == nil:
		return s + "Not every instance has told what its clients saw."
	}
	s += fmt.Sprintf("%d of %s moved, the longest wait was %s, and %s went unread.",
		c.Moved, plural.Of(c.Connections, "connection"), inMillis(c.LongestWaitMillis), plural.Of(c.Unread, "answer"))
	if c.Unread > 0 {
		s += " A producer that is not idempotent may write such a request's records twice."
	}
	return s
}

func writerPastFront(w cutover.Writer) string {
	s := fmt.Sprintf("Topic %s grew by %s (%.1f a second) past the front", w.Topic, plural.Of(w.Offsets, "offset"), w.Rate)
	if len(w.Producers) > 0 {
		s += fmt.Sprintf(", from the producer ids %v", w.Producers)
	}
	return s + "."
}

func switchOutcome(r *cutover.Report) string {
	from, to := "source", "destination"
	if r.Back {
		from, to = to, from
	}
	switch r.Outcome {
	case cutover.Switched:
		s := fmt.Sprintf("Switched: the clients of %s are on the %s.", r.Mirror, to)
		if !r.Back {
			s += fmt.Sprintf(" `lockstep switch --mirror %s --check --back` says whether they can go back.", control.Quote(r.Mirror))
		}
		return s
	case cutover.GivenUp:
		return fmt.Sprintf("Given up: %s The clients of %s stay on the %s.", withFullStop(r.Why), r.Mirror, from)
	case cutover.Refused:
		return fmt.Sprintf("Refused: %s Nothing was changed.", withFullStop(r.Why))
	}
	return fmt.Sprintf("The attempt has ended as %q in the state %s. %s", r.Outcome, r.State, withFullStop(r.Why))
}
