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

// Census is what the ledger says about one mirror. Every instance can take it.
type Census struct {
	Name string
	// WaveOf is the mirror, if this is one of its waves.
	WaveOf string
	// Deleted says that a verb has ended it for good.
	Deleted bool
	// Retired says that a switch has brought its clients here, and that the file has no mirror any more.
	Retired bool
	// Front says that clients reach the source through Lockstep, so that a switch can move them.
	Front bool
	// Paired says that one installation stands at both sites, so there is no other Lockstep.
	Paired   bool
	Findings Findings
	// Losses are the groups and ACLs that the source has lost at once.
	Losses []*lossnote.Loss
	// Replaced says that the source has a new topic under the name of a copy that is kept.
	Replaced bool
	// Bare is for how long the mirror has had no partition.
	Bare time.Duration
	// First is counted. Settling says that it has changed within [StillAfter], or that the instance is younger than that.
	First    FirstCopy
	Settling bool

	homes                 [ledger.Partitions]int
	states                map[string]int
	measured, stopping    int
	topics, stoppedTopics tally
	late                  int64
	filling               filling
	fillStill             *time.Duration // the least of the partitions that are being filled, which take turns
}

// FirstCopy sums up the partitions that have not reached the source's end yet. It changes whenever one of them gets on.
type FirstCopy struct {
	Partitions int
	offsets    int64
}

func (f *FirstCopy) count(e Entry) {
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

// aligns reports whether a partition is on its way to being copied, and nothing holds it up.
func (e Entry) aligns() bool {
	if e.Record.Error != "" || e.Still >= StillAfter {
		// The partition has met an error, or has not moved on for too long.
		return false
	}
	// It is in LOG_ALIGNMENT, or waits for its turn to begin that after a switch has moved the clients to the source (Restarts).
	return e.Record.State == epoch.StateLogAlignment || e.Restarts
}

// tally counts the different names in a sorted list.
type tally struct {
	n    int
	last string
}

func (t *tally) add(name string) {
	if name != t.last {
		t.n++
		t.last = name
	}
}

// Entry is a partition with what the rest of the ledger says about it.
type Entry struct {
	*ledger.Partition
	Unselected bool
	Orphaned   bool     // the source has deleted its topic
	Held       bool     // it is STOPPED, but a switch keeps clients from writing to it
	Kept       bool     // it is Held, and only an operator starts it, because its clients left without a fence
	Restarts   bool     // it is Held, and follows the other cluster as soon as it has its turn
	Late       int64    // offsets that the source has beyond the stop
	WaitingFor []string // instances
	Detach     ledger.DetachStep
	Levelling  bool // a detach that keeps the offsets is unfinished
	Fill       *ledger.Fill
	Still      time.Duration // for how long it has been between two states without moving on
}

// Count adds a partition that has a record. Partitions must come sorted by topic.
func (c *Census) Count(e Entry) {
	r := e.Record
	if c.states == nil {
		c.states = map[string]int{}
	}
	if Measured(e.Partition) {
		c.homes[e.LedgerPartition]++
	}
	if e.Levelling {
		c.Findings.Add("partition", nameOf(e.Partition), Trouble{
			Kind: KindDetach, Title: "not ready for clients at the brokers", Cause: "a detach is under way, or was interrupted",
			Remedy: "If no detach is running, finish it.", Command: problem.Run("detach --topic", e.Topic),
		})
	} else if e.Detach != "" && e.Detach != ledger.Detached {
		c.Findings.Add("partition", nameOf(e.Partition), Trouble{
			Kind: KindDetach, Title: "closed to readers", Cause: "a detach is under way, or was interrupted while " + string(e.Detach),
			Remedy: "If no detach is running, finish it, or take it back with --undo.", Command: problem.Run("detach --topic", e.Topic),
		})
	}
	switch {
	case e.Orphaned:
		c.states["SOURCE_DELETED"]++
		return
	case e.Unselected:
		c.states["UNSELECTED"]++
		return
	case r.State == epoch.StateStopped && !e.Held:
		c.stoppedTopics.add(e.Topic)
		c.late += e.Late
	case Measured(e.Partition):
		c.topics.add(e.Topic)
		c.measured++
		c.First.count(e)
	default:
		c.topics.add(e.Topic)
		c.stopping++
		if e.Restarts {
			c.First.Partitions++
		}
	}
	c.states[Label(r.State, e.Detach)]++
	c.countRoom(e)
	c.filling.count(e)
	t := c.diagnose(e)
	if t.Kind == "" {
		return
	}
	next := len(c.Findings)
	name := nameOf(e.Partition)
	// A fill, and an alignment that nothing holds up, are steps of a first copy, which end by themselves. For such a passing trouble, the
	// verdict tells the operator to wait, and not to mend anything.
	passing := t.Kind == KindFill || (t.Kind == KindWaiting && e.aligns())
	c.Findings.add("partition", name, passing, t)
	isFirst := len(c.Findings) > next // a finding keeps only the cause of its first partition
	if isFirst && (r.State == epoch.StateFailed || r.State == epoch.StateStopped) {
		c.Findings[next].Named.Add(stored.Failure(t.Cause, r.Mirror, e.Topic)...)
	}
}

// Run returns a verb's command for the mirror.
func (c *Census) Run(verb string, flags ...string) problem.Command {
	return problem.Run(verb+" --mirror", c.Name).With(flags...)
}

// Empty reports whether no partition was counted.
func (c *Census) Empty() bool { return len(c.states) == 0 }

// findings returns a copy of the findings. A resume may select the whole mirror only if all of it is paused.
func (c *Census) findings() Findings {
	fs := slices.Clone(c.Findings)
	c.filling.withProgress(fs)
	for _, l := range c.Losses {
		if c.measured > 0 || c.stoppedTopics.n == 0 { // after a failover, the source no longer matters
			fs.Add("", "", sourceLoss(l, c.Name))
		}
	}
	for i := range fs {
		if fs[i].Kind == KindSourceLoss {
			fs[i].Command = c.toCopy()
		}
		if fs[i].Kind == KindFill && c.fillStill != nil {
			unlessStill(&fs[i].Trouble, *c.fillStill)
			fs[i].passing = *c.fillStill < StillAfter
		}
		if fs[i].Kind == KindPaused && len(c.states) == 1 {
			fs[i].Command = c.Run("resume", "--all")
		}
	}
	return fs
}

// diagnose returns what the operator must know about a partition. The empty Trouble says that all is well.
func (c *Census) diagnose(e Entry) Trouble {
	r := e.Record
	if flows(r.State) && !e.Fill.InProgress(e.Partition) {
		// The partition is being copied, and waits for no fill.
		return Trouble{}
	}
	if r.State == epoch.StateStopped && !e.Held && e.Late == 0 {
		// The partition has failed over, no switch keeps clients from writing to it, and the source has no late records.
		return Trouble{}
	}
	t := Trouble{Kind: KindWaiting, Blocks: true, Title: "in " + string(r.State), Command: problem.Run("describe --topic", e.Topic)}
	switch {
	case r.Causes.OwnRecords && (e.Held || r.State == epoch.StateFailed):
		t.Kind = KindFailed
		t.Title = "with local records"
		t.Cause = "they were written on the destination, and nothing says that the source has them"
		t.Remedy = "Unless clients need them there, cut them. They can be exported afterwards."
		t.Command = c.Run("failback", "--topic", e.Topic, "--discard-local")
	case e.Held && r.Error != "":
		t.Title = "can't follow the other cluster"
		t.Cause = r.Error
	case e.Kept:
		t.Title = "STOPPED since the clients left"
		t.Cause = "the destination was lost then, and may have records that the source lacks"
		t.Remedy = "Append its late records at the other Lockstep, because a failback cuts them here. Then fail back."
		t.Command = c.Run("failback", "--all")
		if c.Paired {
			t.Remedy = "A failback cuts those records, and they can be exported afterwards."
		}
	case e.Restarts:
		t.Title = "about to follow the source"
		t.Cause = "the clients are there now, and the partitions begin to follow in turns"
	case e.Held:
		t.Title = "held by a switch"
		t.Cause = "clients can't write to them until the switch is decided"
		t.Command = c.Run("switch --check")
	case r.State == epoch.StateStopped:
		t = Trouble{
			Kind:    KindLate,
			Title:   "with late records on the source",
			Cause:   "the failover left them behind, or somebody still writes to the source",
			Remedy:  "Move any such producer to the destination. Then export or append the records.",
			Command: c.Run("late list"),
		}
	case r.State == epoch.StateFailed && r.Causes.LostRecords:
		t = lostRecords(r.Error, c.Name)
	case r.State == epoch.StateFailed:
		t.Kind = KindFailed
		t.Title = "FAILED"
		t.Cause = r.Error
		t.Remedy = "Mend the cause, then have them tried again at once."
		t.Command = c.Run("recover", "--all")
	case r.State == epoch.StatePaused || r.State == epoch.StatePausing:
		t.Kind = KindPaused
		t.Title = "PAUSED"
		t.Cause = "nothing is copied since the pause by " + e.Command.Requester()
		t.Remedy = "Resume them, unless the pause keeps bad records out."
		t.Command = problem.Run("resume --topic", e.Topic)
	case r.State == epoch.StateStopping:
		t.Title = "STOPPING"
		t.Cause = "the failover by " + e.Command.Requester() + " is under way"
		unlessStill(&t, e.Still)
	case e.Fill.InProgress(e.Partition):
		t.Kind = KindFill
		t.Title = "being filled"
		t.Remedy = "Each is mirrored as soon as its own fill is done."
		if c.fillStill == nil || e.Still < *c.fillStill {
			c.fillStill = new(e.Still)
		}
	case len(e.WaitingFor) > 0:
		t.Cause = fmt.Sprintf("they wait until instance %s has seen their cut", strings.Join(e.WaitingFor, ", "))
		t.Remedy = "Start that instance, or forget it if it is gone for good."
		t.Command = problem.Run("instances")
	default:
		t.Cause = cmp.Or(r.Error, "their logs are being compared with the source's")
		t.Remedy = "This ends by itself while both clusters answer."
		unlessStill(&t, e.Still)
	}
	return t
}

// Label is a partition's state, or the step of its topic's way out of Lockstep.
func Label(s ledger.State, step ledger.DetachStep) string {
	return cmp.Or(strings.ToUpper(string(step)), string(s))
}
