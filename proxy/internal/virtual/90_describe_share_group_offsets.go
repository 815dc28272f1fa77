package virtual

import (
	"slices"
	"sync"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/protocol"
)

type describedStart = kmsg.DescribeShareGroupOffsetsResponseGroupTopicPartition

func (h *Handlers) handleDescribeShareOffsets(x Exchange, version int16, body []byte) {
	q := kmsg.NewPtrDescribeShareGroupOffsetsRequest()
	if err := protocol.DecodeBody(version, body, q); err != nil {
		badRequest(x, err)
		return
	}
	if !slices.ContainsFunc(q.Groups, func(g kmsg.DescribeShareGroupOffsetsRequestGroup) bool {
		return g.Topics == nil || slices.ContainsFunc(g.Topics, func(t kmsg.DescribeShareGroupOffsetsRequestGroupTopic) bool {
			return h.view.HasTopic(t.Topic)
		})
	}) {
		x.Forward()
		return
	}
	ask(x, q, func(r *kmsg.DescribeShareGroupOffsetsResponse) {
		d := &shareDescription{h: h}
		for _, g := range r.Groups {
			for _, t := range g.Topics {
				for i := 0; h.view.HasTopic(t.Topic) && i < len(t.Partitions); i++ {
					d.add(g.GroupID, t.Topic, &t.Partitions[i])
				}
			}
		}
		reply := func() {
			for _, finish := range d.finish {
				finish()
			}
			replyKmsg(x, r)
		}
		if len(d.due) == 0 {
			reply()
			return
		}
		h.translate(x, d.due, false, reply)
	})
}

// shareDescription makes the start offsets of an answer virtual.
type shareDescription struct {
	h      *Handlers
	due    []*groupOffset // those that need the log
	finish []func()
}

func (d *shareDescription) add(group, topic string, a *describedStart) {
	if a.ErrorCode != 0 || a.StartOffset < 0 {
		return
	}
	refuse := func(code int16) {
		a.ErrorCode = code
		a.StartOffset = -1
		a.LeaderEpoch = -1
		a.Lag = -1
	}
	k := partkey.Of(topic, a.Partition)
	physical := a.StartOffset
	p := d.h.snapshot(k, [16]byte{})
	if p == nil {
		refuse(groupWaits)
		return
	}

	key := shareStart{k, spansOf(p), physical}
	open := p.Log.Open()
	v, known := d.h.shareStarts.get(key)
	switch {
	case known:
		a.StartOffset = v
	case physical >= open.PStart && open.Kind == epoch.Native:
		a.StartOffset = p.Log.NativeEnd(physical)
	case physical >= open.PStart && p.Record.Shadow != nil:
		a.StartOffset = open.VStart
	default:
		d.due = append(d.due, &groupOffset{
			group:     group,
			topic:     topic,
			partition: a.Partition,
			offset:    &a.StartOffset,
			refuse:    refuse,
			log:       p.Log,
			given:     physical,
		})
	}
	d.finish = append(d.finish, func() {
		if a.ErrorCode != 0 {
			return
		}
		if !known && physical < open.PStart {
			d.h.shareStarts.put(key, a.StartOffset)
		}
		if a.LeaderEpoch >= 0 {
			a.LeaderEpoch = max(p.Log.Shown(a.LeaderEpoch), p.Log.Chain.Newest())
		}
		if a.Lag > 0 {
			a.Lag = shareLag(p, a.Lag, physical, a.StartOffset)
		}
	})
}

// shareLag corrects the broker's lag by the offsets that only one of the two logs has between a start and its end. Like
// the lag of other groups, it leaves out the jump of a level (H26).
//
// The broker has already subtracted the hidden records that were acknowledged, and doesn't say how many those are. So the
// result may be too low for a while. It is never 0 for that reason, because a mirror takes such a group for done.
func shareLag(p *ledger.Partition, lag, physical, virtual int64) int64 {
	l := p.Log
	open := l.Open()
	lead := l.Lead()
	switch end := endBelow(p, maxOffset); {
	case open.Kind == epoch.Native && virtual < open.VStart:
		lead = open.PStart - l.Skipped()
	case open.Kind == epoch.Native:
	case p.Record.Shadow != nil:
		return max(open.VStart-virtual, 0)
	case end.current && virtual >= end.v:
		return 0
	case end.ok && end.p >= max(physical, open.PStart):
		lead = end.p - end.v
	case physical >= open.PStart:
		return lag
	}
	return max(lag+physical-virtual-lead, 1)
}

// shareStart is a physical start offset in a closed span.
type shareStart struct {
	partition partkey.Key
	spans     spanSet
	physical  int64
}

// shareStarts remembers the virtual offsets of such starts. The mirror that follows this cluster asks for them several
// times a second, and a group that is behind would cost reads of the log each time.
type shareStarts struct {
	mu    sync.Mutex
	known map[shareStart]int64
}

const maxShareStarts = 50_000

func (s *shareStarts) get(k shareStart) (int64, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	v, ok := s.known[k]
	return v, ok
}

func (s *shareStarts) put(k shareStart, v int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.known == nil || len(s.known) >= maxShareStarts {
		s.known = map[shareStart]int64{}
	}
	s.known[k] = v
}
