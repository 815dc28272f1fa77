package virtual

import (
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// A partition that has failed over can end in offsets that hold no record. Its log is a list of spans, of which the last is open. A
// mirrored span holds the source's records, and a native span those that clients have written here since a failover. A span begins at
// VStart in clients' (virtual) offsets, and at PStart in the broker's (physical) ones.
//
// The source's log may have ended in a transaction marker or in aborted records, which leaves a hole in front of the open native
// span. A late write of an instance that used to mirror the partition is hidden (dead), and leaves a hole inside that span. After a
// failback the first hole lies in front of a mirrored span that may still be empty. A reader that polls until it reaches the end
// offset must get over all these, so the proxy sends it a marker at the hole's last offset.
//
// An empty batch would not do. librdkafka and kafkajs move their positions only by
// records, which includes markers, and kafka-go's Reader goes back to offset 1.

// brokerWait returns how long the broker may hold this round's Fetch. The broker
// knows nothing of holes and would wait for records, so it gets no time while a
// reader stands before a hole, and little while a stop may open one.
func (f *fetch) brokerWait() time.Duration {
	left := f.deadline.Sub(f.h.now())
	wait := left
	for _, p := range f.parts {
		if p.log == nil {
			continue
		}
		switch s := nativeSpan(p.log.Log); {
		case s != nil && p.standsBeforeHole(s):
			// The partition has failed over (s is its native span), and the broker's wait would only delay the marker. A client that
			// would hand the marker to its application gets none, and waits for records as usual.
			if !f.deliversMarkers() {
				wait = min(wait, 0)
			}
		case !p.decided() && !p.hurried && p.behindLastRecord(maxOffset) >= 0:
			// The reader has had all records, and only the source's last markers lie ahead of it.
			wait = min(wait, 0)
			p.hurried = true
		case p.log.Record != nil && p.log.Record.State == epoch.StateStopping:
			wait = min(wait, heldPause)
		}
	}
	f.hurried = wait < left
	return wait
}

// standsBeforeHole reports whether the reader must get over a hole before the open native span s, or inside it.
func (p *fetchPart) standsBeforeHole(s *epoch.Span) bool {
	if p.offset < s.VStart && p.p >= s.PStart {
		return true // The client's offset lies below the span, but the broker's offset for it (p.p) is in the span already.
	}
	// The read has skipped hidden batches inside the span, and the client's offset has yet to follow.
	return p.astray(p.p)
}

// deliversMarkers reports whether the client may be kafka-go's Reader, which hands markers to its application like records.
// It gets none where the source had none, and waits for the next record instead. Java has sessions at that version,
// and sarama shows no position.
func (f *fetch) deliversMarkers() bool {
	return f.q.Version == 10 && f.q.SessionEpoch == sessionEpochFinal
}

// hole returns the virtual offset behind the hole that the reader stands in, or -1
// if it stands in none.
func (f *fetch) hole(p *fetchPart, c *cursor, raw protocol.FetchPartition, out pick) int64 {
	s := p.log.Log.Open()
	switch {
	case p.otherLeader:
		return -1 // The leader may have changed, and the hole may have records that this instance has yet to learn of from the ledger.
	case out.held || out.full:
		return -1 // The broker has sent a batch that can't be shown yet (held) or has no room (full). A marker could skip it.
	case out.next < s.PStart || raw.HighWatermark < s.PStart:
		return -1 // The read, or the broker's high watermark, has not reached the open span, so records may lie before it.
	}

	if s.Kind == epoch.Mirrored {
		// A rebuild may bring back records that the cleaner has removed here, so readers wait for it.
		if p.offset < s.VStart && out.next >= raw.HighWatermark && p.log.Record.Shadow == nil {
			return s.VStart
		}
		return -1
	}

	if f.deliversMarkers() && (p.offset >= s.VStart || p.log.Log.Skipped() < s.VStart) {
		// The source had no marker inside the native span, or in the hole that a detach has left before it. This client
		// would hand the proxy's marker to its application as a record.
		return -1
	}
	if p.offset < s.VStart {
		return s.VStart // The hole lies before the native span.
	}

	end := raw.HighWatermark
	if f.q.IsolationLevel != 0 && raw.LastStableOffset >= 0 {
		end = min(end, raw.LastStableOffset)
	}
	if to := out.next - s.PStart + s.VStart; to > p.offset && out.next >= end && max(out.deadPE, c.deadPE) >= 0 {
		// Only dead batches lie between the reader and the end that it may see, so no record would take it there (F11).
		return to
	}
	return -1
}

// astray reports whether physical offset at lies behind the reader's own place in
// the open native span, because dead batches were passed over. Such an offset holds
// for one request only: an unclean election may remove the dead batches, and
// clients may then write records in their place.
func (p *fetchPart) astray(at int64) bool {
	s := nativeSpan(p.log.Log)
	return s != nil && at > s.PStart+max(p.offset-s.VStart, 0)
}

// passedOver decides how a round goes on that found only hidden batches up to
// physical offset at.
func (f *fetch) passedOver(p *fetchPart, c *cursor, at int64) outcome {
	switch {
	case !p.astray(at):
		return outMoved
	case f.spent <= maxFetchRead:
		return outAgain // the next request would begin before them again
	}
	c.far = at // one request can't read them all, so the next one begins here
	return outMoved
}

// overHole checks, before a reader is sent over a hole, that the broker still has
// everything below the span (H4). Otherwise records may later fill the hole.
func (f *fetch) overHole(p *fetchPart, raw protocol.FetchPartition, out pick, done func(code int16)) {
	p.otherLeader = false
	for i := range out.batches {
		if out.batches[i].at.VEnd > p.offset {
			done(0)
			return
		}
	}
	if c := f.x.State().cursor(p.partKey, p.log); f.hole(p, c, raw, out) < 0 {
		done(0)
		return
	}
	if p.log.Log.Open().Kind == epoch.Mirrored {
		f.checkLeader(p, func() { done(0) })
		return
	}
	f.reader(p.partKey).sound(p.log, true, done)
}

// checkLeader sets p.otherLeader unless the broker still leads in the epoch of the open mirrored span. Under a later
// leader, records below the span may have been lost and written again in a generation that this view lacks.
func (f *fetch) checkLeader(p *fetchPart, done func()) {
	s := p.log.Log.Open()
	if pe, _ := physicalEpoch(p.log, p.currentEpoch); pe == s.PEpoch && !p.unfenced { // the broker has checked that
		done()
		return
	}
	p.otherLeader = true
	_, hi, ok := f.x.UpstreamVersion(protocol.KeyOffsetForLeaderEpoch)
	if !ok || hi < 2 || muted(f.x) {
		// The broker can't be asked now, or can't check a current leader epoch, which needs version 2.
		done()
		return
	}

	q := kmsg.NewPtrOffsetForLeaderEpochRequest()
	q.Version = min(hi, 4)
	q.ReplicaID = -1
	addEpochQuestion(q, p.partKey.Topic, kmsg.OffsetForLeaderEpochRequestTopicPartition{
		Partition:          p.partKey.Partition,
		CurrentLeaderEpoch: s.PEpoch,
		LeaderEpoch:        s.PEpoch,
	})
	ask(f.x, q, func(r *kmsg.OffsetForLeaderEpochResponse) {
		p.otherLeader = len(r.Topics) != 1 || len(r.Topics[0].Partitions) != 1 || r.Topics[0].Partitions[0].ErrorCode != 0
		done()
	})
}

// sendOver returns the marker that takes the reader to v.
func (p *fetchPart) sendOver(c *cursor, out pick, v int64) protocol.Batch {
	l := p.log.Log
	s := l.Open()
	e := l.Chain.At(v - 1)
	switch {
	case v > s.VStart: // inside the span it has the broker's epoch, like clients' records
		e = max(c.deadPE+s.Bump, l.Chain.Newest())
	case e < 0: // no record lies below, but the reader needs an epoch to detect a later cut
		e = l.Chain.At(v)
	}
	p.outcome = outAnswer
	c.lose()
	if v > s.VStart || out.next == s.PStart {
		c.advance(mark{v, out.next, -1})
	}
	return protocol.MarkerBatch(v-1, e)
}

// onlyEmptied reports whether the log cleaner has removed all records from the batches that the reader would get. At a broker, the next
// records or the last marker would follow in the same response. Here they may lie in another span, or be missing, so the reader needs a
// marker to get on.
func (p *fetchPart) onlyEmptied(out pick) bool {
	native := nativeSpan(p.log.Log)
	for i := range out.batches {
		switch s := &out.batches[i]; {
		case s.at.VEnd > p.offset && s.batch.NumRecords() > 0:
			return false // The batch reaches beyond the client's offset, and still has records.
		case native != nil && s.at.P >= native.PStart:
			return false // Clients have written the batch since the failover, so the broker itself sends what follows it.
		}
	}
	return true
}

// overEmptied returns what the reader gets in place of such batches, which reach up to end.
func (f *fetch) overEmptied(p *fetchPart, out *pick, end int64) [][]byte {
	switch {
	case f.deliversMarkers():
		return nil
	case !f.roomFor(p).fits(markerSize):
		out.stopAt(0, false)
		return nil
	}
	return [][]byte{protocol.MarkerBatch(end-1, out.batches[len(out.batches)-1].at.Epoch)}
}
