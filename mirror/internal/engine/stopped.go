package engine

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/mirror/internal/destlog"
	"github.com/lockstep-kafka/lockstep/mirror/internal/epochstate"
	"github.com/lockstep-kafka/lockstep/mirror/internal/fault"
	"github.com/lockstep-kafka/lockstep/mirror/internal/pipeline"
)

// stopped is the partition state STOPPED: the partition has failed over, and clients write to it. In this state, Lockstep checks the log
// for lost records after each leader election on the destination. It also checks that a requested failback can succeed, before the failback
// begins.
type stopped struct {
	*Partition
	checkingSince time.Time // when the pending failback was first checked
}

// enterStopped enters the state stopped, and discards what is known about the source. The caller holds mu.
func (p *Partition) enterStopped() {
	p.state = &stopped{Partition: p}
	p.tailKnown = false
	p.uncopiedEnd = 0
	p.probe = sourceProbe{}
	p.pipe.Advance(pipeline.Done{FailedOver: true})
	p.shared.Retract()
}

// asStopped returns the object whose methods check whether a failback can succeed. That is normally the partition's current state, stopped.
// If the partition is in another state, asStopped creates such an object. The caller holds mu.
func (p *Partition) asStopped() *stopped {
	switch s := p.state.(type) {
	case *stopped:
		return s
	case *idle: // the failback assigns the partition to another mirror
		s.forFailback = cmp.Or(s.forFailback, &stopped{Partition: p})
		return s.forFailback
	case *stopping:
		if p.rec.State == epoch.StateStopped { // the failover's last ledger write was stored, although it returned an error
			p.enterStopped()
			return p.asStopped()
		}
	}
	return &stopped{Partition: p}
}

func (p *stopped) next() job {
	switch {
	case p.electionCheckDue():
		return p.checkAfterElection
	case p.mayResumeCleaner():
		return p.resumeCleaner
	}
	return nil
}

// checkAfterElection checks a STOPPED log after a leader election on the destination. At the failover, the ledger stored the offset at
// which clients' writes begin. If the new leader has lost records below that offset, the stored offset is corrected (H4, F5). Clients get
// retriable errors until the result of the check is in the ledger.
func (p *stopped) checkAfterElection(ctx context.Context) error {
	p.mu.Lock()
	p.reload()
	rec, dst := p.rec, p.dst
	p.mu.Unlock()
	if err := destlog.CheckReachable(rec, dst); err != nil {
		return err
	}
	var lost *epoch.Repair
	err := p.eng.dst.Share(ctx, dst.Addr, func(c conns.Broker) error {
		ph, err := p.dest.NativeEnds(ctx, c, dst)
		if err != nil {
			return err
		}
		chain, err := p.dest.NativeEpochs(ctx, c, rec.Log.Open(), dst, ph)
		if err != nil {
			return err
		}
		lost = rec.Log.NativeLost(chain, ph.End)
		return nil
	})
	if err != nil {
		return err
	}
	if lost != nil {
		return p.reopenNativeSpan(ctx, rec, dst, *lost)
	}
	return p.put(ctx, func(r *ledger.PartitionState) { r.Checked = dst.Epoch })
}

// electionCheckDue reports whether the destination has had a leader election since checkAfterElection last ran. The caller holds mu.
func (p *Partition) electionCheckDue() bool {
	// A partition without a leader can't be read. A log for which Open returns nil has never had records for clients, so it has nothing to
	// lose.
	hasLeader := p.dst.Known && p.dst.Broker >= 0
	return hasLeader && p.dst.Epoch > p.rec.Checked && p.rec.Log.Open() != nil
}

// A failback first closes the topic to clients' writes. If an error followed, the topic would stay closed until an operator ran a failover.
// So Lockstep checks a failback in advance, while the partition is still STOPPED. It refuses a failback that can't succeed, and postpones
// one whose outcome it can't predict yet. Clients are not affected in either case.

// beginsFailback reports whether applying cmd would take the partition out of STOPPED. If cmd is nil, the desired state in the ledger
// decides. The caller holds mu.
func (p *Partition) beginsFailback(cmd *ledger.Command) bool {
	want := p.rec.Desired
	if cmd != nil && cmd.Desired != "" && commandFits(p.rec.State, cmd.Desired) {
		want = cmd.Desired
	}
	return p.rec.State == epoch.StateStopped && want == epoch.StateMirroring
}

// checkFailback returns the reason for refusing a failback, or "" if the failback may begin. An error means that the failback must wait.
func (p *stopped) checkFailback(ctx context.Context, discard bool) (refused string, err error) {
	p.mu.Lock()
	if p.checkingSince.IsZero() {
		p.checkingSince = time.Now()
	}
	rec := p.rec
	src := p.src
	dst := p.dst
	since := p.checkingSince
	p.mu.Unlock()

	if why := p.detachRefusal(discard); why != "" {
		return why, nil
	}
	switch {
	case p.unselected && p.eng.WhyNotReady == nil:
		return "its mirror is not in the configuration of the instance that owns the partition: declare it there under mirrors", nil
	case p.unselected:
		why, sure := p.eng.WhyNotReady(p.topic, since)
		if sure {
			return why, nil
		}
		return "", failbackWaits(errors.New(why))
	}
	var f *fault.Error
	switch err := destlog.CheckReachable(rec, dst); {
	case errors.As(err, &f) && f.Permanent:
		return f.Error(), nil
	case err != nil:
		return "", failbackWaits(err)
	}
	self, source := p.eng.Clusters()
	if self == "" || source == "" || !src.Known {
		return "", failbackWaits(errNotKnown)
	}

	al := epoch.Alignment{Book: epochstate.BookOf(rec, self), Cluster: source, TopicID: epochstate.IDText(src.ID), Discard: discard}
	al.Book.Self.TopicID = epochstate.IDText(dst.ID)
	for {
		switch step := al.Rehearse(); step.Do {
		case epoch.AlignReadPair:
			r := p.eng.SourceLedger(ctx, p.topic, p.partition)
			al.Record = &r
			al.Discard = discard || p.mayDiscardLog(rec, &r, src.ID)
		case epoch.AlignReadLocal: // no failover has stored a point up to which the two logs agree
			if topicRecreated(rec, source, src.ID) {
				return problem.Say("the source has deleted this topic and created it again, so the old records exist only here: %s drops them",
					problem.Run("failback --topic", p.topic, "--discard-local")).Words, nil
			}
			hasClientRecords, err := p.dest.HasClientRecords(ctx, rec, dst)
			if err != nil {
				return "", failbackWaits(err)
			}
			al.Local = &epoch.LocalLog{LiveNative: hasClientRecords}
		case epoch.AlignFail:
			if step.Retry {
				return "", failbackWaits(errors.New(step.Why))
			}
			return step.Why, nil
		case epoch.AlignWait:
			return "", failbackWaits(errors.New(step.Why))
		default:
			return "", nil
		}
		if ctx.Err() != nil {
			return "", ctx.Err()
		}
	}
}

// topicRecreated reports whether the source's topic was deleted and created again since it was mirrored. That is the case if rec names the
// same source cluster, but a different topic id.
func topicRecreated(rec *ledger.PartitionState, source string, id ledger.ID) bool {
	return rec.SourceCluster == source && knownToDiffer(rec.SourceTopicID, id)
}

var errNotKnown = errors.New("the clusters, or the source's partition, are not known yet")

func failbackWaits(err error) error {
	return fmt.Errorf("the failback waits, and the topic stays STOPPED: %w", err)
}

// refuseFailback stores in r why a failback was refused, and sets the desired state back to STOPPED. cmd is the failback's command, and may
// be nil.
func refuseFailback(r *ledger.PartitionState, cmd *ledger.Command, why string) {
	if cmd != nil {
		r.CommandSeq = cmd.Seq
	}
	r.Desired = epoch.StateStopped
	r.Error = why
}

// detachRefusal returns the reason why a detach forbids the failback, or "".
func (p *stopped) detachRefusal(discard bool) string {
	s, ok := p.eng.Store.(interface {
		FailbackRefusal(topic string, partition int32, discard bool) string
	})
	if !ok {
		return ""
	}
	return s.FailbackRefusal(p.topic, p.partition, discard)
}

// mayDiscardLog reports whether a failback may hide all of this cluster's records, without --discard-local. A failback normally truncates
// the log at the offset where the failover ended mirroring. But if the copy was still empty at the failover, no such offset was stored. The
// whole log may then be hidden if both of these are true:
//   - One cluster's log was mirrored from the other's.
//   - The clients have left this cluster without a planned switch, as in `switch --lost`, which can leave records behind.
//
// theirs is the partition's entry in the source's ledger, or nil if that entry has not been read yet.
func (p *Partition) mayDiscardLog(rec *ledger.PartitionState, theirs *epoch.SourceRecord, id ledger.ID) bool {
	self, source := p.eng.Clusters()
	theyCopied := theirs != nil && theirs.From == self && theirs.TopicID == epochstate.IDText(id)
	weCopied := slices.ContainsFunc(rec.Pairs, func(pair ledger.LastMirrored) bool { return pair.Cluster == source && pair.TopicID == id })
	switch {
	case !theyCopied && !weCopied:
		return false // Neither log is a copy of the other, so the local records may be unrelated and must stay.
	case topicRecreated(rec, source, id):
		return false // The source has created the topic again, so the old records exist only on this cluster.
	}
	return p.eng.store.ClientLocation(rec.Mirror).Unfenced
}
