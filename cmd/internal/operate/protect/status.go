package protect

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/verdict"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
)

func (k *Keeper) others() zeroloss.Others {
	return zeroloss.Others{Lift: k.lift(), Registered: k.registered()}
}

// unheardAfter is below the time after which a front at the other site goes on by itself.
const unheardAfter = stalledAfter - time.Second

// unlessLifted is the condition of an instance that has last read the source's ledger at a time, which may be zero.
func unlessLifted(heard time.Time) string {
	if heard.IsZero() {
		return ", unless somebody has lifted the hold on the source"
	}
	return ", unless somebody has lifted the hold on the source since " + heard.UTC().Format("2006-01-02 15:04:05 MST")
}

// Status says which topics are protected at this moment, and what needs attention. It returns nil unless the keeper is active.
func (k *Keeper) Status() (*verdict.ZeroLoss, []verdict.Trouble) {
	if !k.Active() {
		return nil, nil
	}
	z, others, file := &verdict.ZeroLoss{Topics: []zeroloss.Topic{}}, k.others(), k.file.Load()
	var inForce zeroloss.Terms
	var holds bool
	loaded := k.journal.Read(func(s *zeroloss.State) {
		z.Topics, inForce = append(z.Topics, s.Topics(others)...), s.Terms
		f := k.front(s)
		holds = f.Promise != nil && !f.Lift.After(f.Promise.Ended) && !f.GoesOn() && (s.Terms.None() || s.From > 0)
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
			if !named[name] && file.covers.Covers(name) && (!loaded || k.o.Destination.Topic(name) || missing == zeroloss.Lifted) {
				z.Topics, named[name] = append(z.Topics, zeroloss.Topic{Name: name, Cause: missing}), true
			}
		}
	}
	z.Topics = slices.DeleteFunc(z.Topics, func(t zeroloss.Topic) bool { return k.copied(t.Name) })
	slices.SortFunc(z.Topics, func(a, b zeroloss.Topic) int { return cmp.Compare(a.Name, b.Name) })
	var protected []string
	var troubles verdict.Findings
	heard := k.o.Source.FreshAt()
	unheard := time.Since(heard) > unheardAfter
	for i := range z.Topics {
		t := &z.Topics[i]
		if t.Protected {
			if protected = append(protected, t.Name); unheard {
				t.Protected, t.Cause = false, zeroloss.Unheard
			}
		}
		if !t.Protected {
			troubles.Add("topic", t.Name, unprotected(*t))
		}
	}
	if err := k.journal.Err(); err != nil && holds {
		troubles.Add("", "", k.waiting("writes to protected topics wait", "the journal on the destination can't be read: "+err.Error()))
	} else if len(z.Topics) == 0 && !k.apart() {
		t := verdict.Trouble{Kind: verdict.KindUnprotected, Title: "no topic is protected", Cause: "zero_loss.topics matches no mirrored topic", Command: problem.Run("check")}
		if inForce.None() {
			t.Cause = why(zeroloss.Topic{Cause: missing})
		}
		troubles.Add("", "", t)
	}
	if z.Text = summary(protected, len(z.Topics)); unheard && len(protected) > 0 {
		z.Text = "Zero loss: " + plural.Of(len(protected), "topic") + " protected (" + some(protected) + ")" + unlessLifted(heard) + "."
	}
	if k.apart() {
		z.Text = strings.Replace(z.Text, ":", " on the source:", 1)
	}
	k.statusOfTransactions(z, &troubles, others, missing, unheard)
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
	case zeroloss.Unread:
		return "the journal on the destination can't be read"
	case zeroloss.Unheard:
		return "the source does not answer, so the hold may have been lifted there"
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

func unprotected(t zeroloss.Topic) verdict.Trouble {
	out := verdict.Trouble{Kind: verdict.KindUnprotected, Title: "not protected", Cause: why(t)}
	switch t.Cause {
	case zeroloss.Unheard:
		out.Title, out.Remedy = "not known to be protected", "Ask an instance at the other site. If that site is lost, the failover's report says more."
	case zeroloss.Unconfirmed:
		out.Remedy, out.Command = "Start it again, or forget it if it is gone for good.", problem.Run("forget", t.Front)
	case zeroloss.NoKey, zeroloss.NotBegun:
		out.Remedy, out.Command = "Give all instances the same file, and forget those that are gone.", problem.Run("instances")
	default:
		out.Remedy = "Protection begins by itself when the destination follows and has caught up."
	}
	return out
}

func (k *Keeper) waiting(title, cause string) verdict.Trouble {
	clients := "the clients stay where they are"
	if k.apart() {
		clients = "fails over the waves that are on the destination"
	}
	return verdict.Trouble{
		Kind: verdict.KindHeld, Blocks: true, Title: title, Cause: cause,
		Remedy:  "Let the copy go on. If that takes too long, this lifts the hold until it has caught up, and " + clients + ".",
		Command: problem.Run("switch --to", k.o.Way.From, "--lost"),
	}
}

// Stalls names the partitions whose answers have long been waiting at this instance.
func (k *Keeper) Stalls() (found verdict.Findings) {
	if !k.Active() || k.journal.Err() != nil { // Status says that
		return nil
	}
	keys, _ := k.stalled()
	for _, key := range keys {
		found.Add("partition", key.String(), k.waiting("holding clients back", "zero_loss is set, and the copy of their newest records does not arrive"))
	}
	return found
}
