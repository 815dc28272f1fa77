package virtual

import (
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// This file supports fetching from followers (KIP-392). The leader refers a client to the replica in the client's rack. That follower
// serves Fetch, but neither ListOffsets nor OffsetForLeaderEpoch, and its log may lag. So on a follower the proxy serves records, but never
// decides that an offset is out of range or has diverged. Instead, it refers the client back to the leader, which then serves the client
// for a while.

// stayWithLeader is how long the leader serves a client that came back from a
// follower.
const stayWithLeader = time.Minute

// followerReferral is one connection's state for fetching one partition from a follower (KIP-392). The proxy uses it to detect that a
// referral to a follower didn't help the client, and then keeps the client on the leader for a while.
type followerReferral struct {
	follower  bool      // the broker behind this connection does not lead the partition
	at        time.Time // when the client was last referred to a follower
	offset    int64     // the client's fetch offset at that time
	stayUntil time.Time // until this time, the client's rack is not sent to the broker
}

// replicaBounds finds the log start and end on a broker that may be a follower. It tries ListOffsets first. A follower refuses that
// request, so replicaBounds then takes the bounds from a Fetch response. That Fetch reads at the last known end of the mirrored records or,
// if that fails, at the follower's log start.
func (f *fetch) replicaBounds(p *fetchPart, r *logReader, cb func(code int16)) {
	r.bounds(func(code int16) {
		follower := code == kerr.NotLeaderForPartition.Code && f.q.Version > lastFetchFromLeader
		f.x.State().cursor(p.partKey, p.log).referral.follower = follower
		if !follower {
			cb(code)
			return
		}
		r.boundsAt(p.log, confirmedEnd(p.log), func(code int16) {
			if code == 0 {
				cb(0)
				return
			}
			r.listOffsetAs(anyReplica, protocol.TimestampEarliest, func(start int64, _ int32, code int16) {
				if code != 0 {
					cb(retryLater)
					return
				}
				r.boundsAt(p.log, start, cb)
			})
		})
	})
}

// anyReplica is the replica id for which a follower serves ListOffsets (ListOffsetsRequest.DEBUGGING_REPLICA_ID).
const anyReplica = -2

// boundsAt reads a follower's log start and high watermark from the response to a Fetch at the given broker offset.
func (r *logReader) boundsAt(p *ledger.Partition, at int64, cb func(code int16)) {
	r.fetch(physicalRead{from: at, maxBytes: probeBytes, version: lastFetchByName}, func(c readResult) {
		if c.code != 0 || c.start < 0 || c.hw < c.start {
			cb(retryLater)
			return
		}
		r.start = c.start
		r.end = limitToVisible(p, c.hw)
		r.hasBounds = true
		r.private = newPartitionIndex(spanVersionOf(p), -1)
		cb(0)
	})
}

// rack returns the client's rack for the request to the broker. It returns "" while any partition must be read from the leader.
func (f *fetch) rack() string {
	if f.q.Rack == "" {
		return ""
	}
	now := f.h.now()
	for _, p := range f.parts {
		if c := f.x.State().cursors[p.partKey]; c != nil && now.Before(c.referral.stayUntil) {
			return ""
		}
	}
	return f.q.Rack
}

// passReferral passes the leader's preferred read replica on to the client (KIP-392). But a client may have just come back from that
// follower, or may have made no progress there, for example because the follower lags. passReferral keeps such a client on the leader
// instead.
func (f *fetch) passReferral(p *fetchPart, raw protocol.FetchPartition) {
	c := f.x.State().cursor(p.partKey, p.log)
	now := f.h.now()
	r := &c.referral
	cameBack := !r.at.IsZero() && (r.offset == p.offset || now.Sub(r.at) < stayWithLeader)
	if cameBack && f.q.Rack != "" && !now.Before(r.stayUntil) {
		r.at = time.Time{}
		r.stayUntil = now.Add(stayWithLeader)
		p.fail(0)
		p.absent = true
		p.outcome = outRetry
		return
	}
	r.at = now
	r.offset = p.offset
	p.fail(0)
	p.response.PreferredReplica = raw.PreferredReplica
	p.setWatermarks(raw, batchSelection{}, -1, c.seen)
}

// referBack sends a client that fetches from a follower (KIP-392) back to the leader. It replaces each of the proxy's retriable errors with
// a response that names the leader as the preferred read replica. After a mere error, franz-go would stay with the follower for 30 minutes,
// unless the leader changes.
func (f *fetch) referBack(done func()) {
	stuck := f.stuckParts()
	_, hi, ok := f.x.UpstreamVersion(protocol.KeyMetadata)
	harmless := ok && hi >= 4 // Below version 4, a Metadata request may create topics.
	if len(stuck) == 0 || !harmless || isThrottled(f.x) {
		// No partition needs its leader, or the leader can't be requested from the broker now, for example because the broker is throttling
		// this connection.
		done()
		return
	}

	q := kmsg.NewPtrMetadataRequest()
	q.Version = min(hi, 9)
	q.AllowAutoTopicCreation = false
	named := map[string]bool{}
	for k := range stuck {
		if !named[k.Topic] {
			named[k.Topic] = true
			q.Topics = append(q.Topics, kmsg.MetadataRequestTopic{Topic: &k.Topic})
		}
	}
	sendRequest(f.x, q, func(resp *kmsg.MetadataResponse) {
		for _, t := range resp.Topics {
			if t.Topic == nil {
				continue
			}
			for _, a := range t.Partitions {
				if p := stuck[partkey.Of(*t.Topic, a.Partition)]; p != nil && a.Leader >= 0 && a.Leader != f.x.BrokerID() {
					p.fail(0)
					p.response.PreferredReplica = a.Leader
				}
			}
		}
		done()
	})
}

// stuckParts returns the partitions to which the proxy itself has given a retriable error, if this broker may be only a follower. A retry
// on a follower would fail again. Some of the proxy's checks need ListOffsets or OffsetForLeaderEpoch, and a follower refuses both.
func (f *fetch) stuckParts() (stuck map[partkey.Key]*fetchPart) {
	for _, p := range f.parts {
		switch {
		case p.log == nil || p.absent:
			continue // The proxy has no usable ledger entry for the partition, or the response omits the partition.
		case p.brokerError:
			continue // The error is the broker's own, so the client gets it unchanged.
		case p.outcome != outRespond || p.response.ErrorCode != retryLater:
			continue // The partition doesn't get NOT_LEADER_OR_FOLLOWER (retryLater), so its client is not stuck.
		}

		// The broker may be a follower in two cases: the client has sent its rack, or the broker has refused a look-up on this connection
		// with NOT_LEADER_OR_FOLLOWER.
		c := f.x.State().cursors[p.partKey]
		if f.q.Rack != "" || (c != nil && c.referral.follower) {
			if stuck == nil {
				stuck = map[partkey.Key]*fetchPart{}
			}
			stuck[p.partKey] = p
		}
	}
	return stuck
}
