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

// describedStart is one partition's entry in a DescribeShareGroupOffsets response, with the share group's start offset and lag.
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
	sendRequest(x, q, func(r *kmsg.DescribeShareGroupOffsetsResponse) {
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
		if len(d.toTranslate) == 0 {
			reply()
			return
		}
		h.translate(x, d.toTranslate, false, reply)
	})
}

// shareDescription collects the mirror partitions of one DescribeShareGroupOffsets response, to translate their start offsets and lags from
// the broker's offsets to those that clients see.
type shareDescription struct {
	h           *Handlers
	toTranslate []*groupOffset // the start offsets whose translation needs a read of the log
	finish      []func()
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
	if d.h.isHidden(topic) {
		refuse(0) // The group has no start offset in a deleted topic.
		return
	}
	k := partkey.Of(topic, a.Partition)
	physical := a.StartOffset
	p := d.h.snapshot(k, [16]byte{})
	if p == nil {
		refuse(groupRetryLater)
		return
	}

	key := shareStart{k, spanVersionOf(p), physical}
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
		d.toTranslate = append(d.toTranslate, &groupOffset{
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

// shareLag corrects the lag that the broker reports for a share group. The broker counts hidden records, which clients don't see, and
// doesn't count holes, which they do. As for consumer groups, the result omits the offsets that a detach has skipped (H26).
//
// The proxy acknowledges hidden records for the group, and the broker has already subtracted those. Their number is unknown, so they may be
// subtracted twice, and the result may be too low for a while. It is kept above 0 in that case, because a mirror that copies the group
// would take 0 to mean that the group has consumed everything.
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

// shareStart is the key of the cache that translates share groups' start offsets from the broker's numbering to the clients'. It consists
// of a partition, the version of that partition's offset mapping, and the broker's offset. Only offsets from before the last failover or
// restart of mirroring are cached.
type shareStart struct {
	partition partkey.Key
	spans     spanVersion
	physical  int64
}

// shareStartCache caches the translations of share groups' start offsets, from the broker's offsets to those that clients see. A mirror
// that copies from this cluster requests these offsets several times a second. Without the cache, a group that is behind would cost reads
// of the log each time.
type shareStartCache struct {
	mu    sync.Mutex
	known map[shareStart]int64
}

const maxShareStarts = 50_000

func (s *shareStartCache) get(k shareStart) (int64, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	v, ok := s.known[k]
	return v, ok
}

func (s *shareStartCache) put(k shareStart, v int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.known == nil || len(s.known) >= maxShareStarts {
		s.known = map[shareStart]int64{}
	}
	s.known[k] = v
}
