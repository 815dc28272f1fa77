package gates

import (
	"cmp"
	"math"

	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
)

// noticeable is the time in seconds from which catching up is worth a warning.
const noticeable = 1

// backlog judges the lag by its bytes and its pace. far are the partitions that lack many offsets, and keepsUp says that
// they were at the source's end a short while ago. Whether the time fits into the pause is for the switch to decide.
func (s *survey) backlog(f *findings, far []string, keepsUp bool) {
	b := s.progress.Backlog
	f.BehindBytes = b.Bytes
	f.BytesPerSecond = int64(math.Ceil(b.Rate))
	f.CatchUpMillis = int64(math.Ceil(1000 * max(b.Seconds, 0)))
	f.Limited = b.Limited
	text := f.well
	remedy := f.named.Sprintf("ask %s how it gets on", problem.Run("status"))
	if amount := b.Amount(); amount != "" {
		text += " (" + amount + ")"
	}
	cause := ""
	if b.Seconds < 0 || b.Rate > 0 || b.Limited { // otherwise the backlog is too young to have a known cause
		cause = ": " + b.Why.Cause
		remedy = cmp.Or(f.named.Keep(b.Why.ToDo()), remedy)
	}
	switch {
	case b.Seconds < 0:
		f.no(text+", and gets nowhere on "+some("partition", b.Why.Where)+cause, remedy)
	case !keepsUp && b.Seconds < keepsUpWithin.Seconds():
		f.notYet(text+", and has yet to catch up on "+some("partition", far)+cause, remedy)
	case !keepsUp:
		f.no(text+", and has yet to catch up on "+some("partition", far)+cause, remedy)
	case len(far) > 0 || b.Seconds >= noticeable:
		f.warn(text+", so clients would wait for "+some("partition", append(far, b.Why.Where...))+cause, remedy)
	default:
		f.well = text
	}
}

// waitFor is the remedy for partitions that get to their state by themselves, as long as they move.
func (f *findings) waitFor(p *verdict.Progress, partitions []string) string {
	stood := p.StoodStill(partitions)
	if stood == "" {
		return f.named.Sprintf("wait; %s shows the progress", problem.Run("status"))
	}
	return f.named.Sprintf("%s, so ask %s for the cause", stood, problem.Run("status"))
}
