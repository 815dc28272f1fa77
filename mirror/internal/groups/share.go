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

// A share group (KIP-932) has, for each partition, a start offset, below which
// all is done with, and above it the state of single records, which no API
// tells. The start offset is carried over, so that records above it that were
// acknowledged on the source are delivered again on the destination. The
// destination's broker reads its own log for the group: there it is physical.

// Places tells where virtual offsets are in the destination's log.
type Places interface {
	// Physical is where the first live record at or behind virtual offset v of l
	// is, or the next one will be.
	Physical(ctx context.Context, k partkey.Key, l *epoch.Log, v int64) (int64, error)
	// Virtual is the virtual offset of the first live record at or behind
	// physical offset p. It is [Beyond] if the log doesn't reach p.
	Virtual(ctx context.Context, k partkey.Key, l *epoch.Log, p int64) (int64, error)
}

// Beyond stands for a start above the end of the destination's log, which has then lost records. The group would skip
// those that come to lie there.
const Beyond = math.MaxInt64

var errNotPlaced = errors.New("the offset can't be looked up in the destination's log")

// mirroredEnd returns an offset that the source's log had reached before this cycle asked it anything, or -1.
//
// A broker stores a start only with the acknowledgement after the one that has moved it. But its lag counts each record,
// so a group without lag is done with everything below that offset, and need not get its last records again.
func (s *Sync) mirroredEnd(topic string, partition int32) int64 {
	if p := s.find(topic, partition); p != nil {
		return p.bounds.End
	}
	return -1
}

// byKind parts share groups from the others.
func (s *Sync) byKind(names []string) (others, shares []string) {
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
func (s *Sync) applyShares(ctx context.Context, names []string, x pass) (jobs []job) {
	type answer struct {
		name   string
		topics []kmsg.OffsetFetchResponseGroupTopic
	}
	var answers []answer
	s.dst.shareOffsets(ctx, names, nil, func(name string, ts []kmsg.OffsetFetchResponseGroupTopic, err error) {
		if err == nil {
			answers = append(answers, answer{name, ts})
			return
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		g := s.groups[name]
		g.each(x.scope, func(e *entry) { e.mark(commitReason(err), s.now()) })
		g.err = err.Error()
	})
	for _, a := range answers {
		err := s.translate(ctx, a.name, a.topics, x.scope)
		s.mu.Lock()
		g := s.groups[a.name]
		if err != nil {
			g.each(x.scope, func(e *entry) { e.mark(NotReady, s.now()) })
			g.err = err.Error()
		} else if j := s.decide(g, a.topics, x); len(j.list)+len(j.gone) > 0 {
			jobs = append(jobs, j)
		}
		s.mu.Unlock()
	}
	return jobs
}

// translate turns a share group's start offsets in ts from physical ones, which the destination's broker counts, into virtual ones,
// which are the source's. Only then can they be compared. scope selects the partitions.
func (s *Sync) translate(ctx context.Context, name string, ts []kmsg.OffsetFetchResponseGroupTopic, scope func(*Part) bool) error {
	for i := range ts {
		for j := range ts[i].Partitions {
			a := &ts[i].Partitions[j]
			p := s.find(ts[i].Topic, a.Partition)
			if p == nil || !scope(p) {
				continue // This instance doesn't own the partition, or doesn't sync it now.
			}
			if a.ErrorCode != 0 || a.Offset < 0 {
				continue // The destination has told no start offset.
			}

			v, err := s.virtual(ctx, name, p, a.Offset)
			if err != nil {
				return err
			}
			s.notePlace(s.groups[name], p, a.Offset, v)
			a.Offset = v
			a.LeaderEpoch = -1
		}
	}
	return nil
}

func (s *Sync) virtual(ctx context.Context, name string, p *Part, physical int64) (int64, error) {
	if to := s.placed(name, p); to >= 0 {
		at, err := s.o.Places.Physical(ctx, p.Key, p.bounds.Log, to)
		if err != nil || at == physical { // also where it is inside a renumbered batch
			return to, err
		}
	}
	v, err := s.o.Places.Virtual(ctx, p.Key, p.bounds.Log, physical)
	if v == Beyond && !p.bounds.Local {
		return p.bounds.End + 1, err
	}
	return min(v, p.bounds.End), err
}

// notePlace notes a group's start on the destination. If that has stayed, no client has moved the group, although a cut
// or a loss may have given the start another virtual offset.
func (s *Sync) notePlace(g *group, p *Part, physical, virtual int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	places := g.shares().physical
	if was, ok := places[p]; ok && was == physical {
		if e := g.entry(p); e != nil && e.dst.At >= 0 {
			e.dst.At = virtual
		}
	}
	places[p] = physical
}

// placed is the virtual offset at which a share group should be here; -1: it
// has none on the source.
func (s *Sync) placed(name string, p *Part) int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	for i := range s.groups[name].entries {
		if e := &s.groups[name].entries[i]; e.part == p && e.src.At >= 0 {
			return p.bounds.clamp(e.src).At
		}
	}
	return -1
}

// send commits a group's offsets on the destination.
func (s *Sync) send(ctx context.Context, g *group, list []groupCommit, x pass) []error {
	if !g.share {
		return s.commitAsAnybody(ctx, g.name, list, x)
	}
	moved := make([]groupCommit, len(list))
	for i, c := range list {
		p := s.find(c.Topic, c.Partition)
		at, err := s.o.Places.Physical(ctx, c.Key, p.bounds.Log, c.At)
		if err != nil {
			errs := make([]error, len(list))
			for j := range errs {
				errs[j] = fmt.Errorf("%w: %w", errNotPlaced, err)
			}
			return errs
		}
		c.At = at
		moved[i] = c
	}
	errs := s.dst.alterShare(ctx, g.name, moved)
	for i, c := range moved {
		if errs[i] == nil {
			s.notePlace(g, s.find(c.Topic, c.Partition), c.At, list[i].At)
		}
	}
	return errs
}
