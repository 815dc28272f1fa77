package groups

import (
	"context"
	"errors"
	"fmt"
	"math"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
)

// For each partition, a share group (KIP-932) has a start offset, below which all records are consumed. Above the start offset, the broker
// keeps the state of single records, which no API returns. So Lockstep copies only the start offset, and records above it that were
// acknowledged on the source are delivered again on the destination.
//
// The destination's broker reads its own log for a share group. So the start offset on the destination is in the broker's numbering
// (physical), not in the numbering that clients see (virtual).

// OffsetTranslator converts between the offsets that clients see in a mirrored partition (virtual) and the offsets of the destination's
// broker (physical). It is needed for share groups, whose start offsets the broker stores in its own numbering.
type OffsetTranslator interface {
	// Physical returns the broker's offset of the first visible record at or after v, an offset of the log l as clients see it. If there is
	// no such record yet, Physical returns the offset that the next record will get.
	Physical(ctx context.Context, k partkey.Key, l *epoch.Log, v int64) (int64, error)
	// Virtual returns the offset that clients see for the first visible record at or after the broker's offset p. It returns [BeyondEnd] if
	// the broker's log ends before p.
	Virtual(ctx context.Context, k partkey.Key, l *epoch.Log, p int64) (int64, error)
}

// BeyondEnd is the result of [OffsetTranslator.Virtual] if a share group's start offset lies above the end of the destination's log. That
// happens when the destination has lost records. The group would then skip all new records until the log reaches its start offset.
const BeyondEnd = math.MaxInt64

var errNotTranslated = errors.New("the offset can't be looked up in the destination's log")

// mirroredEnd returns the end of a partition's copy at the start of the current sync cycle, or -1. The source's log had reached that offset
// before the cycle sent its first request.
//
// So if the source reports no lag for a share group, the group has consumed everything below that offset, and its start offset can be
// raised to it. The reported start offset can be too low, because a broker stores a new start offset only with the next acknowledgement.
func (s *Sync) mirroredEnd(topic string, partition int32) int64 {
	if p := s.find(topic, partition); p != nil {
		return p.bounds.End
	}
	return -1
}

// splitByKind splits a list of groups into the share groups and all others.
func (s *Sync) splitByKind(names []string) (others, shares []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, name := range names {
		if g := s.groups[name]; g != nil && g.share {
			shares = append(shares, name)
		} else {
			others = append(others, name)
		}
	}
	return others, shares
}

// applyShares compares share groups with the destination.
func (s *Sync) applyShares(ctx context.Context, names []string, x syncPass) (jobs []commitJob) {
	type shareResponse struct {
		name   string
		topics []kmsg.OffsetFetchResponseGroupTopic
	}
	var responses []shareResponse
	s.dst.fetchShareOffsets(ctx, names, nil, func(name string, ts []kmsg.OffsetFetchResponseGroupTopic, err error) {
		if err == nil {
			responses = append(responses, shareResponse{name, ts})
			return
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		g := s.groups[name]
		g.each(x.scope, func(e *offsetEntry) { e.setReason(commitReason(err), s.now()) })
		g.err = err.Error()
	})
	for _, a := range responses {
		err := s.translate(ctx, a.name, a.topics, x.scope)
		s.mu.Lock()
		g := s.groups[a.name]
		if err != nil {
			g.each(x.scope, func(e *offsetEntry) { e.setReason(NotReady, s.now()) })
			g.err = err.Error()
		} else if j := s.decide(g, a.topics, x); len(j.commits)+len(j.deleteIndexes) > 0 {
			jobs = append(jobs, j)
		}
		s.mu.Unlock()
	}
	return jobs
}

// translate converts a share group's start offsets in ts from the numbering of the destination's broker (physical) into the source's
// numbering (virtual). Only then can they be compared with the source's start offsets. scope selects the partitions.
func (s *Sync) translate(ctx context.Context, name string, ts []kmsg.OffsetFetchResponseGroupTopic, scope func(*Partition) bool) error {
	for i := range ts {
		for j := range ts[i].Partitions {
			a := &ts[i].Partitions[j]
			p := s.find(ts[i].Topic, a.Partition)
			if p == nil || !scope(p) {
				continue // This instance doesn't own the partition, or doesn't sync it now.
			}
			if a.ErrorCode != 0 || a.Offset < 0 {
				continue // The destination has returned no start offset.
			}

			v, err := s.toVirtual(ctx, name, p, a.Offset)
			if err != nil {
				return err
			}
			s.rememberStart(s.groups[name], p, a.Offset, v)
			a.Offset = v
			a.LeaderEpoch = -1
		}
	}
	return nil
}

func (s *Sync) toVirtual(ctx context.Context, name string, p *Partition, physical int64) (int64, error) {
	if to := s.targetStart(name, p); to >= 0 {
		at, err := s.o.Translator.Physical(ctx, p.Key, p.bounds.Log, to)
		if err != nil || at == physical {
			// The broker already has the start offset that the group should have. The target is converted to the broker's numbering for
			// this check, instead of the reverse. That direction works even inside a batch whose offsets had gaps on the source, and were
			// renumbered by the mirror.
			return to, err
		}
	}
	v, err := s.o.Translator.Virtual(ctx, p.Key, p.bounds.Log, physical)
	if v == BeyondEnd && !p.bounds.FailedOver {
		return p.bounds.End + 1, err
	}
	return min(v, p.bounds.End), err
}

// rememberStart keeps in memory which start offset a share group has on the destination, in the broker's numbering (physical). virtual is
// the same offset in the clients' numbering.
//
// If physical is the same as at the last call, no client has moved the group. But a truncation or a loss of records may have changed
// virtual. rememberStart then updates the known offset, so that the change is not mistaken for a client's progress.
func (s *Sync) rememberStart(g *groupState, p *Partition, physical, virtual int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	starts := g.shares().physical
	if was, ok := starts[p]; ok && was == physical {
		if e := g.entry(p); e != nil && e.dst.At >= 0 {
			e.dst.At = virtual
		}
	}
	starts[p] = physical
}

// targetStart returns the start offset that a share group should have on the destination. The result is in the clients' numbering, not the
// broker's. It is -1 if the group has no start offset on the source.
func (s *Sync) targetStart(name string, p *Partition) int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	for i := range s.groups[name].entries {
		if e := &s.groups[name].entries[i]; e.part == p && e.src.At >= 0 {
			return p.bounds.clamp(e.src).At
		}
	}
	return -1
}

// sendCommit commits a group's offsets on the destination.
func (s *Sync) sendCommit(ctx context.Context, g *groupState, list []partitionCommit, x syncPass) []error {
	if !g.share {
		return s.commitMaybeAsSeat(ctx, g.name, list, x)
	}
	moved := make([]partitionCommit, len(list))
	for i, c := range list {
		p := s.find(c.Topic, c.Partition)
		at, err := s.o.Translator.Physical(ctx, c.Key, p.bounds.Log, c.At)
		if err != nil {
			errs := make([]error, len(list))
			for j := range errs {
				errs[j] = fmt.Errorf("%w: %w", errNotTranslated, err)
			}
			return errs
		}
		c.At = at
		moved[i] = c
	}
	errs := s.dst.alterShare(ctx, g.name, moved)
	for i, c := range moved {
		if errs[i] == nil {
			s.rememberStart(g, s.find(c.Topic, c.Partition), c.At, list[i].At)
		}
	}
	return errs
}
