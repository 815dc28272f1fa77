// Package fetchsession is the client's side of a fetch session (KIP-227), in which requests and answers name only the
// partitions that have changed. It does no I/O and reads no clock.
//
// The rules follow Kafka's FetchSession.scala. A broker reads every partition of the session for every request. It
// omits one that has no records, no error and no diverging epoch, and whose high watermark and log start are those of
// its last answer (CachedPartition.maybeUpdateResponseData). An omission thus confirms these two offsets. It says
// nothing about the last stable offset, so a session lasts only while that equals the high watermark everywhere.
//
// The caller can leave a partition that is at its end in the session's keeping ([Session.Keep]). It is then part of
// every request, and costs no work here until an answer has news of it.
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
	topicIDsFrom = 13 // the first one that names topics by id
)

// Lifetime is how long a session is used. It bounds the harm if a server that is not Kafka omits too much.
const Lifetime = time.Minute

// Partition is what a request asks of one partition.
type Partition struct {
	Topic       string
	TopicID     [16]byte
	Partition   int32
	Offset      int64
	LeaderEpoch int32
	LastEpoch   int32
	MaxBytes    int32
}

// Answer is one partition's part of a Fetch answer.
type Answer = kmsg.FetchResponseTopicPartition

// entry is what the broker has cached for a partition.
type entry struct {
	sent                Partition
	asked, told         uint64 // the numbers of the last request with it, and of the last answer; 0 if there is none
	at                  int    // its index in that request
	high, stable, start int64
	settled             bool // see the function
	kept                bool
	heavy               bool // it is in Session.heavy
	light               bool // the broker has it without its last epoch
}

func (e *entry) key() partkey.Key { return partkey.Of(e.sent.Topic, e.sent.Partition) }

// Session builds the requests to one broker and reads their answers. The zero value is ready for use. It is not safe
// for concurrent use.
type Session struct {
	// Off makes every request a full one that leaves no session on the broker.
	Off bool

	id, epoch int32 // of the last request; the epoch of a full one is 0
	inStep    bool  // the next request may be incremental
	version   int16
	began     time.Time
	request   uint64 // counts requests from 1
	entries   map[partkey.Key]*entry
	names     map[[16]byte]string
	wanted    []*entry // of the last request
	loose     []*entry // these leave the session unless the next request wants them

	keeping
}

// Fill writes the session's fields and the partitions into req, whose version is set. want lists all partitions to be
// read, but for those that are kept. The request is a full one unless the previous one has had a flawless answer.
func (s *Session) Fill(req *kmsg.FetchRequest, want []Partition, now time.Time) {
	s.request++
	same := s.match(want)
	full := s.needsFull(req, same, now)
	s.inStep = false
	s.version = req.Version
	if full {
		s.epoch = 0
		s.began = now
		clear(s.names)
	} else {
		s.epoch = s.epoch%math.MaxInt32 + 1
	}
	// a full request closes the session that it names
	req.SessionID = s.id
	req.SessionEpoch = s.epoch
	if s.Off || req.Version < sessionsFrom {
		req.SessionID = 0
		req.SessionEpoch = -1
	}
	for i, e := range s.wanted {
		if full {
			e.told = 0
		}
		if e.told == 0 || e.sent != want[i] || e.light {
			e.sent = want[i]
			e.light = false
			s.add(req, &e.sent)
		}
	}
	s.forget(req)
	if full {
		s.addKept(req, now)
	} else {
		s.lighten(req, now)
	}
}

// needsFull reports whether the next request must begin a new session. same is false if a partition has another topic id or leader epoch.
func (s *Session) needsFull(req *kmsg.FetchRequest, same bool, now time.Time) bool {
	switch {
	case !s.inStep:
		return true // There is no session, the last response is missing, or it had a partition that was not [settled].
	case !same:
		return true // The broker's cached offsets may be about another log, so an omission would prove nothing.
	case req.Version != s.version:
		return true // The session was begun with another version of Fetch.
	}
	return now.Sub(s.began) >= Lifetime
}

// match finds or makes the partitions' entries. It returns false if one may now have another log, whose high watermark
// could equal the cached one by chance.
func (s *Session) match(want []Partition) (same bool) {
	if s.entries == nil {
		s.entries = map[partkey.Key]*entry{}
		s.names = map[[16]byte]string{}
	}
	same = true
	s.loose = append(s.loose, s.wanted...)
	s.wanted = s.wanted[:0]
	for i := range want {
		p := &want[i]
		k := partkey.Of(p.Topic, p.Partition)
		e := s.entries[k]
		if e == nil {
			e = &entry{}
			s.entries[k] = e
			s.sorted = nil
		} else if e.sent.TopicID != p.TopicID || e.sent.LeaderEpoch != p.LeaderEpoch {
			same = false
		}
		s.want(e)
	}
	return same
}

// want gives an entry the next index of the newest request.
func (s *Session) want(e *entry) {
	s.setKept(e, false)
	e.asked = s.request
	e.at = len(s.wanted)
	s.wanted = append(s.wanted, e)
}

// add may name a topic twice, because brokers fill an answer in the order of the request.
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

// forget takes the partitions that are no longer wanted out of the session.
func (s *Session) forget(req *kmsg.FetchRequest) {
	var topics map[Partition][]int32
	for _, e := range s.loose {
		if e.asked == s.request || e.kept || s.entries[e.key()] != e {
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
	clear(s.loose)
	s.loose = s.loose[:0]
	for t, ps := range topics {
		req.ForgottenTopics = append(req.ForgottenTopics, kmsg.FetchRequestForgottenTopic{
			Topic:      t.Topic,
			TopicID:    t.TopicID,
			Partitions: ps,
		})
	}
}

// Lost reports whether resp says only that the broker has dropped the session, as it does to make room for another.
// The caller then sends its next request at once.
func (s *Session) Lost(resp *kmsg.FetchResponse) bool {
	switch resp.ErrorCode {
	case kerr.FetchSessionIDNotFound.Code, kerr.InvalidFetchSessionEpoch.Code, kerr.FetchSessionTopicIDError.Code:
		return s.epoch > 0
	case 0:
		return s.epoch > 0 && resp.SessionID != s.id
	}
	return false
}

// Read takes in an answer that has no error code and is not [Session.Lost]. It calls each for every partition in it,
// with the partition's index in the request. A kept partition is passed over, unless the answer has news of it or should
// have named it. It is then no longer kept, and gets the next index after those that were wanted ([Session.Asked]).
func (s *Session) Read(resp *kmsg.FetchResponse, each func(i int, a *Answer)) error {
	s.id = resp.SessionID // 0 if the broker's cache is full; the next request asks again
	inStep := s.id != 0 && !s.Off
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
			// The caller hears of every partition that it has asked for, but of an idle one that the session keeps only if it has changed.
			news := !e.kept || e.changedBy(a)
			e.told = s.request
			e.high = a.HighWatermark
			e.stable = a.LastStableOffset
			e.start = a.LogStartOffset
			e.settled = settled(a)
			inStep = inStep && e.settled
			if !news {
				continue
			}
			if e.kept {
				s.want(e)
			}
			if e.light && !continues(a, e.sent.LastEpoch) {
				a.RecordBatches = nil // the next request has the last epoch again
			}
			each(e.at, a)
		}
	}
	if s.epoch == 0 {
		s.wantUntold()
	}
	s.inStep = inStep
	return nil
}

// changedBy reports whether a response says more about the partition than its omission would have.
func (e *entry) changedBy(a *Answer) bool {
	if len(a.RecordBatches) > 0 || !settled(a) {
		return true // It has records, an error, a diverging epoch or an open transaction.
	}
	return a.HighWatermark != e.high || a.LogStartOffset != e.start
}

// settled reports whether a later omission of the partition would repeat all that a says.
func settled(a *Answer) bool {
	switch {
	case a.ErrorCode != 0:
		return false // An omission stands for a partition without an error.
	case a.DivergingEpoch.Epoch >= 0 || a.DivergingEpoch.EndOffset >= 0:
		return false // An omission stands for a partition without a diverging epoch.
	}
	// An omission says nothing about the last stable offset, so that must equal the high watermark.
	return a.HighWatermark >= 0 && a.LastStableOffset == a.HighWatermark
}

// Unchanged returns what the last answer has said about partition i of the request by omitting it. ok is false if the
// omission says nothing. Don't call it after a throttled answer, which omits everything.
func (s *Session) Unchanged(i int) (a Answer, ok bool) {
	e := s.wanted[i]
	if e.told == 0 || e.told == s.request {
		return a, false
	}
	a = kmsg.NewFetchResponseTopicPartition()
	a.Partition = e.sent.Partition
	a.HighWatermark = e.high
	a.LastStableOffset = e.stable
	a.LogStartOffset = e.start
	return a, true
}
