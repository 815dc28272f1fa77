package engine

import (
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// fakeSessions is a fake broker's cache of fetch sessions. fakeBroker.mu guards it.
type fakeSessions struct {
	byID     map[int32]*fakeSession
	opened   int32
	full     bool // there is no room for another session
	throttle bool // every response is that of an exceeded quota

	requests, named, answered int // Fetches, and the partitions on the wire in each direction
}

type fakeSession struct {
	id, epoch int32
	parts     []*cachedPart
}

type cachedKey struct {
	topic     string
	id        [16]byte
	partition int32
}

type cachedPart struct {
	cachedKey
	asked       kmsg.FetchRequestTopicPartition
	high, start int64
}

func (s *fakeSession) index(k cachedKey) int {
	return slices.IndexFunc(s.parts, func(c *cachedPart) bool { return c.cachedKey == k })
}

// fetchInSession shows the rest of the broker, hooks included, a full request.
func (b *fakeBroker) fetchInSession(r *kmsg.FetchRequest) (kmsg.Response, error) {
	b.mu.Lock()
	s, code := b.sessions.expand(r)
	b.mu.Unlock()
	if code != 0 {
		return &kmsg.FetchResponse{ErrorCode: code}, nil
	}
	resp, err := b.fetch(r)
	if err != nil {
		return nil, err
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.sessions.throttle {
		resp.Topics, resp.ThrottleMillis = nil, 1
	}
	if s != nil {
		s.prune(resp, r.SessionEpoch > 0)
	}
	for _, t := range resp.Topics {
		b.sessions.answered += len(t.Partitions)
	}
	return resp, nil
}

func (c *fakeSessions) expand(r *kmsg.FetchRequest) (s *fakeSession, code int16) {
	c.requests++
	for _, t := range r.Topics {
		c.named += len(t.Partitions)
	}
	s = c.byID[r.SessionID]
	switch {
	case r.SessionEpoch <= 0:
		delete(c.byID, r.SessionID)
		if r.SessionEpoch < 0 || c.full || c.throttle {
			return nil, 0
		}
		c.opened++
		if c.byID == nil {
			c.byID = map[int32]*fakeSession{}
		}
		s = &fakeSession{id: c.opened}
		c.byID[s.id] = s
	case s == nil:
		return nil, kerr.FetchSessionIDNotFound.Code
	case s.epoch != r.SessionEpoch:
		return nil, kerr.InvalidFetchSessionEpoch.Code
	}
	s.epoch++
	for _, t := range r.Topics {
		for _, p := range t.Partitions {
			k := cachedKey{t.Topic, t.TopicID, p.Partition}
			if i := s.index(k); i >= 0 {
				s.parts[i].asked = p
			} else {
				s.parts = append(s.parts, &cachedPart{k, p, -1, -1})
			}
		}
	}
	for _, t := range r.ForgottenTopics {
		for _, p := range t.Partitions {
			s.parts = slices.DeleteFunc(s.parts, func(c *cachedPart) bool { return c.cachedKey == cachedKey{t.Topic, t.TopicID, p} })
		}
	}
	r.Topics = nil
	for i, p := range s.parts {
		if i == 0 || s.parts[i-1].topic != p.topic || s.parts[i-1].id != p.id {
			r.Topics = append(r.Topics, kmsg.FetchRequestTopic{Topic: p.topic, TopicID: p.id})
		}
		t := &r.Topics[len(r.Topics)-1]
		t.Partitions = append(t.Partitions, p.asked)
	}
	return s, 0
}

// prune omits what has not changed. Like Kafka, it doesn't look at the last stable offset.
func (s *fakeSession) prune(resp *kmsg.FetchResponse, incremental bool) {
	resp.SessionID = s.id
	for i := range resp.Topics {
		t := &resp.Topics[i]
		t.Partitions = slices.DeleteFunc(t.Partitions, func(a kmsg.FetchResponseTopicPartition) bool {
			at := s.index(cachedKey{t.Topic, t.TopicID, a.Partition})
			c := s.parts[at]
			same := c.high == a.HighWatermark && c.start == a.LogStartOffset && a.ErrorCode == 0 && a.DivergingEpoch.EndOffset < 0
			c.high, c.start = a.HighWatermark, a.LogStartOffset
			if incremental && len(a.RecordBatches) > 0 {
				s.parts = append(slices.Delete(s.parts, at, at+1), c)
				return false
			}
			return incremental && same
		})
	}
}
