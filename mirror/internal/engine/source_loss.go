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

// A source can lose records at either end of a log: a truncation removes the newest records, and a higher log start removes the oldest. The
// copy normally follows in both cases. But if many records are lost at once, the partition becomes FAILED and keeps its records visible
// until an operator decides.

// acceptLossTTL is how long an operator's permission to follow such a loss is valid.
const acceptLossTTL = 10 * time.Minute

// isMassTruncation reports whether a truncation removes a whole log, or most of a long log. Such a truncation makes the partition FAILED,
// because a normal unclean leader election loses less. Very short logs are exempt, because even a normal election can empty them. visible
// is the number of offsets in the log, and lost is the number that the truncation removes.
func isMassTruncation(lost, visible int64) bool {
	wholeLog := lost >= visible && lost >= 10
	mostOfLongLog := 2*lost > visible && lost >= 10_000
	return wholeLog || mostOfLongLog
}

// lossAccepted reports whether an operator has just allowed the copy to drop the records that its source has lost.
func (p *Partition) lossAccepted() bool {
	e := p.eng.Store.Partition(p.topic, p.partition)
	if e == nil || e.Command == nil {
		return false
	}
	// The command is `recover --discard-local`. It expires, so that an old command can't allow a later loss.
	return e.Command.Recover && e.Command.DiscardLocal && time.Since(e.Command.At) < acceptLossTTL
}

// massLossError returns the error with which a partition fails when it keeps many records that the source has lost. what describes the
// loss. first names a command that the operator must run before `recover`, and may be empty.
func (p *Partition) massLossError(what, first string) error {
	return fault.NewPermanent(fault.Truncation,
		"%s. They are kept here, and %s opens them for writes. To follow the source instead, run %s%s",
		ledger.RecordsLost(what), problem.Run("failover --topic", p.topic),
		first, problem.Run("recover --topic", p.topic, "--discard-local"))
}

// checkTruncation returns an error if step would truncate much of a log whose visible offsets go from start to end.
func (p *Partition) checkTruncation(step epoch.TruncStep, start, end int64) error {
	// TruncULE truncates records after an unclean leader election, and TruncShadow does so by copying a compacted log again. NeedsULE means
	// that one of the two is needed, but is forbidden by the mirror's settings.
	hidesVisible := step.Do == epoch.TruncULE || step.Do == epoch.TruncShadow || step.NeedsULE
	switch {
	case !hidesVisible:
		return nil // The step affects no record that clients have seen.
	case !isMassTruncation(end-max(step.T, start), end-start):
		return nil // The step removes no more than a normal unclean leader election would.
	case p.lossAccepted():
		return nil // An operator has allowed the loss.
	}
	first := ""
	if step.NeedsULE {
		first = problem.Say("%s, and then ", problem.Run("set --mirror", p.eng.Mirror, "--unclean-leader-election", "true")).Words
	}
	return p.massLossError(fmt.Sprintf("it lacks the records from offset %d on, as after the loss of a disk", max(step.T, start)), first)
}

// checkStartMove checks whether the copy's log start may follow the source's. It returns an error if the source has emptied many topics at
// once, or if the query for that fails. The query is made only if the move would hide most of the copy's records.
//
// l describes the copy's log, and end is its end offset. The last parameter is the new log start.
func (p *Partition) checkStartMove(ctx context.Context, l *epoch.Log, end, to int64) (err error) {
	start := epochstate.VisibleStart(l)
	massDeleted := false
	hidesMost := end > start && 2*(to-start) > end-start
	switch {
	case p.eng.MassDeleted == nil || !hidesMost:
		// This engine can't query the source, or most of the records stay visible.
	case lossnote.Transient(p.topic):
		// The topic's application deletes its records as soon as it has read them.
	case p.lossAccepted():
		// An operator has allowed the loss.
	default:
		// MassDeleted reports whether most of the source's other topics were emptied too. That is treated as a disaster, which the copy
		// must survive.
		massDeleted, err = p.eng.MassDeleted(ctx, p.topic)
	}
	p.keepsStart.Store(massDeleted)
	if massDeleted {
		return p.massLossError(fmt.Sprintf("it has deleted the records below offset %d, and most of those of its other topics, "+
			"before their retention had passed", to), "")
	}
	return err
}
