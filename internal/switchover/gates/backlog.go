package gates

import (
	"cmp"
	"math"

	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
)

// warnCatchUpSeconds is a threshold for the time that the mirror needs to catch up. The gate warns if that time is at least this long.
const warnCatchUpSeconds = 1

// checkBacklog rates the mirror's lag by its size in bytes and by the rate of copying. The argument far lists the partitions that are many
// offsets behind. keepsUp means that each of them had caught up with the source a short while ago.
//
// This gate doesn't check whether the time to catch up fits into the allowed pause. The switch does that.
func (s *checker) checkBacklog(f *findings, far []string, keepsUp bool) {
	b := s.progress.Backlog
	f.BehindBytes = b.Bytes
	f.BytesPerSecond = int64(math.Ceil(b.Rate))
	f.CatchUpMillis = int64(math.Ceil(1000 * max(b.Seconds, 0)))
	f.Limited = b.Limited
	text := f.okText
	remedy := f.commands.Sprintf("ask %s how it gets on", problem.Run("status"))
	if amount := b.Amount(); amount != "" {
		text += " (" + amount + ")"
	}
	cause := ""
	if b.Seconds < 0 || b.Rate > 0 || b.Limited { // otherwise the backlog is too recent to have a known cause
		cause = ": " + b.Why.Cause
		remedy = cmp.Or(f.commands.Keep(b.Why.ToDo()), remedy)
	}
	switch {
	case b.Seconds < 0:
		f.refuse(text+", and gets nowhere on "+some("partition", b.Why.Where)+cause, remedy)
	case !keepsUp && b.Seconds < keepsUpWithin.Seconds():
		f.refuseForNow(text+", and has yet to catch up on "+some("partition", far)+cause, remedy)
	case !keepsUp:
		f.refuse(text+", and has yet to catch up on "+some("partition", far)+cause, remedy)
	case len(far) > 0 || b.Seconds >= warnCatchUpSeconds:
		f.warn(text+", so clients would wait for "+some("partition", append(far, b.Why.Where...))+cause, remedy)
	default:
		f.okText = text
	}
}

// waitRemedy returns the remedy for partitions that will reach the right state by themselves. It advises waiting, unless the partitions
// make no progress.
func (f *findings) waitRemedy(p *verdict.Progress, partitions []string) string {
	stood := p.StallText(partitions)
	if stood == "" {
		return f.commands.Sprintf("wait; %s shows the progress", problem.Run("status"))
	}
	return f.commands.Sprintf("%s, so ask %s for the cause", stood, problem.Run("status"))
}
