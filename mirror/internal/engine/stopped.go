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

// stopped is the state STOPPED, in which clients write. The partition checks its log after each election on the
// destination, and rehearses a start before it leaves.
type stopped struct {
	*Partition
	rehearsed time.Time // when the pending start was first rehearsed
}

// enterStopped forgets what was known of the source. mu is held.
func (p *Partition) enterStopped() {
	p.state = &stopped{Partition: p}
	p.everRan = false
	p.awaits = 0
	p.probe = sourceProbe{}
	p.pipe.Advance(pipeline.Done{Stopped: true})
	p.live.Retract()
}

// asStopped returns the state in which a start is rehearsed. mu is held.
func (p *Partition) asStopped() *stopped {
	switch s := p.state.(type) {
	case *stopped:
		return s
	case *idle: // the start gives the partition to another mirror
		s.start = cmp.Or(s.start, &stopped{Partition: p})
		return s.start
	case *stopping:
		if p.rec.State == epoch.StateStopped { // its last write has landed without an answer
			p.enterStopped()
			return p.asStopped()
		}
	}
	return &stopped{Partition: p}
}

func (p *stopped) next() job {
	switch {
	case p.watchDue():
		return p.watch
	case p.releasable():
		return p.releaseCleaner
	}
	return nil
}

// watch checks a STOPPED log after a leader election. If the destination has lost records below the start of the native
// span, a new span is needed (H4, F5). Clients get retriable errors until the result is in the ledger.
func (p *stopped) watch(ctx context.Context) error {
	p.mu.Lock()
	p.reload()
	rec, dst := p.rec, p.dst
	p.mu.Unlock()
	if err := destlog.Reachable(rec, dst); err != nil {
		return err
	}
	var lost *epoch.Repair
	err := p.eng.dst.Share(ctx, dst.Addr, func(c conns.Broker) error {
		ph, err := p.dest.NativeEnds(ctx, c, dst)
		if err != nil {
			return err
		}
		chain, err := p.dest.NativeChain(ctx, c, rec.Log.Open(), dst, ph)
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
		return p.repair(ctx, rec, dst, *lost)
	}
	return p.put(ctx, func(r *ledger.PartitionState) { r.Checked = dst.Epoch })
}

// watchDue reports whether the destination has had an election since watch last checked that the log has lost nothing. mu is held.
func (p *Partition) watchDue() bool {
	// A partition without a leader can't be read. One without an open span has never had records for clients, so it has nothing to lose.
	hasLeader := p.dst.Known && p.dst.Broker >= 0
	return hasLeader && p.dst.Epoch > p.rec.Checked && p.rec.Log.Open() != nil
}

// A start first closes the topic to clients' writes, and after a failed start it stays closed until an operator stops
// it. The partition therefore rehearses the start while it is still STOPPED. It refuses a start that can't succeed, and
// holds one that it can't judge yet. Clients notice neither.

// leaves reports whether obeying cmd takes the partition out of STOPPED. If cmd is nil, the record's desired state
// decides. mu is held.
func (p *Partition) leaves(cmd *ledger.Command) bool {
	want := p.rec.Desired
	if cmd != nil && cmd.Desired != "" && accepts(p.rec.State, cmd.Desired) {
		want = cmd.Desired
	}
	return p.rec.State == epoch.StateStopped && want == epoch.StateMirroring
}

// rehearse returns the reason for refusing a start, or "" if there is none. An error means that the start must wait.
func (p *stopped) rehearse(ctx context.Context, discard bool) (refused string, err error) {
	p.mu.Lock()
	if p.rehearsed.IsZero() {
		p.rehearsed = time.Now()
	}
	rec := p.rec
	src := p.src
	dst := p.dst
	since := p.rehearsed
	p.mu.Unlock()

	if why := p.unstartable(discard); why != "" {
		return why, nil
	}
	switch {
	case p.idleOnly && p.eng.Unready == nil:
		return "its mirror is not in the configuration of the instance that owns the partition: declare it there under mirrors", nil
	case p.idleOnly:
		why, sure := p.eng.Unready(p.topic, since)
		if sure {
			return why, nil
		}
		return "", held(errors.New(why))
	}
	var f *fault.Error
	switch err := destlog.Reachable(rec, dst); {
	case errors.As(err, &f) && f.Permanent:
		return f.Error(), nil
	case err != nil:
		return "", held(err)
	}
	self, source := p.eng.Clusters()
	if self == "" || source == "" || !src.Known {
		return "", held(errNotKnown)
	}

	al := epoch.Alignment{Book: epochstate.Of(rec, self), Cluster: source, TopicID: epochstate.IDText(src.ID), Discard: discard}
	al.Book.Self.TopicID = epochstate.IDText(dst.ID)
	for {
		switch step := al.Rehearse(); step.Do {
		case epoch.AlignReadPair:
			r := p.eng.SourceLedger(ctx, p.topic, p.partition)
			al.Record = &r
			al.Discard = discard || p.leftEmpty(rec, &r, src.ID)
		case epoch.AlignReadLocal: // no pair says that the logs share anything
			if replaced(rec, source, src.ID) {
				return problem.Say("the source has deleted this topic and created it again, so the old records exist only here: %s drops them",
					problem.Run("failback --topic", p.topic, "--discard-local")).Words, nil
			}
			native, err := p.dest.HoldsNative(ctx, rec, dst)
			if err != nil {
				return "", held(err)
			}
			al.Local = &epoch.LocalLog{LiveNative: native}
		case epoch.AlignFail:
			if step.Retry {
				return "", held(errors.New(step.Why))
			}
			return step.Why, nil
		case epoch.AlignWait:
			return "", held(errors.New(step.Why))
		default:
			return "", nil
		}
		if ctx.Err() != nil {
			return "", ctx.Err()
		}
	}
}

// replaced reports whether the source's topic was deleted and created again since it was mirrored: the cluster is the one that the ledger's
// record names, but the topic's id differs.
func replaced(rec *ledger.PartitionState, source string, id ledger.ID) bool {
	return rec.SourceCluster == source && knownToDiffer(rec.SourceTopicID, id)
}

var errNotKnown = errors.New("the clusters, or the source's partition, are not known yet")

func held(err error) error {
	return fmt.Errorf("the failback waits, and the topic stays STOPPED: %w", err)
}

// refuseStart records why a start was refused. cmd is the start's command, and may be nil.
func refuseStart(r *ledger.PartitionState, cmd *ledger.Command, why string) {
	if cmd != nil {
		r.CommandSeq = cmd.Seq
	}
	r.Desired = epoch.StateStopped
	r.Error = why
}

// unstartable returns why a detach forbids the start, or "".
func (p *stopped) unstartable(discard bool) string {
	s, ok := p.eng.Store.(interface {
		Unstartable(topic string, partition int32, discard bool) string
	})
	if !ok {
		return ""
	}
	return s.Unstartable(p.topic, p.partition, discard)
}

// leftEmpty reports whether a failback may cut the whole log if no pair says what the source shares with it. A pair is the offset and
// leader epoch at which a copy ended at its failover. The cut is allowed if either log is a copy of the other that had no record then, and
// the clients have left this cluster without the state FENCED (Unfenced), as in `switch --lost`. theirs is the partition's entry in the
// source's ledger, and is nil until it has been read.
func (p *Partition) leftEmpty(rec *ledger.PartitionState, theirs *epoch.SourceRecord, id ledger.ID) bool {
	self, source := p.eng.Clusters()
	theyCopied := theirs != nil && theirs.From == self && theirs.TopicID == epochstate.IDText(id)
	weCopied := slices.ContainsFunc(rec.Pairs, func(pair ledger.LastMirrored) bool { return pair.Cluster == source && pair.TopicID == id })
	switch {
	case !theyCopied && !weCopied:
		return false // Neither log is a copy of the other, so the records here may be unrelated and must stay.
	case replaced(rec, source, id):
		return false // The source has created the topic again, so the old records exist only here.
	}
	return p.eng.store.Clients(rec.Mirror).Unfenced
}
