package verdict

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/problem/stored"
	"github.com/lockstep-kafka/lockstep/internal/topics/lossnote"
)

// LedgerCounts summarises the ledger's entries of one mirror for the verdict: how many partitions are in each state, and which problems the
// entries show. Every instance can compute the summary from its own copy of the ledger.
type LedgerCounts struct {
	Name string
	// WaveOf is set if these counts are for a wave. It is the name of the mirror that the wave belongs to.
	WaveOf string
	// Deleted is set if an operator has deleted the mirror for good.
	Deleted bool
	// Retired is set at the end of a migration. A switch has moved the clients to the destination, and the operator has removed all mirrors
	// from the configuration file.
	Retired bool
	// Front says that clients reach the source through Lockstep, so that a switch can move them.
	Front bool
	// TwoSites is set if one installation runs at both sites, so that there is no separate Lockstep at the other site.
	TwoSites bool
	Findings Findings
	// Losses lists the cases in which many groups, ACLs, group configs or quotas have vanished from the source at once. The destination
	// keeps its copies of them until an operator accepts the loss.
	Losses []*lossnote.Loss
	// Replaced is set if a topic was deleted and created again on the source, and the destination still keeps the copy of the old topic.
	Replaced bool
	// Hidden counts the deleted topics whose copies are hidden.
	Hidden int
	// EmptyFor is how long the mirror has had no partition.
	EmptyFor time.Duration
	// FirstCopy is the progress of the partitions that have never caught up with the source. Count computes it. Progressing is set if these
	// partitions have advanced within [StallAfter], or if the instance started less than StallAfter ago.
	FirstCopy   FirstCopy
	Progressing bool

	byLedgerPartition     [ledger.Partitions]int
	states                map[string]int
	measured, stopping    int
	topics, stoppedTopics distinctCounter
	diverged              int64
	fills                 fillTotals
	// fillStalledFor is the shortest time without progress among the partitions that are being filled. The shortest time counts, because
	// the partitions are filled in turns.
	fillStalledFor *time.Duration
}

// FirstCopy sums up the progress of a mirror's partitions that have never caught up with the source. The value changes whenever one of
// these partitions advances, so an unchanged value shows that the initial copy has stalled.
type FirstCopy struct {
	Partitions int
	offsets    int64
}

func (f *FirstCopy) count(e PartitionFacts) {
	if caughtUpBefore(e.Partition) {
		return
	}
	f.Partitions++
	if e.Checkpoint != nil {
		f.offsets += e.Checkpoint.Position
	}
	if e.Fill != nil {
		f.offsets += e.Fill.Reached
	}
}

// isAligning reports whether a partition is being prepared for copying, without an error or a stall.
func (e PartitionFacts) isAligning() bool {
	if e.Record.Error != "" || e.StalledFor >= StallAfter {
		// The partition has an error, or has made no progress for too long.
		return false
	}
	// The partition is in LOG_ALIGNMENT, or is queued for an automatic failback, which begins with that state (FailsBackSoon). Lockstep
	// fails partitions back automatically after a switch has returned their clients to the other cluster.
	return e.Record.State == epoch.StateLogAlignment || e.FailsBackSoon
}

// distinctCounter counts the distinct names in a sorted sequence, such as the topics in a sorted list of partitions.
type distinctCounter struct {
	n    int
	last string
}

func (t *distinctCounter) add(name string) {
	if name != t.last {
		t.n++
		t.last = name
	}
}

// PartitionFacts is a partition's ledger entry, together with the related facts that the verdict needs, such as the state of the
// partition's switch, fill and detach.
type PartitionFacts struct {
	*ledger.Partition
	Unselected      bool
	DeletedOnSource bool // the partition's topic was deleted on the source
	WritesBlocked   bool // the partition is STOPPED, but a switch keeps clients from writing to it
	// NeedsFailback is set if writes are blocked until an operator fails the partition back. That happens when the clients have left this
	// cluster without a planned switch.
	NeedsFailback bool
	// FailsBackSoon is set if writes are blocked, and the partition will fail back automatically when its turn comes.
	FailsBackSoon bool
	Diverged      int64    // the number of offsets that the source has beyond the point of the failover
	WaitingFor    []string // the instances that the partition is waiting for
	Detach        ledger.DetachStep
	// Levelling is set while an unfinished detach brings the offsets that clients see level with the brokers' offsets. Only topics with
	// same_offsets are detached in this way.
	Levelling  bool
	Fill       *ledger.Fill
	StalledFor time.Duration // how long the partition has been between two states without progress
}

// Count adds a partition, whose ledger entry must be readable. Partitions must be added in the order of their topics.
func (c *LedgerCounts) Count(e PartitionFacts) {
	r := e.Record
	if c.states == nil {
		c.states = map[string]int{}
	}
	if NeedsMeasuring(e.Partition) {
		c.byLedgerPartition[e.LedgerPartition]++
	}
	if e.Levelling {
		c.Findings.Add("partition", nameOf(e.Partition), problem.Problem{
			Kind: KindDetach, Title: "not ready for clients at the brokers", Cause: "a detach is under way, or was interrupted",
			Remedy: "If no detach is running, finish it.", Command: problem.Run("detach --topic", e.Topic),
		})
	} else if e.Detach != "" && e.Detach != ledger.Detached {
		c.Findings.Add("partition", nameOf(e.Partition), problem.Problem{
			Kind: KindDetach, Title: "closed to readers", Cause: "a detach is under way, or was interrupted while " + string(e.Detach),
			Remedy: "If no detach is running, finish it, or take it back with --undo.", Command: problem.Run("detach --topic", e.Topic),
		})
	}
	switch {
	case e.DeletedOnSource:
		c.states["SOURCE_DELETED"]++
		return
	case e.Unselected:
		c.states["UNSELECTED"]++
		return
	case r.State == epoch.StateStopped && !e.WritesBlocked:
		c.stoppedTopics.add(e.Topic)
		c.diverged += e.Diverged
	case NeedsMeasuring(e.Partition):
		c.topics.add(e.Topic)
		c.measured++
		c.FirstCopy.count(e)
	default:
		c.topics.add(e.Topic)
		c.stopping++
		if e.FailsBackSoon {
			c.FirstCopy.Partitions++
		}
	}
	c.states[StateLabel(r.State, e.Detach)]++
	c.countRoom(e)
	c.countSpans(e)
	c.fills.count(e)
	t := c.diagnose(e)
	if t.Kind == "" {
		return
	}
	next := len(c.Findings)
	name := nameOf(e.Partition)
	// Two problems end by themselves: a running fill, and a LOG_ALIGNMENT that has not stalled. Both are normal steps before a partition is
	// copied. For such a transient problem, the verdict advises the operator to wait instead of mending anything.
	transient := t.Kind == KindFill || (t.Kind == KindWaiting && e.isAligning())
	c.Findings.add("partition", name, transient, t)
	isFirst := len(c.Findings) > next // similar problems are merged, and the merged entry keeps only the cause of its first partition
	if isFirst && (r.State == epoch.StateFailed || r.State == epoch.StateStopped) {
		c.Findings[next].Named.Add(stored.Failure(t.Cause, r.Mirror, e.Topic)...)
	}
}

// Command returns the command line that runs a verb on the mirror.
func (c *LedgerCounts) Command(verb string, flags ...string) problem.Command {
	return problem.Run(verb+" --mirror", c.Name).With(flags...)
}

// Empty reports whether no partition was counted.
func (c *LedgerCounts) Empty() bool { return len(c.states) == 0 }

// findings returns a copy of the mirror's problems, completed with the details that depend on all partitions. For example, "resume --all"
// is suggested only if the whole mirror is paused.
func (c *LedgerCounts) findings() Findings {
	fs := slices.Clone(c.Findings)
	c.fills.describeProgress(fs)
	for _, l := range c.Losses {
		if c.measured > 0 || c.stoppedTopics.n == 0 { // after a failover, the source no longer matters
			fs.Add("", "", sourceLoss(l, c.Name))
		}
	}
	for i := range fs {
		if fs[i].Kind == KindSourceLoss {
			fs[i].Command = c.moveClientsCommand()
		}
		if fs[i].Kind == KindFill && c.fillStalledFor != nil {
			markIfStalled(&fs[i].Trouble, *c.fillStalledFor)
			fs[i].transient = *c.fillStalledFor < StallAfter
		}
		if fs[i].Kind == KindPaused && len(c.states) == 1 {
			fs[i].Command = c.Command("resume", "--all")
		}
	}
	return fs
}

// diagnose returns the trouble that a partition's ledger entry shows, or an empty problem if there is none.
func (c *LedgerCounts) diagnose(e PartitionFacts) problem.Problem {
	r := e.Record
	if isCopying(r.State) && !e.Fill.InProgress(e.Partition) {
		// The partition is being copied, and waits for no fill.
		return problem.Problem{}
	}
	if r.State == epoch.StateStopped && !e.WritesBlocked && e.Diverged == 0 {
		// The partition has failed over, no switch keeps clients from writing to it, and the source has no diverged records.
		return problem.Problem{}
	}
	t := problem.Problem{Kind: KindWaiting, Blocks: true, Title: "in " + string(r.State), Command: problem.Run("describe --topic", e.Topic)}
	switch {
	case r.Causes.OwnRecords && (e.WritesBlocked || r.State == epoch.StateFailed):
		t.Kind = KindFailed
		t.Title = "with local records"
		t.Cause = "they were written on the destination, and nothing says that the source has them"
		t.Remedy = "Unless clients need them there, hide them. They can be exported afterwards."
		t.Command = c.Command("failback", "--topic", e.Topic, "--discard-local")
	case e.WritesBlocked && r.Error != "":
		t.Title = "can't follow the other cluster"
		t.Cause = r.Error
	case e.NeedsFailback:
		t.Title = "STOPPED since the clients left"
		t.Cause = "the destination was lost then, and may have records that the source lacks"
		t.Remedy = "Append its diverged records at the other Lockstep, because a failback hides them here. Then fail back."
		t.Command = c.Command("failback", "--all")
		if c.TwoSites {
			t.Remedy = "A failback hides those records, and they can be exported afterwards."
		}
	case e.FailsBackSoon:
		t.Title = "about to follow the source"
		t.Cause = "the clients are there now, and the partitions begin to follow in turns"
	case e.WritesBlocked:
		t.Title = "held by a switch"
		t.Cause = "clients can't write to them until the switch is decided"
		t.Command = c.Command("switch --check")
	case r.State == epoch.StateStopped:
		t = problem.Problem{
			Kind:    KindDiverged,
			Title:   "with diverged records on the source",
			Cause:   "the failover left them behind, or somebody still writes to the source",
			Remedy:  "Move any such producer to the destination. Then export or append the records.",
			Command: c.Command("late list"),
		}
	case r.State == epoch.StateFailed && r.Causes.LostRecords:
		t = lostRecords(r.Error, c.Name)
	case r.State == epoch.StateFailed && r.Causes.DeletionFollowed:
		// The partition notices a deletion a moment before the copy is hidden, and its entry stays a moment longer than the copy.
		t.Kind = KindTopicDeleted
		t.Title = "of a deleted topic"
		t.Cause = "the source has deleted the topic, and Lockstep is about to hide or remove the copy"
	case r.State == epoch.StateFailed:
		t.Kind = KindFailed
		t.Title = "FAILED"
		t.Cause = r.Error
		t.Remedy = "Mend the cause, then have them tried again at once."
		t.Command = c.Command("recover", "--all")
	case r.State == epoch.StatePaused || r.State == epoch.StatePausing:
		t.Kind = KindPaused
		t.Title = "PAUSED"
		t.Cause = "nothing is copied since the pause by " + e.Command.Requester()
		t.Remedy = "Resume them, unless the pause keeps bad records out."
		t.Command = problem.Run("resume --topic", e.Topic)
	case r.State == epoch.StateStopping:
		t.Title = "STOPPING"
		t.Cause = "the failover by " + e.Command.Requester() + " is under way"
		markIfStalled(&t, e.StalledFor)
	case e.Fill.InProgress(e.Partition):
		t.Kind = KindFill
		t.Title = "being filled"
		t.Remedy = "Each is mirrored as soon as its own fill is done."
		if c.fillStalledFor == nil || e.StalledFor < *c.fillStalledFor {
			c.fillStalledFor = new(e.StalledFor)
		}
	case len(e.WaitingFor) > 0:
		t.Cause = fmt.Sprintf("they wait until instance %s has seen their truncation", strings.Join(e.WaitingFor, ", "))
		t.Remedy = "Start that instance, or forget it if it is gone for good."
		t.Command = problem.Run("instances")
	default:
		t.Cause = cmp.Or(r.Error, "their logs are being compared with the source's")
		t.Remedy = "This ends by itself while both clusters answer."
		markIfStalled(&t, e.StalledFor)
	}
	return t
}

// StateLabel returns the state to show for a partition. That is the step of the topic's detach if a detach has begun, and otherwise the
// partition's state.
func StateLabel(s ledger.State, step ledger.DetachStep) string {
	return cmp.Or(strings.ToUpper(string(step)), string(s))
}
