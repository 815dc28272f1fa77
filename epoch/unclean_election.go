package epoch

import "fmt"

// SettingULE is the setting that lets a mirror follow a source through an
// unclean leader election.
const SettingULE = "mirror.unclean.leader.election.enable"

// TruncAction is the caller's next task when the source seems to lack mirrored records.
type TruncAction uint8

// These are the actions of a Truncation. The zero value is not an action.
const (
	TruncGoOn    TruncAction = iota + 1 // nothing is lost, so fetch at the position
	TruncAskEnd                         // ask the source's OffsetForLeaderEpoch for Epoch, and call Diverging
	TruncAskLSO                         // ask its ListOffsets(latest, read_committed) until it answers, and call Stable
	TruncAskEnds                        // ask for its log start and end, and call Ranged
	TruncCut                            // cut to T with MoveStart and skip ULE_RECOVERY, because no live record is cut
	TruncULE                            // cut to T with MoveStart, and stay in ULE_RECOVERY until all instances have the cut
	TruncShadow                         // do as for TruncULE, and rebuild the compacted topic in a shadow (H15)
	TruncRestart                        // retention has passed the position, so Restart at T and report the gap
	TruncFail                           // go to FAILED without a retry
)

// TruncStep is an action with its arguments.
type TruncStep struct {
	Do    TruncAction
	T     int64
	Epoch int32
	Why   string
	// NeedsULE says that only the lack of [SettingULE] has made it TruncFail.
	NeedsULE bool
}

// Truncation decides whether an answer of the source requires a cut of a MIRRORING partition, as after an unclean
// election there (H17). Begin with Diverging, Ranged or Stable, and then follow Next. A Truncation changes nothing
// itself. The caller must discard it if the partition leaves Position, or if the leader epoch changes under which it
// asked.
type Truncation struct {
	Chain    Chain // the local chain, collapsed at the virtual start
	Position int64
	// VEnd is the end of the last live batch. RereadEnd is the position as just read from the log, which may be lower
	// than the position in memory (F4d).
	VEnd, RereadEnd int64
	Start           int64 // virtual log start shown
	Support         bool  // SettingULE
	Compacted       bool

	t       int64 // the cut so far
	begun   bool
	restart int64
	ask     int32 // epoch to ask the source for, -1 none
	lost    bool  // the source doesn't know the last mirrored epoch
	anew    bool  // lost is set, and the local log shows no records
	ends    bool  // the source's log start and end are wanted
	stable  bool  // its LSO is known
	low     bool  // a Fetch answer's LSO was below the position
}

func (x *Truncation) begin() {
	if !x.begun {
		x.begun = true
		x.t = x.Position
		x.ask = -1
		x.restart = -1
	}
}

// Diverging takes a Fetch's DivergingEpoch or the answer to OffsetForLeaderEpoch, which is (-1, -1) if the source lacks
// the epoch. Further rounds may follow, each with the newest epoch that the cut so far leaves. Even an end that equals
// the local end can mean a cut (the case "flip").
func (x *Truncation) Diverging(epoch int32, end int64) {
	x.begin()
	x.ask = -1
	// x.t is the offset to which the log must be cut so far, at first the mirror's position. c has the local leader epochs below it.
	c := x.Chain.Truncate(x.t)
	newestEpoch := end >= 0 && epoch >= 0 && epoch == c.Newest() // The source knows the newest local epoch, and its end.
	if newestEpoch && end >= x.t {
		return // The source has all local records of that epoch, so nothing more is cut.
	}
	t, again := c.TruncateTo(epoch, end, x.t)
	if t < 0 {
		x.lost = true
		x.anew = x.VEnd <= x.Start
		x.ends = x.anew
		return
	}
	x.t = min(t, x.t)
	if e := x.Chain.Truncate(x.t).Newest(); again && e >= 0 {
		x.ask = e
	}
}

// Ask makes Next begin with OffsetForLeaderEpoch, unless the log is empty. Sources below Fetch v12 need that before the
// first fetch and after each change of their leader epoch.
func (x *Truncation) Ask() {
	x.begin()
	x.ask = x.Chain.Truncate(x.Position).Newest()
}

// OutOfRange takes Fetch's OFFSET_OUT_OF_RANGE, which carries no bounds.
func (x *Truncation) OutOfRange() {
	x.begin()
	x.ends = true
}

// Ranged takes the source's log start and end.
func (x *Truncation) Ranged(start, end int64) {
	x.begin()
	x.ends = false
	switch a, at := OutOfRange(x.Position, start, end); {
	case x.anew:
		x.restart = start
	case a == RangeRestart:
		x.restart = at
	case x.Chain.Newest() >= 0:
		x.ask = x.Chain.Truncate(x.Position).Newest() // the end alone does not tell which branch it is
		if a == RangeCut || x.ask < 0 {
			x.t = min(x.t, at)
		}
	default:
		x.t = min(x.t, at)
	}
}

// Unstable notes that a Fetch answer's last stable offset was below the position. That proves nothing yet, because a
// new leader's last stable offset lags along with its high watermark.
func (x *Truncation) Unstable() {
	x.begin()
	x.low = true
}

// Stable takes the source's last stable offset, from a read_committed ListOffsets under its current leader epoch. Since
// Kafka 2.2 (KIP-207), a broker answers only when its high watermark has reached the epoch's start, so the answer
// covers all transactions decided earlier. An offset below the position means that the source has reopened some (H17).
func (x *Truncation) Stable(lso int64) {
	x.begin()
	x.stable = true
	x.t = min(x.t, lso)
}

// Next returns the next step.
func (x *Truncation) Next() TruncStep {
	x.begin()
	switch {
	case x.ends:
		return TruncStep{Do: TruncAskEnds}
	case x.anew:
		return TruncStep{
			Do:  TruncRestart,
			T:   x.restart,
			Why: "the source does not know the epoch seen last, and nothing of it is shown here",
		}
	case x.restart >= 0:
		return TruncStep{
			Do:  TruncRestart,
			T:   x.restart,
			Why: fmt.Sprintf("the source removed offsets %d to %d before they were mirrored", x.Position, x.restart),
		}
	case x.lost:
		return TruncStep{
			Do: TruncFail,
			Why: "the source does not know the leader epoch that was mirrored last: " +
				"its topic was made anew, or its metadata were put back. Compare the two topics",
		}
	case x.ask >= 0:
		return TruncStep{Do: TruncAskEnd, Epoch: x.ask}
	case !x.stable && (x.low || x.t < x.Position):
		return TruncStep{Do: TruncAskLSO}
	}
	t := min(x.t, x.RereadEnd)
	switch {
	case t >= x.Position:
		return TruncStep{Do: TruncGoOn}
	case x.t >= x.VEnd, x.VEnd <= x.Start: // the source's cut removes no live record; any loss below it is the destination's
		return TruncStep{Do: TruncCut, T: t}
	case !x.Support:
		return TruncStep{
			Do:       TruncFail,
			T:        t,
			NeedsULE: true,
			Why: fmt.Sprintf("the source lost records that are mirrored already, from offset %d on (an unclean leader election "+
				"there, or one here before the mirror was started): set %s=true to let the mirror cut them off", x.t, SettingULE),
		}
	case x.Compacted:
		return TruncStep{Do: TruncShadow, T: t}
	}
	return TruncStep{Do: TruncULE, T: t}
}
