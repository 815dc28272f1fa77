package virtual

import (
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// Fetching from followers (KIP-392). The leader refers a client to the replica in
// its rack. That replica answers Fetch, but neither ListOffsets nor
// OffsetForLeaderEpoch, and its log may lag. So the proxy serves records from a
// follower and never decides there that an offset is out of range or has
// diverged. It refers such a client back to the leader, which then keeps it for
// a while.

// stayWithLeader is how long the leader serves a client that came back from a
// follower.
const stayWithLeader = time.Minute

// referral is what one connection knows about the replica that its client reads
// a partition from.
type referral struct {
	follower bool      // the broker behind this connection does not lead the partition
	at       time.Time // when the client was last referred to a follower
	offset   int64     // where it stood then
	stay     time.Time // until then the client's rack is not passed on
}

// replicaBounds is bounds for a broker that may be a follower. A follower's bounds
// come from a Fetch: at the newest offset that the owner has confirmed or, if the
// follower does not have that one, at its log start.
func (f *fetch) replicaBounds(p *fetchPart, r *reader, cb func(code int16)) {
	r.bounds(func(code int16) {
		follower := code == kerr.NotLeaderForPartition.Code && f.q.Version > lastFetchFromLeader
		f.x.State().cursor(p.partKey, p.log).referral.follower = follower
		if !follower {
			cb(code)
			return
		}
		r.boundsAt(p.log, confirmed(p.log), func(code int16) {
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

// anyReplica is the replica id for which a follower answers ListOffsets
// (ListOffsetsRequest.DEBUGGING_REPLICA_ID).
const anyReplica = -2

// boundsAt takes a follower's bounds from a Fetch at physical offset at.
func (r *reader) boundsAt(p *ledger.Partition, at int64, cb func(code int16)) {
	r.fetch(physicalRead{from: at, maxBytes: probeBytes, version: lastFetchByName}, func(c chunk) {
		if c.code != 0 || c.start < 0 || c.hw < c.start {
			cb(retryLater)
			return
		}
		r.start = c.start
		r.end = frozen(p, c.hw)
		r.bounded = true
		r.private = newChart(spansOf(p), -1)
		cb(0)
	})
}

// rack is the rack that the broker is told: none while a partition stays with
// the leader.
func (f *fetch) rack() string {
	if f.q.Rack == "" {
		return ""
	}
	now := f.h.now()
	for _, p := range f.parts {
		if c := f.x.State().cursors[p.partKey]; c != nil && now.Before(c.referral.stay) {
			return ""
		}
	}
	return f.q.Rack
}

// referred passes on the leader's referral to a follower, unless the last one
// did not help.
func (f *fetch) referred(p *fetchPart, raw protocol.FetchPartition) {
	c := f.x.State().cursor(p.partKey, p.log)
	now := f.h.now()
	r := &c.referral
	cameBack := !r.at.IsZero() && (r.offset == p.offset || now.Sub(r.at) < stayWithLeader)
	if cameBack && f.q.Rack != "" && !now.Before(r.stay) {
		r.at = time.Time{}
		r.stay = now.Add(stayWithLeader)
		p.fail(0)
		p.absent = true
		p.outcome = outAgain
		return
	}
	r.at = now
	r.offset = p.offset
	p.fail(0)
	p.answer.PreferredReplica = raw.PreferredReplica
	p.marks(raw, pick{}, -1, c.seen)
}

// referBack turns "try again" on a follower into a referral to the leader. The
// error alone would not move franz-go, which stays with a follower for 30 minutes
// while the leader is the same.
func (f *fetch) referBack(done func()) {
	stuck := f.stuckParts()
	_, hi, ok := f.x.UpstreamVersion(protocol.KeyMetadata)
	harmless := ok && hi >= 4 // Below version 4, a Metadata request may create topics.
	if len(stuck) == 0 || !harmless || muted(f.x) {
		// No partition needs its leader, or the broker can't be asked who that is. A muted broker is throttling this connection.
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
	ask(f.x, q, func(resp *kmsg.MetadataResponse) {
		for _, t := range resp.Topics {
			if t.Topic == nil {
				continue
			}
			for _, a := range t.Partitions {
				if p := stuck[partkey.Of(*t.Topic, a.Partition)]; p != nil && a.Leader >= 0 && a.Leader != f.x.BrokerID() {
					p.fail(0)
					p.answer.PreferredReplica = a.Leader
				}
			}
		}
		done()
	})
}

// stuckParts returns the partitions that the proxy itself refuses for now, on a broker that may be their follower. Their client would
// retry there in vain, because a follower refuses the proxy's look-ups.
func (f *fetch) stuckParts() (stuck map[partkey.Key]*fetchPart) {
	for _, p := range f.parts {
		switch {
		case p.log == nil || p.absent:
			continue // The proxy has no usable ledger entry for it (log), or the response leaves it out.
		case p.passed:
			continue // The error is the broker's own, so the client gets it unchanged.
		case p.outcome != outAnswer || p.answer.ErrorCode != retryLater:
			continue // The partition doesn't get NOT_LEADER_OR_FOLLOWER (retryLater), so its client is not stuck.
		}

		// The broker may be a follower if the client names its rack, or if the broker has refused a look-up on this connection as not
		// the leader. The partition's cursor remembers that.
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
