package virtual

import (
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// This file moves consumers past a hole at the end of a log. A consumer that polls until it reaches the end offset would otherwise wait for
// ever. So the proxy makes up a transaction marker at the hole's last offset, and sends it to the consumer.
//
// A log can end in a hole in three ways:
//   - The source's log ended in a transaction marker or in aborted records, and clients have written nothing since the failover.
//   - A failback has kept such a hole, and nothing has been mirrored since.
//   - A delayed write of the mirror landed after the failover, and is hidden.
//
// An empty batch would not work in place of the marker. librdkafka and kafkajs advance their positions only on records and markers. An
// empty batch makes kafka-go's Reader go back to offset 1.

// brokerWait returns how long the broker may wait for records in the next Fetch. If the log ends in a hole, the proxy moves the consumer
// past it with a made-up transaction marker, and a wait would only delay that marker. So the wait is zero in that case. It is short during
// a failover, which may create such a hole.
func (f *fetch) brokerWait() time.Duration {
	left := f.deadline.Sub(f.h.now())
	wait := left
	for _, p := range f.parts {
		if p.log == nil {
			continue
		}
		switch s := nativeSpan(p.log.Log); {
		case s != nil && p.isBeforeHole(s):
			// The proxy is about to move the consumer past a hole with a made-up transaction marker, so the broker must not wait. The
			// exception is a client that would mistake the marker for a record. That client gets no marker, and waits as usual.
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

// isBeforeHole reports whether a hole lies ahead of the consumer in a failed-over partition. The parameter s is the part of the log that
// clients have written since the failover. The hole may directly precede s, or lie within s.
func (p *fetchPart) isBeforeHole(s *epoch.Span) bool {
	if p.offset < s.VStart && p.p >= s.PStart {
		// The client's offset lies before the records written since the failover, but the broker's offset to read from (p.p) has already
		// reached them.
		return true
	}
	// A hidden batch among the records written since the failover is a hole too. The consumer is before such a hole if the proxy's read
	// position (p.p) has already skipped the batch.
	return p.skipsHiddenNative(p.p)
}

// clientExposesMarkers reports whether the client may be kafka-go's Reader, which passes transaction markers to its application like
// records. The proxy makes up markers to move consumers past holes. For this client, it does so only where the source had a marker too.
// Elsewhere the client waits for the next record.
//
// The guess rests on Fetch version 10 without a session. The Java client uses sessions at that version. sarama may match too. That does no
// harm, because sarama doesn't show its position to the application.
func (f *fetch) clientExposesMarkers() bool {
	return f.q.Version == 10 && f.q.SessionEpoch == sessionEpochFinal
}

// holeEnd returns the first client-visible offset after the hole that contains the consumer's position, or -1 if the position is not in a
// hole.
func (f *fetch) holeEnd(p *fetchPart, c *cursor, raw protocol.FetchPartition, out batchSelection) int64 {
	s := p.log.Log.Open()
	switch {
	case p.otherLeader:
		// The leader may have changed, and records may have been mirrored again into the apparent hole. This instance may not have read
		// that change from the ledger yet.
		return -1
	case out.blocked || out.full:
		// The broker has sent a batch that the proxy must delay, or that doesn't fit into the response. Moving the consumer forward could
		// make it skip that batch.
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
		// The proxy skips a hole with a made-up transaction marker, which this client would pass to its application as a record. That is
		// acceptable only where the source had a marker too. But this hole comes from a detach, or lies among the records written since the
		// failover.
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

// skipsHiddenNative reports whether a read from the given broker offset would skip hidden batches that were written after the failover. A
// later request must not reuse such an offset. An unclean election may remove the hidden batches, and clients' new records would then take
// their place and be skipped.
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
		// The client's next Fetch would normally have to read these hidden batches again (see skipsHiddenNative). So this Fetch reads on
		// while it is within its read limit.
		return outRetry
	}
	c.resumeAt = at // One request can't read all the hidden batches, so the next request begins at this offset.
	return outSkipped
}

// verifyHole runs before the proxy moves a consumer past a hole. It checks that the broker has lost no records before the hole's end (H4).
// After such a loss, new records could get the hole's offsets, and the consumer would skip them.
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

// checkLeader sets p.otherLeader if the partition's leader may have changed since mirroring last started or resumed. A new leader may have
// lost records, which are then mirrored again. This instance's copy of the ledger may not show that yet.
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
	case v > s.VStart:
		// The hole consists of hidden batches that were written after the failover. The marker gets their leader epoch, translated to the
		// epoch that clients see.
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

// onlyEmptied reports whether the log cleaner has removed all records from the batches that the consumer would get. Some clients don't
// advance past empty batches, so the proxy then sends a made-up transaction marker. A plain broker has no such problem, because its
// response goes on with the next records or a real marker. But real markers are not mirrored, and the next records may need a separate
// response.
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

// markerForEmptied returns a made-up transaction marker to send in place of batches that the log cleaner has emptied. Some clients advance
// past a marker, but not past an empty batch. The parameter end is the offset after those batches. The result is nil if the client would
// mistake the marker for a record, or if the response is full.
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
