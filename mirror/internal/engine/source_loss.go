package engine

import (
	"context"
	"fmt"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/topics/lossnote"
	"github.com/lockstep-kafka/lockstep/mirror/internal/epochstate"
	"github.com/lockstep-kafka/lockstep/mirror/internal/fault"
)

// A source loses records at either end of a log: a cut takes the newest, and the log start the oldest. Both follow, unless
// they take much at once. The partition is then FAILED and shows what it has, until an operator decides.

// acceptLife is how long an operator's leave to follow such a loss counts.
const acceptLife = 10 * time.Minute

// cutsMuch reports whether a cut takes more than an unclean election does, whose new leader has only lagged. That is a
// whole log, or most of a long one. shown counts the log's offsets, and lost those that the cut takes. The minimums keep an ordinary
// election on a short log from failing the partition.
func cutsMuch(lost, shown int64) bool {
	wholeLog := lost >= shown && lost >= 10
	mostOfLongLog := 2*lost > shown && lost >= 10_000
	return wholeLog || mostOfLongLog
}

// lossAccepted reports whether an operator has just allowed the copy to drop the records that its source has lost.
func (p *Partition) lossAccepted() bool {
	e := p.eng.Store.Partition(p.topic, p.partition)
	if e == nil || e.Command == nil {
		return false
	}
	// The command is `recover --discard-local`, and an old one must not allow a later loss.
	return e.Command.Recover && e.Command.DiscardLocal && time.Since(e.Command.At) < acceptLife
}

// lostMuch returns the failure of a partition that keeps such records. first is what else must be done to follow.
func (p *Partition) lostMuch(what, first string) error {
	return fault.ForGood(fault.Truncation, "%s. They are kept here, and %s opens them for writes. To follow the source instead, run %s%s",
		ledger.RecordsLost(what), problem.Run("failover --topic", p.topic),
		first, problem.Run("recover --topic", p.topic, "--discard-local"))
}

// mayCut returns an error if a step would take much of a log that shows the offsets from start to end.
func (p *Partition) mayCut(step epoch.TruncStep, start, end int64) error {
	// TruncULE cuts records after an unclean election, and TruncShadow does so by rebuilding a compacted log. NeedsULE marks such a cut
	// that the mirror's settings forbid.
	cutsLive := step.Do == epoch.TruncULE || step.Do == epoch.TruncShadow || step.NeedsULE
	switch {
	case !cutsLive:
		return nil // The step neither takes nor asks to take a record that clients have seen.
	case !cutsMuch(end-max(step.T, start), end-start):
		return nil // It takes no more than an unclean election does.
	case p.lossAccepted():
		return nil // An operator has allowed it.
	}
	first := ""
	if step.NeedsULE {
		first = problem.Say("%s, and then ", problem.Run("set --mirror", p.eng.Mirror, "--unclean-leader-election", "true")).Words
	}
	return p.lostMuch(fmt.Sprintf("it lacks the records from offset %d on, as after the loss of a disk", max(step.T, start)), first)
}

// mayHide returns an error if the start of l, whose records reach up to end, must not move to an offset, or if that is not
// known now. Only a move that hides most of the records is looked into.
func (p *Partition) mayHide(ctx context.Context, l *epoch.Log, end, to int64) (err error) {
	start := epochstate.ShownStart(l)
	swept := false
	hidesMost := end > start && 2*(to-start) > end-start
	switch {
	case p.eng.Swept == nil || !hidesMost:
		// This engine has no source to ask, or most of the records stay.
	case lossnote.Transient(p.topic):
		// The topic's application deletes its records as soon as it has read them.
	case p.lossAccepted():
		// An operator has allowed the loss.
	default:
		// Swept reports whether most topics of the source were emptied too. That is taken for a disaster, which the copy must survive.
		swept, err = p.eng.Swept(ctx, p.topic)
	}
	p.keepsStart.Store(swept)
	if swept {
		return p.lostMuch(fmt.Sprintf("it has deleted the records below offset %d, and most of those of its other topics, "+
			"before their retention had passed", to), "")
	}
	return err
}
