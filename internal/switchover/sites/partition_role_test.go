package sites

import (
	"testing"

	"github.com/lockstep-kafka/lockstep/epoch"
)

// eachPartition yields every partition under every state of a switch with a Seq of 3.
func eachPartition(yield func(Partition) bool) {
	states := []epoch.State{"", epoch.StateLogAlignment, epoch.StateMirroring, epoch.StateStopping, epoch.StateStopped}
	for n := range 2 * 4 * 2 * 2 * 4 * 5 * 5 * 3 * 2 {
		next := func(base int) int {
			digit := n % base
			n /= base
			return digit
		}
		st := epoch.Switch{
			Seq:      3,
			Side:     epoch.Side(next(2)),
			Step:     epoch.SwitchStep(next(4)),
			Lost:     next(2) == 1,
			Unfenced: next(2) == 1,
			Keep:     int64(next(4)),
		}
		p := NewPartition(st, int64(next(5)))
		p.State, p.Requested, p.Pending = states[next(5)], []epoch.State{
			"", epoch.StateMirroring, epoch.StateStopped,
		}[next(3)], next(2) == 1
		if !yield(p) {
			return
		}
	}
}

// Instances of the releases work these out from the switch's fields, and run beside this one during an upgrade.
func TestRolesAgreeWithTheReleases(t *testing.T) {
	for p := range eachPartition {
		st := p.switchState
		mark := p.SwitchSeq
		stopped := p.State == epoch.StateStopped
		here, armed := st.Side == epoch.SideDestination, st
		armed.Step = epoch.SwitchArmed
		startOrdered := mark > 0 && p.Requested == epoch.StateMirroring
		startsAgain := !here && (mark > st.Keep || startOrdered)
		operatorStarts := p.Requested == epoch.StateMirroring && mark == 0
		stopOrdered := mark > 0 && p.Requested == epoch.StateStopped && p.Pending
		stops := stopOrdered || stopped || p.State == epoch.StateStopping
		stopsForClients := here && stops
		for name, both := range map[string][2]bool{
			"held":      {p.WritesBlocked(), stopped && !st.Writable(mark)},
			"awaited":   {p.HasClients(), mark > 0 && st.Writable(mark)},
			"draining":  {p.Draining(), here && st.Step == epoch.SwitchFenced && !st.Lost && stopped && armed.Writable(mark)},
			"undecided": {p.Undecided(), mark > st.Keep && (!here || st.Seq < mark)},
			"restarts":  {p.Restarts(), st.Restarts(mark)},
			"kept":      {p.AwaitsFailback(), stopped && !st.Writable(mark) && st.Settled() && mark <= st.Keep},
			"follows":   {p.Follows(), !stopped || startsAgain},
			"may cut":   {p.MayTruncate(), !st.Unfenced || here || operatorStarts},
			"opening":   {p.WritableSoon(), st.Step >= epoch.SwitchFenced || mark > st.Seq || stopsForClients},
		} {
			if both[0] != both[1] {
				t.Fatalf("%s is %v for %+v", name, both[0], p)
			}
		}
	}
}

func TestNoPartitionIsBothWrittenAndTruncated(t *testing.T) {
	for p := range eachPartition {
		open := p.State == epoch.StateStopped && !p.WritesBlocked()
		written := open || p.Draining()
		switch {
		case written && (p.Restarts() || p.Follows()):
			t.Fatalf("%+v", p) // The mirror would hide what clients write.
		case written && (p.Undecided() || p.AwaitsFailback()):
			t.Fatalf("%+v", p) // Clients would write although the failover may be undone, or although they have left.
		case p.AwaitsFailback() && p.Restarts():
			t.Fatalf("%+v", p) // It would start without the operator for whom it is kept.
		}
	}
}

func TestADuePartitionFollowsNobodyAndTakesNoWritesW35(t *testing.T) {
	found := 0
	for p := range eachPartition {
		p.Prepared = p.SwitchSeq > 0 && p.Requested == epoch.StateStopped
		if !p.FailoverDue() {
			continue
		}
		found++
		switch {
		case p.Follows() || p.Restarts():
			t.Fatalf("%+v", p) // The source would still steer it.
		case p.Draining():
			t.Fatalf("%+v", p) // It would take writes before its failover.
		case p.Role() == Unknown:
			t.Fatalf("%+v", p) // It would be due under a state that is not read yet.
		case p.clientsOnDestination() && p.Pending && !p.WritableSoon():
			t.Fatalf("%+v", p) // Its clients would not know that it is about to take writes.
		}
	}
	if found == 0 {
		t.Fatal("no partition is due")
	}
}
