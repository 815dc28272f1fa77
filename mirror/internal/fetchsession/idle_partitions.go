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
	numWithoutID int                // the number of idle partitions without a topic id
	sorted       []*cachedPartition // all entries in the order of a full request, or nil

	// withLastEpoch lists the idle partitions for which the broker may still have a LastFetchedEpoch cached.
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

// MarkIdle keeps partition i of the request in all further requests, without the caller listing it. [Session.AtEnd] must be true for the
// partition.
//
// The partition stays idle until the caller lists it again or calls [Session.UnmarkIdle], or until [Session.Read] reports it. Until then,
// each response that is not throttled confirms that the partition is unchanged.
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

// Len returns the number of partitions that have an index in the newest request. That includes the idle partitions that [Session.Read] has
// reported since.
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

// wantOmitted ends the idle state of the partitions that are missing from a full response. Only an incremental response confirms a
// partition by omitting it.
func (s *Session) wantOmitted() {
	for _, e := range s.sorted {
		if e.idle && e.lastResponse == 0 {
			s.want(e)
		}
	}
}

// A broker looks up a partition's LastFetchedEpoch whenever it reads the session, which is several times for each request. Once a leader
// has accepted the LastFetchedEpoch, the CurrentLeaderEpoch is enough to detect a truncation, because only a new leader truncates a log. So
// a partition that has been idle for dropEpochEvery is sent without its LastFetchedEpoch.
//
// If records then arrive with a different epoch, they are fetched again with the LastFetchedEpoch. Each full request has the
// LastFetchedEpoch too.
const (
	dropEpochEvery = 5 * time.Second
	lastEpochFrom  = 12 // the first version of Fetch with LastFetchedEpoch
)

// queueEpochDrop adds an idle partition to s.withLastEpoch, so that dropLastEpochs later sends the partition without its LastFetchedEpoch.
func (s *Session) queueEpochDrop(e *cachedPartition) {
	if e.dropQueued {
		return // The partition is in the list already.
	}
	// If the request has no LastFetchedEpoch, there is nothing to drop. If the request has no CurrentLeaderEpoch, the LastFetchedEpoch must
	// stay. Nothing else would then reveal that a new leader has truncated the log.
	if e.sent.LastEpoch >= 0 && e.sent.LeaderEpoch >= 0 && s.version >= lastEpochFrom {
		e.dropQueued = true
		s.withLastEpoch = append(s.withLastEpoch, e)
	}
}

// dropLastEpochs adds to req the partitions that have been idle since its previous run, without their LastFetchedEpoch. It runs at most
// once in dropEpochEvery.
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

// beginsWithEpoch reports whether the first batch of a response has the given leader epoch. If so, the source's log still has all the
// records that were fetched before that batch.
func beginsWithEpoch(a *PartitionResponse, epoch int32) bool {
	b, _, err := protocol.NextBatch(a.RecordBatches)
	return err == nil && b.PartitionLeaderEpoch() == epoch
}
