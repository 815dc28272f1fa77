package enforcer

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
	"github.com/lockstep-kafka/lockstep/internal/timing"
	"github.com/lockstep-kafka/lockstep/internal/topics/deletenote"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
)

func (k *Enforcer) ledgerFacts() zeroloss.LedgerFacts {
	_, err := liftNote.Shared(k.o.Source, k.o.Mirror)
	o := zeroloss.LedgerFacts{
		Lift:           k.storedLifts(),
		Registered:     k.registered(),
		LiftUnreadable: err != nil || k.o.Source.Switch(k.o.Mirror).Err != nil,
	}
	earlier := k.earlierReleases()
	k.journal.Read(func(s *zeroloss.State) { o.WithoutAcks1Hold = s.FrontWithoutAcks1Hold(earlier) })
	return o
}

// earlierReleases maps each instance of release 0.5 or earlier to whether it holds the responses to writes with acks=1. These releases
// don't report that in the journal, so they are recognised by other features:
//   - Release 0.5 added the hold of acks=1, together with `lockstep lift --for` (SupportsTimedLifts).
//   - The next release began to report that hold in the journal, and also added [zeroloss.FrontBound] (SupportsBounds).
func (k *Enforcer) earlierReleases() map[string]bool {
	all := slices.Concat(k.o.Source.Instances(), k.o.Destination.Instances())
	holds := map[string]bool{}
	slices.SortFunc(all, func(a, b *ledger.Instance) int { return a.Lease.Compare(b.Lease) })
	for _, i := range all { // If an instance is in both ledgers, its newer entry wins.
		holds[i.ID] = i.SupportsTimedLifts()
		if i.SupportsBounds() {
			delete(holds, i.ID)
		}
	}
	return holds
}

// unlessLifted returns a caveat to append to a sentence of the status or of a failover's report. The caveat says that somebody may have
// lifted the hold unnoticed. sourceReadAt is when this instance last read the source's ledger, and may be zero.
func unlessLifted(sourceReadAt time.Time) string {
	if sourceReadAt.IsZero() {
		return ", unless somebody has lifted the hold on the source"
	}
	return ", unless somebody has lifted the hold on the source since " + formatTime(sourceReadAt)
}

func formatTime(t time.Time) string { return t.UTC().Format("2006-01-02 15:04:05 MST") }

// Status returns which topics are protected at this moment, and the problems that need an operator's attention. It returns nil unless the
// Enforcer is active.
func (k *Enforcer) Status() (*verdict.ZeroLoss, []problem.Problem) {
	if !k.Active() {
		return nil, nil
	}
	z := &verdict.ZeroLoss{Topics: []zeroloss.TopicProtection{}}
	facts := k.ledgerFacts()
	config := k.config.Load()
	var inForce zeroloss.Settings
	var holds bool // whether the hold is in force, so that an unreadable journal would block writes
	loaded := k.journal.Read(func(s *zeroloss.State) {
		z.Topics = append(z.Topics, s.Topics(facts)...)
		inForce = s.Settings
		switch f := k.frontState(s); {
		case f.LedgerSettings == nil || f.Lift.After(f.LedgerSettings.EndedLifts):
			// No write waits: the source's ledger has no zero_loss settings, or the hold is lifted.
		case f.MayLiftHold():
			// Writes don't wait for long, because the settings let the front lift the hold by itself.
		default:
			// The hold is in force once the first copy has caught up (HoldFrom is set). It is also in force if the zero-loss journal has no
			// settings, because the front then follows those in the source's ledger.
			holds = s.Settings.None() || s.HoldFrom > 0
		}
	})
	// The ledgers may have selected topics that are not listed yet. Add them as unprotected, with the reason that is chosen here.
	missing := zeroloss.NotBegun
	if p := k.ledgerSettings(); p != nil && facts.Lift.After(p.EndedLifts) {
		missing = zeroloss.Lifted
	} else if !loaded {
		missing = zeroloss.JournalUnreadable
	}
	named := map[string]bool{}
	for _, t := range z.Topics {
		named[t.Name] = true
	}
	for _, names := range []map[string]bool{k.o.Destination.Topics(), k.o.Source.Topics()} {
		for name := range names {
			if named[name] || !config.selection.Covers(name) {
				continue // The topic is listed already, or this instance's zero_loss settings don't select it.
			}
			// A topic that only the source's ledger has is not being mirrored to the destination now. It is listed only if the zero-loss
			// journal has not been read, or if the hold is lifted.
			if !loaded || k.o.Destination.HasTopic(name) || missing == zeroloss.Lifted {
				z.Topics = append(z.Topics, zeroloss.TopicProtection{Name: name, Cause: missing})
				named[name] = true
			}
		}
	}
	z.Topics = slices.DeleteFunc(z.Topics, func(t zeroloss.TopicProtection) bool {
		return k.movedToDestination(t.Name) || k.deletedOnSource(t.Name)
	})
	slices.SortFunc(z.Topics, func(a, b zeroloss.TopicProtection) int { return cmp.Compare(a.Name, b.Name) })
	var protected []string
	var troubles verdict.Findings
	sourceReadAt := k.o.Source.FreshAt()
	sourceUnreadable := time.Since(sourceReadAt) > timing.LedgerSilentAfter
	for i := range z.Topics {
		t := &z.Topics[i]
		// A topic that counts as protected so far may no longer be mirrored, or may have unsafe configs, so checkCopy checks both.
		// checkCopy also handles a topic that the source has deleted. Its copy will never catch up, so the status must not say that it is
		// merely behind.
		if t.Protected || (t.Cause == zeroloss.Behind && deletenote.Orphan(k.o.Destination, t.Name) != nil) {
			t.Cause = k.checkCopy(t.Name)
			t.Protected = t.Cause == ""
		}
		k.warnOfConfigs(*t, &troubles)
		if t.Protected {
			protected = append(protected, t.Name)
			if sourceUnreadable {
				t.Protected = false
				t.Cause = zeroloss.SourceUnreadable
			}
		}
		if !t.Protected {
			troubles.Add("topic", t.Name, k.unprotectedTrouble(*t))
		}
	}
	if err := k.journal.Err(); err != nil && holds {
		troubles.Add("", "", k.waitingTrouble("writes to protected topics wait", "the journal on the destination can't be read: "+
			err.Error()))
	} else if len(z.Topics) == 0 && !k.bothHaveClients() {
		t := problem.Problem{
			Kind:    verdict.KindUnprotected,
			Title:   "no topic is protected",
			Cause:   "zero_loss.topics matches no mirrored topic",
			Command: problem.Run("check"),
		}
		if inForce.None() {
			t.Cause = causeText(zeroloss.TopicProtection{Cause: missing})
		}
		troubles.Add("", "", t)
	}
	z.Text = summary(protected, len(z.Topics))
	if sourceUnreadable && len(protected) > 0 {
		z.Text = "Zero loss: " + plural.Of(len(protected), "topic") + " protected (" +
			listNames(protected) + ")" + unlessLifted(sourceReadAt) + "."
	}
	if k.bothHaveClients() {
		z.Text = strings.Replace(z.Text, ":", " on the source:", 1)
	}
	k.addTxnStatus(z, &troubles, facts, missing, sourceUnreadable)
	if l := k.activeTimedLift(); l != nil {
		z.LiftedUntil = l.Until
		z.Text += " The hold is lifted until " + formatTime(l.Until) + "."
	}
	z.Acks0 = k.allAcks0()
	z.Text += acks0Text(z.Acks0)
	return z, troubles.Counted(k.o.Mirror)
}

func summary(protected []string, all int) string {
	switch {
	case len(protected) == 0:
		return "Zero loss: no topic is protected now."
	case len(protected) < all:
		return fmt.Sprintf("Zero loss: only %d of %s protected now (%s).", len(protected), plural.Of(all, "topic"), listNames(protected))
	}
	return "Zero loss: " + plural.Of(all, "topic") + " protected now (" + listNames(protected) + ")."
}

func listNames(names []string) string { return problem.ListFirst(names, 3) }

// causeText returns the explanation of t's cause for the operator.
func causeText(t zeroloss.TopicProtection) string {
	switch t.Cause {
	case zeroloss.Lifted:
		return "the hold was lifted, so clients went on without the destination"
	case zeroloss.Behind:
		return "the copy has not caught up since the hold began"
	case zeroloss.NoKey:
		return "instance " + t.Front + " runs without zero_loss"
	case zeroloss.Unconfirmed:
		return "instance " + t.Front + " has not confirmed the hold"
	case zeroloss.Acks1:
		return "instance " + t.Front + " runs an earlier release, which may answer writes with acks=1 before they are copied"
	case zeroloss.LiftUnreadable:
		return "an entry of the source's ledger that may lift the hold can't be read"
	case zeroloss.JournalUnreadable:
		return "the journal on the destination can't be read"
	case zeroloss.SourceUnreadable:
		return "the source does not answer, so the hold may have been lifted there"
	case zeroloss.NotMirrored:
		return "the topic is not mirrored now, as when it was deleted and created again"
	case zeroloss.Unclean:
		return "the destination allows unclean leader elections, so it may lose records that it has confirmed"
	case zeroloss.Undescribed:
		return "the destination has not told whether it allows unclean leader elections"
	case zeroloss.MayGoOn:
		return "go_on is set, and not every instance could say what it has released"
	case zeroloss.EarlierTxns:
		return "those from before the hold are not known to be on the destination with their offsets"
	case zeroloss.NotWhole:
		return "not every topic is known to be whole"
	case zeroloss.FailoverDiffers:
		return "a partition has not failed over as the journal says"
	case zeroloss.NotKept:
		return "a partition has not failed over, or its copy lacks older records"
	}
	return "zero_loss begins when every instance has the same setting and reaches both clusters"
}

func (k *Enforcer) unprotectedTrouble(t zeroloss.TopicProtection) problem.Problem {
	out := problem.Problem{Kind: verdict.KindUnprotected, Title: "not protected", Cause: causeText(t)}
	switch t.Cause {
	case zeroloss.SourceUnreadable:
		out.Title = "not known to be protected"
		out.Remedy = "Ask an instance at the other site. If that site is lost, the failover's report says more."
	case zeroloss.Unconfirmed:
		out.Remedy = "Start it again, or forget it if it is gone for good."
		out.Command = problem.Run("forget", t.Front)
	case zeroloss.Acks1:
		out.Remedy = "Upgrade it, or forget it if it is gone for good. Writes with acks=all are held meanwhile."
		out.Command = problem.Run("instances")
	case zeroloss.LiftUnreadable:
		out.Remedy = "Ask an instance of the newest release."
		out.Command = problem.Run("instances")
	case zeroloss.NoKey, zeroloss.NotBegun:
		out.Remedy = "Give all instances the same file, and forget those that are gone."
		out.Command = problem.Run("instances")
	case zeroloss.NotMirrored:
		out.Remedy = "Protection begins when it is mirrored again. This says why it is not."
		out.Command = problem.Run("describe")
	case zeroloss.Unclean:
		out.Remedy = uncleanRemedy(k.o.Direction.To)
	case zeroloss.Undescribed:
		out.Remedy = "If this lasts, Lockstep's user may lack DescribeConfigs there."
		out.Command = problem.Run("check")
	default:
		out.Remedy = "Protection begins by itself when the destination follows and has caught up."
	}
	if l := k.activeTimedLift(); l != nil && t.Cause == zeroloss.Lifted {
		out.Cause = cmp.Or(problem.Name(l.By, 100), "an operator") + " has lifted the hold until " + formatTime(l.Until)
		out.Remedy = "When the maintenance is over, end the lift."
		out.Command = problem.Run("lift --end")
	}
	return out
}

func (k *Enforcer) waitingTrouble(title, cause string) problem.Problem {
	remedy := "Let the copy go on. If that takes too long, lift the hold until it has caught up. No client moves."
	if k.destinationUnreachable() {
		remedy = FailoverWarning(k.o.Direction) +
			" Ask at the other site first. If the clients belong here, lift the hold until the copy has caught up."
	}
	return problem.Problem{Kind: verdict.KindHeld, Blocks: true, Title: title, Cause: cause, Remedy: remedy, Command: problem.Run("lift")}
}

// Stalls returns a finding for each partition whose responses have been held for a long time at this instance.
func (k *Enforcer) Stalls() (found verdict.Findings) {
	if !k.Active() || k.journal.Err() != nil { // Status already reports an unreadable journal.
		return nil
	}
	keys, _ := k.sweepWaits()
	for _, key := range keys {
		found.Add("partition", key.String(),
			k.waitingTrouble("holding clients back", "zero_loss is set, and the copy of their newest records does not arrive"))
	}
	return found
}
