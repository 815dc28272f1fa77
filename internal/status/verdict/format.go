package verdict

import (
	"fmt"
	"math"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// Age returns the seconds from t to now, or -1 if either time is unknown. Age rounds up, so that an upper bound stays an upper bound.
// [Duration] rounds in the same way, so the verdict's text shows the same number as the metric.
func Age(t, now time.Time) float64 {
	if t.IsZero() || now.IsZero() {
		return -1
	}
	const tenth = 100 * time.Millisecond
	s := float64(max((now.Sub(t)+tenth-1)/tenth, 1)) / 10
	if s > 10 {
		return math.Ceil(s)
	}
	return s
}

// Duration formats the seconds that [Age] returns.
func Duration(seconds float64) string {
	switch {
	case seconds < 10:
		return fmt.Sprintf("%.1f s", seconds)
	case seconds < 300:
		return fmt.Sprintf("%.0f s", seconds)
	case seconds < 3*3600:
		return fmt.Sprintf("%.0f min", math.Ceil(seconds/60))
	}
	return fmt.Sprintf("%.0f h", math.Ceil(seconds/3600))
}

func formatBytes(bytes int64) string {
	n := float64(bytes)
	units := []string{"B", "KB", "MB", "GB", "TB"}
	for ; n >= 999.5 && len(units) > 1; n /= 1000 {
		units = units[1:]
	}
	if n < 10 {
		return fmt.Sprintf("%.2g %s", n, units[0])
	}
	return fmt.Sprintf("%.0f %s", n, units[0])
}

// lossAmountText formats the number and size of the missing records, in brackets. It returns "" if the number is unknown.
func (v *Verdict) lossAmountText() string {
	if v.LossRecords < 0 {
		return ""
	}
	s := plural.Of(v.LossRecords, "record")
	if v.AtLeast {
		s = "at least " + s
	}
	if v.LossBytes > 0 {
		s += ", " + formatBytes(v.LossBytes)
	}
	return " (" + s + ")"
}

func (v *Verdict) groupsBackText(seconds float64, format string) string {
	switch {
	case v.GroupsOff:
		return "groups are not mirrored"
	case seconds < 0:
		return "how far groups go back is unknown"
	}
	return fmt.Sprintf(format, Duration(seconds))
}

// lossText says how much a failover would lose, for a mirror whose verdict is "ready". The text is worded so that it can follow the given
// headline.
func (v *Verdict) lossText(headline string) string {
	s := fmt.Sprintf("loses at most %s%s of %s; %s",
		Duration(v.LossSeconds), v.lossAmountText(), plural.Of(v.Topics, "topic"),
		v.groupsBackText(v.GroupsBackSeconds, "groups go back at most %s"))
	if headline != headReady {
		return "a failover now " + s
	}
	return s
}

// firstCopyText describes the progress of a mirror's initial copy.
func (j *mirrorTotals) firstCopyText(blockers []problem.Problem) string {
	s := titles(blockers)
	if j.LossRecords > 0 {
		s += "; at least " + plural.Of(j.LossRecords, "record") + " to go"
	}
	b := j.Backlog
	// Show the remaining bytes and time only if the copy's speed is measured, because a guess would mislead. While the mirror's configured
	// rate limit slows the copy (b.Limited), the time is only a guess, so both are left out.
	measured := b.Rate > 0 && !b.Limited
	if j.LossRecords > 0 && measured && b.Amount() != "" {
		s += " (" + b.Amount() + ")"
	}
	return s
}

func (v *Verdict) lossBoundsText() string {
	var bounds []string
	if v.LossRecords > 0 {
		s := "at least " + plural.Of(v.LossRecords, "record")
		if v.LossBytes > 0 {
			s += " (" + formatBytes(v.LossBytes) + ")"
		}
		bounds = append(bounds, s)
	}
	if v.LossSeconds >= 0 {
		bounds = append(bounds, "at most the last "+Duration(v.LossSeconds)+" of writes")
	}
	if len(bounds) == 0 {
		return "the loss is unknown"
	}
	return "a failover would lose " + strings.Join(bounds, ", and ")
}

// sourceGoneLossText says what a failover would lose while the source is unreachable. The lag is measured at the time of the source's last
// response, because a dead source accepts no more records.
func (j *mirrorTotals) sourceGoneLossText() string {
	who := "the topic"
	if j.Topics > 1 {
		who = "the slowest of " + plural.Of(j.Topics, "topic")
	}
	lag := "it is not known how far " + who + " was behind"
	if s := Age(j.safe, j.lastResponse); s >= 0 {
		lag = who + " was at most " + Duration(s) + " behind"
	}
	return fmt.Sprintf("a failover loses what was not mirrored by then%s, and any later writes. At its last answer, %s; %s",
		j.lossAmountText(), lag, j.groupsBackText(Age(j.groups.Safe, j.lastResponse), "group offsets were at most %s behind"))
}

func shortList(names []string) string { return problem.ListFirst(names, 3) }

func capitalise(s string) string { return strings.ToUpper(s[:1]) + s[1:] }

func titles(troubles []problem.Problem) string {
	var all []string
	for _, t := range troubles {
		all = append(all, t.Title)
	}
	return shortList(all)
}

func alsoText(blockers []problem.Problem) string {
	if len(blockers) == 0 {
		return ""
	}
	return "; also " + titles(blockers)
}
