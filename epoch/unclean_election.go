package epoch

import "fmt"

// SettingULE is the setting that lets a mirror follow a source through an
// unclean leader election.
const SettingULE = "mirror.unclean.leader.election.enable"

// TruncAction is a kind of work that the caller of [Truncation.Next] must do when the source seems to have lost records that are already
// mirrored. It is either a query to the source, or the final decision.
type TruncAction uint8

// These are the actions of a Truncation. The zero value is not an action.
const (
	TruncGoOn    TruncAction = iota + 1 // nothing is lost, so fetch at the position
	TruncAskEnd                         // send the source OffsetForLeaderEpoch for Epoch, and call Diverging
	TruncAskLSO                         // send the source ListOffsets(latest, read_committed) until it responds, and call Stable
	TruncAskEnds                        // query the source for its log start and end, and call Ranged
	// TruncCut means that the caller must truncate the log to TruncStep.T, and lower the log start too if it lies above that offset
	// (CutTo.MoveStart). No visible record is affected, so the partition skips ULE_RECOVERY.
	TruncCut
	// TruncULE means that the caller must truncate as for TruncCut, but visible records are affected. So the partition stays in
	// ULE_RECOVERY until all instances have read the truncation.
	TruncULE
	TruncShadow // do the same as for TruncULE, and also rebuild the compacted log (H15)
	// retention has removed the records at the position, so call Log.Restart with T and report the gap
	TruncRestart
	TruncFail // go to FAILED without a retry
)

// TruncStep is one instruction that [Truncation.Next] gives the mirror while it checks whether the source has lost mirrored records. It has
// an action and the action's arguments.
type TruncStep struct {
	Do    TruncAction
	T     int64
	Epoch int32
	Why   string
	// NeedsULE says that the action is TruncFail only because [SettingULE] is off.
	NeedsULE bool
}

// Truncation is the state machine that decides whether, and to which offset, a MIRRORING partition must be truncated because the source has
// lost records, as in an unclean leader election (H17).
//
// The caller first passes in the response of the source that suggests a loss, for example with [Truncation.Diverging]. Then it does the
// steps that [Truncation.Next] returns. A Truncation changes nothing itself. It becomes invalid, and must be discarded, if the mirror's
// position or the source's leader epoch changes.
type Truncation struct {
	Chain    Chain // the local leader epoch history, from the log start that clients see
	Position int64
	// VEnd is the end of the last visible batch. RereadEnd is the next source offset to copy, according to a fresh read of the
	// destination's log. It may be lower than Position, which is the same offset as the mirror remembers it (F4d).
	VEnd, RereadEnd int64
	Start           int64 // the log start offset that clients see
	Support         bool  // SettingULE is on
	Compacted       bool

	t            int64 // the lowest truncation offset found so far
	begun        bool
	restartAt    int64
	queryEpoch   int32 // the epoch whose end offset is needed from the source, or -1
	epochUnknown bool  // the source doesn't have the last mirrored epoch
	// restartEmpty says that the copy must restart at the source's log start. That is done if the source doesn't have the last mirrored
	// epoch, and the copy has no visible records to lose.
	restartEmpty bool
	needBounds   bool // the source's log start and end are needed
	haveLSO      bool // the source's last stable offset is known
	lowLSO       bool // the last stable offset in a Fetch response was below the position
}

func (x *Truncation) ensureStarted() {
	if !x.begun {
		x.begun = true
		x.t = x.Position
		x.queryEpoch = -1
		x.restartAt = -1
	}
}

// Diverging takes the epoch and end offset that the source has reported, either as the DivergingEpoch of a Fetch or in response to
// OffsetForLeaderEpoch. The latter is (-1, -1) if the source doesn't have the epoch. Diverging lowers the planned truncation offset
// accordingly. Even an end that equals the local end can require a truncation, if the epoch differs (see "flip" in testdata/ule.txt).
//
// One response may not be enough. [Truncation.Next] then requests another query, for the newest local epoch below the planned offset.
func (x *Truncation) Diverging(epoch int32, end int64) {
	x.ensureStarted()
	x.queryEpoch = -1
	// x.t is the lowest truncation offset found so far, and begins as the mirror's position. c has the local leader epochs below x.t.
	c := x.Chain.Truncate(x.t)
	newestEpoch := end >= 0 && epoch >= 0 && epoch == c.Newest() // The response has the end of the newest local epoch.
	if newestEpoch && end >= x.t {
		return // The source has all local records of that epoch, so nothing more is truncated.
	}
	t, again := c.TruncateTo(epoch, end, x.t)
	if t < 0 {
		x.epochUnknown = true
		x.restartEmpty = x.VEnd <= x.Start
		x.needBounds = x.restartEmpty
		return
	}
	x.t = min(t, x.t)
	if e := x.Chain.Truncate(x.t).Newest(); again && e >= 0 {
		x.queryEpoch = e
	}
}

// Ask starts the check with an OffsetForLeaderEpoch request to the source, unless the log is empty. Fetch responses below v12 don't report
// a diverging epoch. So with such a source, call Ask before the first fetch and after each change of the source's leader epoch.
func (x *Truncation) Ask() {
	x.ensureStarted()
	x.queryEpoch = x.Chain.Truncate(x.Position).Newest()
}

// OutOfRange processes the error OFFSET_OUT_OF_RANGE of a Fetch. The error doesn't contain the log's bounds, so Next requests them.
func (x *Truncation) OutOfRange() {
	x.ensureStarted()
	x.needBounds = true
}

// Ranged takes the source's log start and end offsets, after a step has requested them. From these it decides whether the copy must restart
// at the source's log start, must be truncated, or needs a comparison of leader epochs.
func (x *Truncation) Ranged(start, end int64) {
	x.ensureStarted()
	x.needBounds = false
	switch a, at := OutOfRange(x.Position, start, end); {
	case x.restartEmpty:
		x.restartAt = start
	case a == RangeRestart:
		x.restartAt = at
	case x.Chain.Newest() >= 0:
		x.queryEpoch = x.Chain.Truncate(x.Position).Newest() // the end offset alone doesn't show whether the logs have diverged
		if a == RangeCut || x.queryEpoch < 0 {
			x.t = min(x.t, at)
		}
	default:
		x.t = min(x.t, at)
	}
}

// Unstable remembers that a Fetch response had a last stable offset below the mirror's position. The source may have lost mirrored records,
// but a new leader's last stable offset may also just be lagging along with its high watermark. So [Truncation.Next] will request a
// reliable value.
func (x *Truncation) Unstable() {
	x.ensureStarted()
	x.lowLSO = true
}

// Stable lowers the planned truncation offset to lso, the source's last stable offset. If lso is below the mirror's position, transactions
// that are already mirrored have become open again on the source (H17).
//
// lso must come from a read_committed ListOffsets under the source's current leader epoch. Such a value doesn't lag after an election:
// since Kafka 2.2 (KIP-207), a new leader responds only when its high watermark has reached the start of its epoch.
func (x *Truncation) Stable(lso int64) {
	x.ensureStarted()
	x.haveLSO = true
	x.t = min(x.t, lso)
}

// Next returns the next step.
func (x *Truncation) Next() TruncStep {
	x.ensureStarted()
	switch {
	case x.needBounds:
		return TruncStep{Do: TruncAskEnds}
	case x.restartEmpty:
		return TruncStep{
			Do:  TruncRestart,
			T:   x.restartAt,
			Why: "the source does not know the epoch seen last, and nothing of it is shown here",
		}
	case x.restartAt >= 0:
		return TruncStep{
			Do:  TruncRestart,
			T:   x.restartAt,
			Why: fmt.Sprintf("the source removed offsets %d to %d before they were mirrored", x.Position, x.restartAt),
		}
	case x.epochUnknown:
		return TruncStep{
			Do: TruncFail,
			Why: "the source does not know the leader epoch that was mirrored last: " +
				"its topic was made anew, or its metadata were put back. Compare the two topics",
		}
	case x.queryEpoch >= 0:
		return TruncStep{Do: TruncAskEnd, Epoch: x.queryEpoch}
	case !x.haveLSO && (x.lowLSO || x.t < x.Position):
		return TruncStep{Do: TruncAskLSO}
	}
	t := min(x.t, x.RereadEnd)
	switch {
	case t >= x.Position:
		return TruncStep{Do: TruncGoOn}
	case x.t >= x.VEnd, x.VEnd <= x.Start:
		// The source has lost no visible record. The truncation offset t may still lie below x.t, the end of the records that the source
		// shares with the copy. In that case the destination itself has lost the records in between.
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
