package fetchsession

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// keeping is a session's part in keeping partitions.
type keeping struct {
	kept   int
	idless int      // of those, how many have no topic id
	sorted []*entry // all entries in the order of a full request, or nil

	heavy      []*entry  // kept ones that the broker may still have with their last epoch
	lightened  time.Time // when they were last looked at
	lightAfter uint64    // the number of the request then
}

// AtEnd reports whether the newest answer about partition i of the request has said that nothing lies at its offset or beyond.
func (s *Session) AtEnd(i int) bool {
	e := s.wanted[i]
	return e.told != 0 && e.settled && e.high == e.sent.Offset
}

// Keep leaves partition i of the request, which is [Session.AtEnd], in all further requests. That lasts until it is
// wanted or released, or until [Session.Read] reports it. Each answer until then says that it is unchanged, unless
// that answer is throttled.
func (s *Session) Keep(i int) { s.setKept(s.wanted[i], true) }

// Release ends the keeping of a partition, if it is kept.
func (s *Session) Release(k partkey.Key) {
	if e := s.entries[k]; e != nil && e.kept {
		s.setKept(e, false)
		s.loose = append(s.loose, e)
	}
}

// Kept returns the number of kept partitions.
func (s *Session) Kept() int { return s.kept }

// Len returns the number of indexes in the newest request, which [Session.Read] may have added to.
func (s *Session) Len() int { return len(s.wanted) }

// Asked returns partition i of the newest request.
func (s *Session) Asked(i int) Partition { return s.wanted[i].sent }

// Newest returns the newest version of Fetch that can name these partitions and the kept ones.
func (s *Session) Newest(want []Partition) int16 {
	if s.idless > 0 || slices.ContainsFunc(want, func(p Partition) bool { return p.TopicID == [16]byte{} }) {
		return topicIDsFrom - 1
	}
	return protocol.MaxVersion(protocol.KeyFetch)
}

func (s *Session) setKept(e *entry, kept bool) {
	if e.kept == kept {
		return
	}
	by := -1
	e.kept = kept
	if kept {
		by = 1
		s.weigh(e)
	}
	s.kept += by
	if e.sent.TopicID == [16]byte{} {
		s.idless += by
	}
}

// addKept completes a full request.
func (s *Session) addKept(req *kmsg.FetchRequest, now time.Time) {
	for _, e := range s.heavy {
		e.heavy = false
	}
	s.heavy = nil
	s.lightened = now
	s.lightAfter = s.request
	if s.kept == 0 {
		return
	}
	if s.sorted == nil {
		s.sorted = slices.SortedFunc(maps.Values(s.entries), func(a, b *entry) int {
			return cmp.Or(cmp.Compare(a.sent.Topic, b.sent.Topic), cmp.Compare(a.sent.Partition, b.sent.Partition))
		})
	}
	for _, e := range s.sorted {
		if e.kept {
			e.told = 0
			e.light = false
			s.weigh(e)
			s.add(req, &e.sent)
		}
	}
}

// wantUntold ends the keeping of the partitions that a full answer has left out, because that confirms nothing.
func (s *Session) wantUntold() {
	for _, e := range s.sorted {
		if e.kept && e.told == 0 {
			s.want(e)
		}
	}
}

// A broker looks a partition's last epoch up each time that it reads the session, which is several times a request.
// Once a leader has accepted that epoch, its own epoch is enough: only a new leader cuts a log. So a partition that
// has been kept for lightEvery goes without. Records that don't continue the last epoch are asked for again with it, and
// each full request has it too.
const (
	lightEvery    = 5 * time.Second
	lastEpochFrom = 12 // the first version of Fetch that has it
)

// weigh lists a kept partition in s.heavy, so that lighten later sends it without its last epoch, the request's LastFetchedEpoch.
func (s *Session) weigh(e *entry) {
	if e.heavy {
		return // It is in the list already.
	}
	// Without a last epoch in the request, the broker has no look-up to be spared. Without the leader's epoch, nothing else would
	// reveal a new leader that has cut the log.
	if e.sent.LastEpoch >= 0 && e.sent.LeaderEpoch >= 0 && s.version >= lastEpochFrom {
		e.heavy = true
		s.heavy = append(s.heavy, e)
	}
}

// lighten names the partitions that have been kept since its last turn once more, without their last epoch.
func (s *Session) lighten(req *kmsg.FetchRequest, now time.Time) {
	if now.Sub(s.lightened) < lightEvery {
		return
	}
	s.heavy = slices.DeleteFunc(s.heavy, func(e *entry) bool {
		e.heavy = e.kept && e.asked > s.lightAfter
		if e.kept && !e.heavy {
			p := e.sent
			p.LastEpoch = -1
			e.light = true
			s.add(req, &p)
		}
		return !e.heavy
	})
	s.lightened = now
	s.lightAfter = s.request
}

// continues reports whether an answer begins with a batch of an epoch. The source's log then has all that lies before it.
func continues(a *Answer, epoch int32) bool {
	b, _, err := protocol.NextBatch(a.RecordBatches)
	return err == nil && b.PartitionLeaderEpoch() == epoch
}
