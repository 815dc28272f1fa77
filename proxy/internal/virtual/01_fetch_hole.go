package virtual

import (
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// The log of a failed-over partition can end in a hole, that is, in offsets without a record. The log is a list of ranges called spans, and
// the last span is open. A mirrored span holds the source's records. A native span holds the records that clients have written since a
// failover. A span begins at VStart in the offsets that clients see (virtual), and at PStart in the broker's offsets (physical).
//
// If the source's log ended in a transaction marker or in aborted records, a hole lies before the open native span. A delayed write of a
// former mirroring instance is hidden, and leaves a hole inside that span. After a failback, the first kind of hole lies before a mirrored
// span that may still be empty. A consumer that polls until it reaches the end offset must get past all these holes. So the proxy sends the
// consumer a transaction marker at the hole's last offset.
//
// An empty batch would not work. librdkafka and kafkajs advance their positions only on records, including markers, and kafka-go's Reader
// goes back to offset 1.

// brokerWait returns how long the broker may wait for records in this round's Fetch. The broker would wait even if the consumer only needs
// a marker to get past a hole. So the wait is zero while a consumer is before a hole, and short while a failover in progress may create a
// hole.
func (f *fetch) brokerWait() time.Duration {
	left := f.deadline.Sub(f.h.now())
	wait := left
	for _, p := range f.parts {
		if p.log == nil {
			continue
		}
		switch s := nativeSpan(p.log.Log); {
		case s != nil && p.isBeforeHole(s):
			// The partition has failed over, and a wait at the broker would only delay the marker for the hole. But a client that would
			// pass the marker to its application gets no marker, and waits for records as usual.
			if !f.clientExposesMarkers() {
				wait = min(wait, 0)
			}
		case !p.decided() && !p.waitSkipped && p.endAfterLastRecord(maxOffset) >= 0:
			// The consumer has received all records, and only needs a marker to reach the source's end offset. So the broker must not wait.
			wait = min(wait, 0)
			p.waitSkipped = true
		case p.log.Record != nil && p.log.Record.State == epoch.StateStopping:
			wait = min(wait, blockedPause)
		}
	}
	f.waitShortened = wait < left
	return wait
}

// isBeforeHole reports whether the consumer must get past a hole before or inside s, the range of the log that clients have written since
// the failover.
func (p *fetchPart) isBeforeHole(s *epoch.Span) bool {
	if p.offset < s.VStart && p.p >= s.PStart {
		// The client's offset lies before the records written since the failover, but the broker's offset to read from (p.p) has already
		// reached them.
		return true
	}
	// The read may have skipped hidden batches among the records written since the failover, while the client's offset is still before
	// those batches.
	return p.skipsHiddenNative(p.p)
}

// clientExposesMarkers reports whether the client may be kafka-go's Reader, which passes transaction markers to its application like
// records. Such a client gets no marker at an offset where the source had none, and waits for the next record instead.
//
// The guess rests on Fetch version 10 without a session. The Java client uses sessions at that version. sarama may match too, but doesn't
// show its position to the application.
func (f *fetch) clientExposesMarkers() bool {
	return f.q.Version == 10 && f.q.SessionEpoch == sessionEpochFinal
}

// holeEnd returns the first client-visible offset after the hole that contains the consumer's position, or -1 if the position is not in a
// hole.
func (f *fetch) holeEnd(p *fetchPart, c *cursor, raw protocol.FetchPartition, out batchSelection) int64 {
	s := p.log.Log.Open()
	switch {
	case p.otherLeader:
		// The leader may have changed. The apparent hole may then contain records that are not yet in this instance's copy of the ledger.
		return -1
	case out.blocked || out.full:
		// The broker has sent a batch that may not be returned yet, or that doesn't fit. A marker could make the consumer skip that batch.
		return -1
	case out.next < s.PStart || raw.HighWatermark < s.PStart:
		// The read or the broker's high watermark has not reached the log's newest range (span). So records may still lie before that
		// range.
		return -1
	}

	if s.Kind == epoch.Mirrored {
		// While the mirror writes a compacted log anew (Shadow), records that the log cleaner removed from this hole may come back. So
		// consumers must wait until the new copy is complete.
		if p.offset < s.VStart && out.next >= raw.HighWatermark && p.log.Record.Shadow == nil {
			return s.VStart
		}
		return -1
	}

	if f.clientExposesMarkers() && (p.offset >= s.VStart || p.log.Log.Skipped() < s.VStart) {
		// The hole lies among the records written since the failover, or a detach has created it. The source had no marker at such an
		// offset, and this client would pass the proxy's marker to its application as a record.
		return -1
	}
	if p.offset < s.VStart {
		return s.VStart // The hole lies before the records written since the failover.
	}

	end := raw.HighWatermark
	if f.q.IsolationLevel != 0 && raw.LastStableOffset >= 0 {
		end = min(end, raw.LastStableOffset)
	}
	if to := out.next - s.PStart + s.VStart; to > p.offset && out.next >= end && max(out.hiddenPE, c.hiddenPE) >= 0 {
		// Only hidden batches lie between the consumer and the end offset, so no record would advance the consumer to the end (F11).
		return to
	}
	return -1
}

// skipsHiddenNative reports whether a read at the broker's offset at would skip hidden batches among the records written since the
// failover. Such an offset is valid for one request only. An unclean election may remove the hidden batches, and clients may then write
// records at their offsets.
func (p *fetchPart) skipsHiddenNative(at int64) bool {
	s := nativeSpan(p.log.Log)
	return s != nil && at > s.PStart+max(p.offset-s.VStart, 0)
}

// afterHiddenBatches returns what to do next for a partition after a Fetch to the broker has found only hidden batches. The parameter at is
// the broker's offset after those batches.
func (f *fetch) afterHiddenBatches(p *fetchPart, c *cursor, at int64) roundOutcome {
	switch {
	case !p.skipsHiddenNative(at):
		return outSkipped
	case f.bytesRead <= maxFetchRead:
		return outRetry // This request must read on, because the next request would begin before the hidden batches again.
	}
	c.resumeAt = at // One request can't read all the hidden batches, so the next request begins at this offset.
	return outSkipped
}

// verifyHole runs before the proxy advances a consumer past a hole. It checks that the broker has lost no records below the log's newest
// range (H4). After such a loss, new records could later appear in the hole.
func (f *fetch) verifyHole(p *fetchPart, raw protocol.FetchPartition, out batchSelection, done func(code int16)) {
	p.otherLeader = false
	for i := range out.batches {
		if out.batches[i].at.VEnd > p.offset {
			done(0)
			return
		}
	}
	if c := f.x.State().cursor(p.partKey, p.log); f.holeEnd(p, c, raw, out) < 0 {
		done(0)
		return
	}
	if p.log.Log.Open().Kind == epoch.Mirrored {
		f.checkLeader(p, func() { done(0) })
		return
	}
	f.reader(p.partKey).checkNative(p.log, true, done)
}

// checkLeader sets p.otherLeader unless the broker's leader epoch is unchanged since the log's newest mirrored range began. After a leader
// change, records below that range may have been lost and mirrored again. This instance's copy of the ledger may not show that yet.
func (f *fetch) checkLeader(p *fetchPart, done func()) {
	s := p.log.Log.Open()
	if pe, _ := physicalEpoch(p.log, p.currentEpoch); pe == s.PEpoch && !p.skipEpochCheck {
		// The broker has already checked this leader epoch in the Fetch.
		done()
		return
	}
	p.otherLeader = true
	_, hi, ok := f.x.UpstreamVersion(protocol.KeyOffsetForLeaderEpoch)
	if !ok || hi < 2 || isThrottled(f.x) {
		// No request can be sent to the broker now, or the broker doesn't support version 2, which is needed to check a current leader
		// epoch.
		done()
		return
	}

	q := kmsg.NewPtrOffsetForLeaderEpochRequest()
	q.Version = min(hi, 4)
	q.ReplicaID = -1
	addEpochPartition(q, p.partKey.Topic, kmsg.OffsetForLeaderEpochRequestTopicPartition{
		Partition:          p.partKey.Partition,
		CurrentLeaderEpoch: s.PEpoch,
		LeaderEpoch:        s.PEpoch,
	})
	sendRequest(f.x, q, func(r *kmsg.OffsetForLeaderEpochResponse) {
		p.otherLeader = len(r.Topics) != 1 || len(r.Topics[0].Partitions) != 1 || r.Topics[0].Partitions[0].ErrorCode != 0
		done()
	})
}

// holeMarker returns the transaction marker that advances the consumer past a hole to offset v.
func (p *fetchPart) holeMarker(c *cursor, out batchSelection, v int64) protocol.Batch {
	l := p.log.Log
	s := l.Open()
	e := l.Chain.At(v - 1)
	switch {
	case v > s.VStart: // Among records written since the failover, the marker's epoch comes from the broker's epoch, as theirs does.
		e = max(c.hiddenPE+s.Bump, l.Chain.Newest())
	case e < 0: // No record lies below v, but the consumer needs an epoch to detect a later truncation.
		e = l.Chain.At(v)
	}
	p.outcome = outRespond
	c.dropPositions()
	if v > s.VStart || out.next == s.PStart {
		c.advance(readPosition{v, out.next, -1})
	}
	return protocol.MarkerBatch(v-1, e)
}

// onlyEmptied reports whether the log cleaner has removed all records from the batches that the consumer would get. The consumer then needs
// a transaction marker from the proxy to advance. A plain broker would add the next records or the last marker to the same response. In a
// mirrored log, those may be missing, or lie in another range of the log that needs its own response.
func (p *fetchPart) onlyEmptied(out batchSelection) bool {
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

// markerForEmptied returns the transaction marker that replaces batches which the log cleaner has emptied. end is the offset after those
// batches. The result is nil if the client must get no marker, or if the marker doesn't fit.
func (f *fetch) markerForEmptied(p *fetchPart, out *batchSelection, end int64) [][]byte {
	switch {
	case f.clientExposesMarkers():
		return nil
	case !f.budgetFor(p).fits(markerSize):
		out.stopAt(0, false)
		return nil
	}
	return [][]byte{protocol.MarkerBatch(end-1, out.batches[len(out.batches)-1].at.Epoch)}
}
