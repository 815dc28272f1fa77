// Package fetchsession implements the client's side of a fetch session (KIP-227), in which requests and responses contain only the
// partitions that have changed. It does no I/O and reads no clock.
//
// The rules follow Kafka's FetchSession.scala. A broker reads every partition of the session for every request. It omits a partition from
// the response on two conditions (CachedPartition.maybeUpdateResponseData). The partition must have no records, no error and no diverging
// epoch. And its high watermark and log start offset must be the same as in the last response.
//
// An omission thus confirms these two offsets, but says nothing about the last stable offset. So a session is continued only while the last
// stable offset of every partition equals its high watermark.
//
// The caller can mark a partition that has no new records as idle ([Session.MarkIdle]). An idle partition stays in the session, and causes
// no work in this package until a response reports a change in it.
package fetchsession

import (
	"fmt"
	"math"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
)

const (
	sessionsFrom = 7  // the first version of Fetch with sessions
	topicIDsFrom = 13 // the first version of Fetch that identifies topics by id
)

// Lifetime is how long a session is used before a full request begins a new one. It limits the harm if a server other than Kafka omits
// partitions that have changed.
const Lifetime = time.Minute

// Partition holds the parameters of a Fetch request for one partition, such as the offset, the leader epochs and the size limit.
type Partition struct {
	Topic       string
	TopicID     [16]byte
	Partition   int32
	Offset      int64
	LeaderEpoch int32
	LastEpoch   int32
	MaxBytes    int32
}

// PartitionResponse is one partition's part of a Fetch response.
type PartitionResponse = kmsg.FetchResponseTopicPartition

// cachedPartition is the client's copy of what the broker has cached for one partition of a fetch session: the last request's parameters,
// and the last response's offsets. It is used to build incremental requests, and to interpret omissions.
type cachedPartition struct {
	sent Partition
	// lastRequest is the number of the last request for which the partition was in Session.wanted. lastResponse is the number of the last
	// request whose response contained the partition. 0 means none.
	lastRequest, lastResponse uint64
	index                     int // the partition's index in the request lastRequest
	high, stable, start       int64
	// confirmable is true if a later response can confirm the last response's values by omitting the partition.
	confirmable  bool
	idle         bool
	dropQueued   bool // the partition is in Session.withLastEpoch
	epochDropped bool // the broker has cached the partition without its LastFetchedEpoch
}

func (e *cachedPartition) key() partkey.Key { return partkey.Of(e.sent.Topic, e.sent.Partition) }

// Session is the client's side of an incremental fetch session (KIP-227) with one broker. It builds the Fetch requests, and reads their
// responses. The zero value is ready for use. A Session is not safe for concurrent use.
type Session struct {
	// Disabled makes every request a full request that creates no session on the broker.
	Disabled bool

	id, epoch     int32 // as sent in the last request; a full request has epoch 0
	incrementalOK bool  // the next request may be incremental
	version       int16
	began         time.Time
	request       uint64 // the number of the last request, counting from 1
	entries       map[partkey.Key]*cachedPartition
	names         map[[16]byte]string
	// wanted holds the partitions that the caller passed to the last BuildRequest, in the same order. Read appends the idle partitions that
	// have changed.
	wanted []*cachedPartition
	// toForget holds partitions that the next request will remove from the session, unless the caller passes them to BuildRequest again.
	toForget []*cachedPartition

	idlePartitions
}

// BuildRequest writes the session's fields and the partitions into req, whose version must be set. want lists all partitions to read,
// except for those marked with [Session.MarkIdle].
//
// The request is incremental only if the previous request got a response without errors or diverging epochs. That response must also show
// no open transaction, because an incremental response omits a partition even if its last stable offset has changed.
func (s *Session) BuildRequest(req *kmsg.FetchRequest, want []Partition, now time.Time) {
	s.request++
	same := s.match(want)
	full := s.needsFull(req, same, now)
	s.incrementalOK = false
	s.version = req.Version
	if full {
		s.epoch = 0
		s.began = now
		clear(s.names)
	} else {
		s.epoch = s.epoch%math.MaxInt32 + 1
	}
	// A full request with a session id also closes that session on the broker.
	req.SessionID = s.id
	req.SessionEpoch = s.epoch
	if s.Disabled || req.Version < sessionsFrom {
		req.SessionID = 0
		req.SessionEpoch = -1
	}
	for i, e := range s.wanted {
		if full {
			e.lastResponse = 0
		}
		if e.lastResponse == 0 || e.sent != want[i] || e.epochDropped {
			e.sent = want[i]
			e.epochDropped = false
			s.add(req, &e.sent)
		}
	}
	s.forget(req)
	if full {
		s.addIdle(req, now)
	} else {
		s.dropLastEpochs(req, now)
	}
}

// needsFull reports whether the next request must be a full request, which begins a new session. same is false if a partition's topic id or
// leader epoch has changed.
func (s *Session) needsFull(req *kmsg.FetchRequest, same bool, now time.Time) bool {
	switch {
	case !s.incrementalOK:
		// There is no session, or the last response is missing. Or that response had a partition with an error, a diverging epoch or an
		// open transaction. An incremental response might not show when that changes.
		return true
	case !same:
		// A partition may have a different log now. If its offsets equalled the old log's by chance, an incremental response would omit it
		// as unchanged.
		return true
	case req.Version != s.version:
		return true // The session was begun with another version of Fetch.
	}
	return now.Sub(s.began) >= Lifetime
}

// match sets s.wanted to the partitions in want, and adds any new ones to s.entries. It returns false if a partition's topic id or leader
// epoch has changed. The partition may then have a different log. If that log had the same high watermark by chance, an incremental
// response would omit the partition as unchanged.
func (s *Session) match(want []Partition) (same bool) {
	if s.entries == nil {
		s.entries = map[partkey.Key]*cachedPartition{}
		s.names = map[[16]byte]string{}
	}
	same = true
	s.toForget = append(s.toForget, s.wanted...)
	s.wanted = s.wanted[:0]
	for i := range want {
		p := &want[i]
		k := partkey.Of(p.Topic, p.Partition)
		e := s.entries[k]
		if e == nil {
			e = &cachedPartition{}
			s.entries[k] = e
			s.sorted = nil
		} else if e.sent.TopicID != p.TopicID || e.sent.LeaderEpoch != p.LeaderEpoch {
			same = false
		}
		s.want(e)
	}
	return same
}

// want appends e to s.wanted, the list of partitions whose responses are passed to the caller. It also clears e's idle mark.
func (s *Session) want(e *cachedPartition) {
	s.setIdle(e, false)
	e.lastRequest = s.request
	e.index = len(s.wanted)
	s.wanted = append(s.wanted, e)
}

// add appends a partition to req. A topic may thus appear twice in req. The partitions are not regrouped by topic, because brokers fill a
// response in the order of the request.
func (s *Session) add(req *kmsg.FetchRequest, p *Partition) {
	n := len(req.Topics)
	if n == 0 || req.Topics[n-1].Topic != p.Topic || req.Topics[n-1].TopicID != p.TopicID {
		req.Topics = append(req.Topics, kmsg.FetchRequestTopic{Topic: p.Topic, TopicID: p.TopicID})
		s.names[p.TopicID] = p.Topic
		n++
	}
	rp := kmsg.NewFetchRequestTopicPartition()
	rp.Partition = p.Partition
	rp.CurrentLeaderEpoch = p.LeaderEpoch
	rp.FetchOffset = p.Offset
	rp.LastFetchedEpoch = p.LastEpoch
	rp.PartitionMaxBytes = p.MaxBytes
	req.Topics[n-1].Partitions = append(req.Topics[n-1].Partitions, rp)
}

// forget removes the partitions that are no longer wanted from the session.
func (s *Session) forget(req *kmsg.FetchRequest) {
	var topics map[Partition][]int32
	for _, e := range s.toForget {
		if e.lastRequest == s.request || e.idle || s.entries[e.key()] != e {
			continue
		}
		delete(s.entries, e.key())
		s.sorted = nil
		if s.epoch > 0 {
			if topics == nil {
				topics = map[Partition][]int32{}
			}
			t := Partition{Topic: e.sent.Topic, TopicID: e.sent.TopicID}
			topics[t] = append(topics[t], e.sent.Partition)
		}
	}
	clear(s.toForget)
	s.toForget = s.toForget[:0]
	for t, ps := range topics {
		req.ForgottenTopics = append(req.ForgottenTopics, kmsg.FetchRequestForgottenTopic{
			Topic:      t.Topic,
			TopicID:    t.TopicID,
			Partitions: ps,
		})
	}
}

// Lost reports whether resp only says that the broker has dropped the session, which a broker does to make room for another session. The
// caller should then send its next request at once.
func (s *Session) Lost(resp *kmsg.FetchResponse) bool {
	switch resp.ErrorCode {
	case kerr.FetchSessionIDNotFound.Code, kerr.InvalidFetchSessionEpoch.Code, kerr.FetchSessionTopicIDError.Code:
		return s.epoch > 0
	case 0:
		return s.epoch > 0 && resp.SessionID != s.id
	}
	return false
}

// Read processes a response that has no error code, and for which [Session.Lost] is false. It calls the given function for every partition
// in the response, with the partition's index in the request.
//
// Partitions that were marked with [Session.MarkIdle] are normally skipped. Such a partition loses its mark if the response shows a change
// in it, or if a full response omits it. It then gets a new index, after those of the requested partitions ([Session.Requested]).
func (s *Session) Read(resp *kmsg.FetchResponse, each func(i int, a *PartitionResponse)) error {
	s.id = resp.SessionID // The id is 0 if the broker's session cache is full. The next request then tries again to create a session.
	incrementalOK := s.id != 0 && !s.Disabled
	for i := range resp.Topics {
		t := &resp.Topics[i]
		name := t.Topic
		if s.version >= topicIDsFrom {
			name = s.names[t.TopicID]
		}
		for j := range t.Partitions {
			a := &t.Partitions[j]
			e := s.entries[partkey.Of(name, a.Partition)]
			if e == nil {
				return fmt.Errorf("the Fetch answer names %s/%d, which was not asked for", name, a.Partition)
			}
			// A partition that the caller has listed is always reported. An idle partition is reported only if it has changed.
			report := !e.idle || e.changedBy(a)
			e.lastResponse = s.request
			e.high = a.HighWatermark
			e.stable = a.LastStableOffset
			e.start = a.LogStartOffset
			e.confirmable = confirmable(a)
			incrementalOK = incrementalOK && e.confirmable
			if !report {
				continue
			}
			if e.idle {
				s.want(e)
			}
			if e.epochDropped && !beginsWithEpoch(a, e.sent.LastEpoch) {
				// This Fetch had no LastFetchedEpoch, so the broker has not checked whether the logs have diverged. The records don't begin
				// with the last fetched epoch, so they are discarded. The next request fetches them again, with that check.
				a.RecordBatches = nil
			}
			each(e.index, a)
		}
	}
	if s.epoch == 0 {
		s.wantOmitted()
	}
	s.incrementalOK = incrementalOK
	return nil
}

// changedBy reports whether a partition's response has anything new compared with the cached state e, such as records or a different high
// watermark.
func (e *cachedPartition) changedBy(a *PartitionResponse) bool {
	if len(a.RecordBatches) > 0 || !confirmable(a) {
		return true // The partition has records, an error, a diverging epoch or an open transaction.
	}
	return a.HighWatermark != e.high || a.LogStartOffset != e.start
}

// confirmable reports whether a later response that omits the partition would imply that all values in the response a are unchanged.
func confirmable(a *PartitionResponse) bool {
	switch {
	case a.ErrorCode != 0:
		return false // An omission means that the partition has no error.
	case a.DivergingEpoch.Epoch >= 0 || a.DivergingEpoch.EndOffset >= 0:
		return false // An omission means that the partition has no diverging epoch.
	}
	// A broker omits a partition even if its last stable offset has changed. But if the last stable offset has reached the high watermark,
	// it can't advance unless the high watermark does too.
	return a.HighWatermark >= 0 && a.LastStableOffset == a.HighWatermark
}

// Unchanged returns the response that the broker has implied for partition i of the request, by omitting the partition from the last
// response. ok is false if the partition was not omitted, or if the omission implies nothing. Don't call Unchanged after a throttled
// response, which omits all partitions.
func (s *Session) Unchanged(i int) (a PartitionResponse, ok bool) {
	e := s.wanted[i]
	if e.lastResponse == 0 || e.lastResponse == s.request {
		return a, false
	}
	a = kmsg.NewFetchResponseTopicPartition()
	a.Partition = e.sent.Partition
	a.HighWatermark = e.high
	a.LastStableOffset = e.stable
	a.LogStartOffset = e.start
	return a, true
}
