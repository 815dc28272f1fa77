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

// idlePartitions is the part of a fetch session's state that tracks idle partitions. These partitions have no new records, and stay in the
// session without the caller listing them for every request.
type idlePartitions struct {
	numIdle      int
	numWithoutID int // the number of idle partitions without a topic id
	// sorted caches all partitions of the session, idle or not, in the order of a full request. It is reset to nil when a partition is
	// added or removed.
	sorted []*cachedPartition

	// withLastEpoch lists the idle partitions that were last sent with a LastFetchedEpoch. The broker checks that epoch again for every
	// request, so dropLastEpochs later sends them without it.
	withLastEpoch   []*cachedPartition
	lastDropAt      time.Time // when dropLastEpochs last ran, or the last full request was built
	lastDropRequest uint64    // the number of the request at that time
}

// AtEnd reports whether partition i of the request has no records at or beyond its fetch offset, according to the newest response about the
// partition.
func (s *Session) AtEnd(i int) bool {
	e := s.wanted[i]
	return e.lastResponse != 0 && e.confirmable && e.high == e.sent.Offset
}

// MarkIdle marks a partition as idle: it stays in the fetch session, although the caller no longer passes it to [Session.BuildRequest]. i
// is the partition's index in the newest request, and [Session.AtEnd] must be true for it.
//
// The partition stays idle until the caller passes it again or calls [Session.UnmarkIdle], or until [Session.Read] reports a change in it.
// Until then, each response that is not throttled confirms that the partition is unchanged.
func (s *Session) MarkIdle(i int) { s.setIdle(s.wanted[i], true) }

// UnmarkIdle undoes [Session.MarkIdle] for a partition, if the partition is idle.
func (s *Session) UnmarkIdle(k partkey.Key) {
	if e := s.entries[k]; e != nil && e.idle {
		s.setIdle(e, false)
		s.toForget = append(s.toForget, e)
	}
}

// NumIdle returns the number of idle partitions.
func (s *Session) NumIdle() int { return s.numIdle }

// Len returns the number of partitions that [Session.Requested] can return. These are the partitions that the caller passed to the last
// [Session.BuildRequest]. They are followed by any partitions that were marked as idle, and for which the response showed a change.
func (s *Session) Len() int { return len(s.wanted) }

// Requested returns partition i of the newest request.
func (s *Session) Requested(i int) Partition { return s.wanted[i].sent }

// MaxVersion returns the highest version of Fetch that can be used for the partitions in want and the idle partitions. Newer versions need
// a topic id for every partition.
func (s *Session) MaxVersion(want []Partition) int16 {
	if s.numWithoutID > 0 || slices.ContainsFunc(want, func(p Partition) bool { return p.TopicID == [16]byte{} }) {
		return topicIDsFrom - 1
	}
	return protocol.MaxVersion(protocol.KeyFetch)
}

func (s *Session) setIdle(e *cachedPartition, idle bool) {
	if e.idle == idle {
		return
	}
	by := -1
	e.idle = idle
	if idle {
		by = 1
		s.queueEpochDrop(e)
	}
	s.numIdle += by
	if e.sent.TopicID == [16]byte{} {
		s.numWithoutID += by
	}
}

// addIdle adds the idle partitions to a full request.
func (s *Session) addIdle(req *kmsg.FetchRequest, now time.Time) {
	for _, e := range s.withLastEpoch {
		e.dropQueued = false
	}
	s.withLastEpoch = nil
	s.lastDropAt = now
	s.lastDropRequest = s.request
	if s.numIdle == 0 {
		return
	}
	if s.sorted == nil {
		s.sorted = slices.SortedFunc(maps.Values(s.entries), func(a, b *cachedPartition) int {
			return cmp.Or(cmp.Compare(a.sent.Topic, b.sent.Topic), cmp.Compare(a.sent.Partition, b.sent.Partition))
		})
	}
	for _, e := range s.sorted {
		if e.idle {
			e.lastResponse = 0
			e.epochDropped = false
			s.queueEpochDrop(e)
			s.add(req, &e.sent)
		}
	}
}

// wantOmitted handles partitions that the caller has marked as idle, and that are missing from a full response. It removes the mark, so
// that the caller deals with them again. An omission means "unchanged" only in an incremental response.
func (s *Session) wantOmitted() {
	for _, e := range s.sorted {
		if e.idle && e.lastResponse == 0 {
			s.want(e)
		}
	}
}

// A broker checks the LastFetchedEpoch of every partition in a session several times for each request, which is wasted work for idle
// partitions. Once a leader has accepted the LastFetchedEpoch, the CurrentLeaderEpoch is enough to detect a truncation, because only a new
// leader truncates a log. So a partition that has been idle for dropEpochEvery is sent without its LastFetchedEpoch.
//
// If records then arrive whose leader epoch differs from the last fetched batch's, they are fetched again with the LastFetchedEpoch. Each
// full request has the LastFetchedEpoch too.
const (
	dropEpochEvery = 5 * time.Second
	lastEpochFrom  = 12 // the first version of Fetch with LastFetchedEpoch
)

// queueEpochDrop adds an idle partition to s.withLastEpoch, so that dropLastEpochs later sends the partition without its LastFetchedEpoch.
func (s *Session) queueEpochDrop(e *cachedPartition) {
	if e.dropQueued {
		return // The partition is in the list already.
	}
	// Dropping the LastFetchedEpoch saves the broker work. But it may be dropped only if the request has a CurrentLeaderEpoch, because one
	// of the two must reveal that a new leader has truncated the log.
	if e.sent.LastEpoch >= 0 && e.sent.LeaderEpoch >= 0 && s.version >= lastEpochFrom {
		e.dropQueued = true
		s.withLastEpoch = append(s.withLastEpoch, e)
	}
}

// dropLastEpochs makes the broker forget the LastFetchedEpoch of idle partitions, so that the broker needn't check it for every request. To
// do so, it lists these partitions in req with a LastFetchedEpoch of -1. It acts at most once in dropEpochEvery, and only on partitions
// that have been idle since the last time.
func (s *Session) dropLastEpochs(req *kmsg.FetchRequest, now time.Time) {
	if now.Sub(s.lastDropAt) < dropEpochEvery {
		return
	}
	s.withLastEpoch = slices.DeleteFunc(s.withLastEpoch, func(e *cachedPartition) bool {
		e.dropQueued = e.idle && e.lastRequest > s.lastDropRequest
		if e.idle && !e.dropQueued {
			p := e.sent
			p.LastEpoch = -1
			e.epochDropped = true
			s.add(req, &p)
		}
		return !e.dropQueued
	})
	s.lastDropAt = now
	s.lastDropRequest = s.request
}

// beginsWithEpoch reports whether the first batch of a response has the given leader epoch. The caller passes the epoch of the last batch
// that it fetched before. If the two are equal, the source's log still has all the records that were fetched earlier.
func beginsWithEpoch(a *PartitionResponse, epoch int32) bool {
	b, _, err := protocol.NextBatch(a.RecordBatches)
	return err == nil && b.PartitionLeaderEpoch() == epoch
}
