package keeper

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

func (k *Keeper) others() zeroloss.Others {
	_, err := liftNote.Shared(k.o.Source, k.o.Mirror)
	o := zeroloss.Others{Lift: k.lift(), Registered: k.registered(), Garbled: err != nil || k.o.Source.Switch(k.o.Mirror).Err != nil}
	earlier := k.earlierReleases()
	k.journal.Read(func(s *zeroloss.State) { o.Weak = s.Weakest(earlier) })
	return o
}

// earlierReleases is for [zeroloss.State.Weakest]. Release 0.5 brought both lasting lifts and the hold of acks=1, and the next one
// both bounds and the word that tells of that hold.
func (k *Keeper) earlierReleases() map[string]bool {
	all := slices.Concat(k.o.Source.Instances(), k.o.Destination.Instances())
	holds := map[string]bool{}
	slices.SortFunc(all, func(a, b *ledger.Instance) int { return a.Lease.Compare(b.Lease) })
	for _, i := range all { // an instance's newer entry counts
		holds[i.ID] = i.SupportsTimedLifts()
		if i.SupportsBounds() {
			delete(holds, i.ID)
		}
	}
	return holds
}

// unlessLifted is the condition of an instance that has last read the source's ledger at a time, which may be zero.
func unlessLifted(heard time.Time) string {
	if heard.IsZero() {
		return ", unless somebody has lifted the hold on the source"
	}
	return ", unless somebody has lifted the hold on the source since " + clock(heard)
}

func clock(t time.Time) string { return t.UTC().Format("2006-01-02 15:04:05 MST") }

// Status says which topics are protected at this moment, and what needs attention. It returns nil unless the keeper is active. The
// zero_loss settings in force (Terms) are in the journal, a topic on the destination that also has each copy's progress. The promise
// repeats them in the source's ledger, for fronts that can't read the journal.
func (k *Keeper) Status() (*verdict.ZeroLoss, []verdict.Trouble) {
	if !k.Active() {
		return nil, nil
	}
	z := &verdict.ZeroLoss{Topics: []zeroloss.Topic{}}
	others := k.others()
	file := k.file.Load()
	var inForce zeroloss.Terms
	var holds bool // Writes would wait if the journal could not be read.
	loaded := k.journal.Read(func(s *zeroloss.State) {
		z.Topics = append(z.Topics, s.Topics(others)...)
		inForce = s.Terms
		switch f := k.front(s); {
		case f.Promise == nil || f.Lift.After(f.Promise.Ended):
			// No write waits: the source's ledger has no settings, or has a lift that is newer than those that have ended.
		case f.GoesOn():
			// With go_on, the front lifts the hold by itself when writes have waited for long.
		default:
			// If the journal has no settings, the front holds by the promise. Otherwise it holds once a partition has caught up, and From
			// is 0 until then.
			holds = s.Terms.None() || s.From > 0
		}
	})
	// The ledgers know the names that the journal has yet to hear of.
	missing := zeroloss.NotBegun
	if p := k.promise(); p != nil && others.Lift.After(p.Ended) {
		missing = zeroloss.Lifted
	} else if !loaded {
		missing = zeroloss.Unread
	}
	named := map[string]bool{}
	for _, t := range z.Topics {
		named[t.Name] = true
	}
	for _, names := range []map[string]bool{k.o.Destination.Topics(), k.o.Source.Topics()} {
		for name := range names {
			if named[name] || !file.covers.Covers(name) {
				continue // It is listed already, or this instance's zero_loss doesn't select it.
			}
			// A topic that only the source's ledger has is not mirrored to the destination yet, or any more. It is listed only while the
			// journal is unread or the hold is lifted, which are then the causes to show.
			if !loaded || k.o.Destination.HasTopic(name) || missing == zeroloss.Lifted {
				z.Topics = append(z.Topics, zeroloss.Topic{Name: name, Cause: missing})
				named[name] = true
			}
		}
	}
	z.Topics = slices.DeleteFunc(z.Topics, func(t zeroloss.Topic) bool { return k.copied(t.Name) || k.deleted(t.Name) })
	slices.SortFunc(z.Topics, func(a, b zeroloss.Topic) int { return cmp.Compare(a.Name, b.Name) })
	var protected []string
	var troubles verdict.Findings
	heard := k.o.Source.FreshAt()
	unheard := time.Since(heard) > timing.UnheardAfter
	for i := range z.Topics {
		t := &z.Topics[i]
		// The journal doesn't know whether a protected topic is still mirrored, and with which configs, so judgeCopy checks that. It also
		// corrects the cause for a topic that seems to be catching up (Behind), but whose original the source has deleted (Orphan). That
		// copy never catches up.
		if t.Protected || (t.Cause == zeroloss.Behind && deletenote.Orphan(k.o.Destination, t.Name) != nil) {
			t.Cause = k.judgeCopy(t.Name)
			t.Protected = t.Cause == ""
		}
		k.warnOfSettings(*t, &troubles)
		if t.Protected {
			protected = append(protected, t.Name)
			if unheard {
				t.Protected = false
				t.Cause = zeroloss.Unheard
			}
		}
		if !t.Protected {
			troubles.Add("topic", t.Name, k.unprotected(*t))
		}
	}
	if err := k.journal.Err(); err != nil && holds {
		troubles.Add("", "", k.waiting("writes to protected topics wait", "the journal on the destination can't be read: "+err.Error()))
	} else if len(z.Topics) == 0 && !k.apart() {
		t := verdict.Trouble{
			Kind:    verdict.KindUnprotected,
			Title:   "no topic is protected",
			Cause:   "zero_loss.topics matches no mirrored topic",
			Command: problem.Run("check"),
		}
		if inForce.None() {
			t.Cause = why(zeroloss.Topic{Cause: missing})
		}
		troubles.Add("", "", t)
	}
	z.Text = summary(protected, len(z.Topics))
	if unheard && len(protected) > 0 {
		z.Text = "Zero loss: " + plural.Of(len(protected), "topic") + " protected (" + some(protected) + ")" + unlessLifted(heard) + "."
	}
	if k.apart() {
		z.Text = strings.Replace(z.Text, ":", " on the source:", 1)
	}
	k.statusOfTransactions(z, &troubles, others, missing, unheard)
	if l := k.lasts(); l != nil {
		z.LiftedUntil = l.Until
		z.Text += " The hold is lifted until " + clock(l.Until) + "."
	}
	z.Acks0 = k.allAcks0()
	z.Text += acks0Words(z.Acks0)
	return z, troubles.Counted(k.o.Mirror)
}

func summary(protected []string, all int) string {
	switch {
	case len(protected) == 0:
		return "Zero loss: no topic is protected now."
	case len(protected) < all:
		return fmt.Sprintf("Zero loss: only %d of %s protected now (%s).", len(protected), plural.Of(all, "topic"), some(protected))
	}
	return "Zero loss: " + plural.Of(all, "topic") + " protected now (" + some(protected) + ")."
}

func some(names []string) string { return problem.Some(names, 3) }

// why words a cause.
func why(t zeroloss.Topic) string {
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
	case zeroloss.Garbled:
		return "an entry of the source's ledger that may lift the hold can't be read"
	case zeroloss.Unread:
		return "the journal on the destination can't be read"
	case zeroloss.Unheard:
		return "the source does not answer, so the hold may have been lifted there"
	case zeroloss.NotMirrored:
		return "the topic is not mirrored now, as when it was deleted and created again"
	case zeroloss.Unclean:
		return "the destination allows unclean leader elections, so it may lose records that it has confirmed"
	case zeroloss.Undescribed:
		return "the destination has not told whether it allows unclean leader elections"
	case zeroloss.MayGoOn:
		return "go_on is set, and not every instance could say what it has released"
	case zeroloss.Earlier:
		return "those from before the hold are not known to be on the destination with their offsets"
	case zeroloss.NotWhole:
		return "not every topic is known to be whole"
	case zeroloss.Differs:
		return "a partition has not failed over as the journal says"
	case zeroloss.NotKept:
		return "a partition has not failed over, or its copy lacks older records"
	}
	return "zero_loss begins when every instance has the same setting and reaches both clusters"
}

func (k *Keeper) unprotected(t zeroloss.Topic) verdict.Trouble {
	out := verdict.Trouble{Kind: verdict.KindUnprotected, Title: "not protected", Cause: why(t)}
	switch t.Cause {
	case zeroloss.Unheard:
		out.Title = "not known to be protected"
		out.Remedy = "Ask an instance at the other site. If that site is lost, the failover's report says more."
	case zeroloss.Unconfirmed:
		out.Remedy = "Start it again, or forget it if it is gone for good."
		out.Command = problem.Run("forget", t.Front)
	case zeroloss.Acks1:
		out.Remedy = "Upgrade it, or forget it if it is gone for good. Writes with acks=all are held meanwhile."
		out.Command = problem.Run("instances")
	case zeroloss.Garbled:
		out.Remedy = "Ask an instance of the newest release."
		out.Command = problem.Run("instances")
	case zeroloss.NoKey, zeroloss.NotBegun:
		out.Remedy = "Give all instances the same file, and forget those that are gone."
		out.Command = problem.Run("instances")
	case zeroloss.NotMirrored:
		out.Remedy = "Protection begins when it is mirrored again. This says why it is not."
		out.Command = problem.Run("describe")
	case zeroloss.Unclean:
		out.Remedy = forbidUnclean(k.o.Way.To)
	case zeroloss.Undescribed:
		out.Remedy = "If this lasts, Lockstep's user may lack DescribeConfigs there."
		out.Command = problem.Run("check")
	default:
		out.Remedy = "Protection begins by itself when the destination follows and has caught up."
	}
	if l := k.lasts(); l != nil && t.Cause == zeroloss.Lifted {
		out.Cause = cmp.Or(problem.Name(l.By, 100), "an operator") + " has lifted the hold until " + clock(l.Until)
		out.Remedy = "When the maintenance is over, end the lift."
		out.Command = problem.Run("lift --end")
	}
	return out
}

func (k *Keeper) waiting(title, cause string) verdict.Trouble {
	remedy := "Let the copy go on. If that takes too long, lift the hold until it has caught up. No client moves."
	if k.cutOff() {
		remedy = MayHaveFailedOver(k.o.Way) +
			" Ask at the other site first. If the clients belong here, lift the hold until the copy has caught up."
	}
	return verdict.Trouble{Kind: verdict.KindHeld, Blocks: true, Title: title, Cause: cause, Remedy: remedy, Command: problem.Run("lift")}
}

// Stalls names the partitions whose answers have long been waiting at this instance.
func (k *Keeper) Stalls() (found verdict.Findings) {
	if !k.Active() || k.journal.Err() != nil { // Status says that
		return nil
	}
	keys, _ := k.stalled()
	for _, key := range keys {
		found.Add("partition", key.String(),
			k.waiting("holding clients back", "zero_loss is set, and the copy of their newest records does not arrive"))
	}
	return found
}
