package virtual

import (
	"errors"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// This file rewrites a broker's Fetch response. The client gets the visible batches of one span, in the form that they have on the source.
// A span is a range of the log that was either mirrored or written by clients after a failover (native). The ledger's state at the time of
// the response decides which batches are visible and which are hidden.

// processResponse goes through the broker's Fetch response. It decides for each partition whether there is something to send to the client,
// or whether the proxy must fetch again.
func (f *fetch) processResponse() {
	f.collect()
	f.budget = byteBudget{int(min(f.q.MaxBytes, max(f.maxRequested, brokerFetchMax))), true}
	runSteps(len(f.parts), func(i int, next func()) {
		p := f.parts[i]
		switch {
		case p.absent:
			p.outcome = outNothing
			next()
		case !p.mirror:
			p.outcome = outNothing
			if _, became := f.h.mirrorTopic(p.topic, p.id); became {
				// The topic has just become a mirror topic, and the response has the broker's untranslated offsets (M3).
				p.fail(retryLater)
			} else if endsWait(&p.response) {
				// This ordinary partition ends the long poll, so the proxy must not fetch from the broker again.
				p.outcome = outRespond
			}
			f.chargeBudget(p)
			next()
		default:
			f.processPart(p, next)
		}
	}, f.endRound)
}

// endsWait reports whether a broker's response for a partition has something that the client must get at once: an error,
// records, a diverging epoch, or a referral to another replica.
func endsWait(a *protocol.FetchPartition) bool {
	return a.ErrorCode != 0 || len(a.Records) > 0 || a.Diverging.Set || a.PreferredReplica >= 0
}

// collect assigns the entries of the broker's responses to the requested partitions.
func (f *fetch) collect() {
	for _, p := range f.parts {
		p.absent = true
	}
	for _, resp := range [...]*protocol.FetchResponse{&f.resp, &f.uncommittedResp} {
		for i := range resp.Topics {
			t := &resp.Topics[i]
			for j := range t.Partitions {
				if p := f.byKey[requestedKey{t.Name, t.ID, t.Partitions[j].Partition}]; p != nil {
					p.response = t.Partitions[j]
					p.absent = false
				}
			}
		}
	}
	f.uncommittedResp.Topics = f.uncommittedResp.Topics[:0]
}

// fail sets the partition's response to an error.
func (p *fetchPart) fail(code int16) {
	p.response = protocol.FetchPartition{
		Partition: p.partition, ErrorCode: code, HighWatermark: -1, LastStableOffset: -1, LogStartOffset: -1, PreferredReplica: -1,
	}
	p.outcome = outRespond
}

// failAndRetry marks the partition for another Fetch to the broker. If the proxy responds to the client before that Fetch, the partition
// gets a retriable error.
func (p *fetchPart) failAndRetry() {
	p.fail(retryLater)
	p.outcome = outRetry
}

// processPart turns the broker's response for a mirrored partition into records or an error for the client, or marks the partition for
// another Fetch. It uses the ledger's current state.
func (f *fetch) processPart(p *fetchPart, done func()) {
	now := f.h.partition(p.partKey, p.id)
	raw := p.response
	p.brokerError = passesToClient(raw.ErrorCode)
	switch {
	case p.brokerError:
		f.passError(p, raw, now)
		done()
		return
	case p.decided():
		// Before it sent the Fetch, the proxy had already chosen an error or a diverging epoch for this partition. The broker has no error
		// that takes precedence, so the client gets the proxy's.
		p.fail(p.code)
		if p.code == 0 {
			p.response.Diverging = protocol.EpochEnd{Set: true, Epoch: p.diverging.Epoch, EndOffset: p.diverging.Start}
		}
		done()
		return
	case now == nil:
		// The partition no longer has a usable ledger entry, so it is unknown which batches are visible.
		p.fail(retryLater)
		done()
		return
	case p.invalidatedBy(now):
		done()
		return
	case raw.ErrorCode == kerr.OffsetOutOfRange.Code, raw.Diverging.Set:
		f.outOfRange(p, done)
		return
	}

	p.log = now
	if raw.PreferredReplica >= 0 {
		f.passReferral(p, raw)
		done()
		return
	}
	f.buildResponse(p, raw, done)
}

// passError passes a broker's error on to the client, such as a failed authorisation, an unknown topic, a wrong leader or a fenced epoch.
func (f *fetch) passError(p *fetchPart, raw protocol.FetchPartition, now *ledger.Partition) {
	// If skipEpochCheck is set, the broker didn't get the client's leader epoch, and so can't have refused it.
	epochRefused := raw.ErrorCode == kerr.UnknownLeaderEpoch.Code && !p.skipEpochCheck
	if epochRefused && p.epochInLedger(now) {
		// The proxy's Metadata responses show at least the newest leader epoch of the mirrored records. Translated for the broker, that
		// epoch can be higher than the broker's current one. So the client is right, and the broker's error would only stall it. The proxy
		// fetches again without the epoch.
		p.skipEpochCheck = true
		p.failAndRetry()
		return
	}

	p.fail(raw.ErrorCode)
	if l := raw.CurrentLeader; l.Set && now != nil {
		if l.Epoch >= 0 {
			l.Epoch = max(now.Log.Shown(l.Epoch), now.Log.Chain.Newest())
		}
		p.response.CurrentLeader = l
	}
}

// epochInLedger reports whether the client has sent a current leader epoch, and the ledger's epochs have reached it. The parameter now is
// the partition's present ledger state, or nil if the partition can't be served.
func (p *fetchPart) epochInLedger(now *ledger.Partition) bool {
	return now != nil && p.currentEpoch >= 0 && p.currentEpoch <= now.Log.Chain.Newest()
}

// invalidatedBy reports whether the partition's ledger state has changed so that the broker's response can't be used. If so, it also sets
// the outcome. For example, the log may be truncated during a long poll (M3). The client's position may then lie in the truncated part, so
// the client must first learn the new leader epoch.
func (p *fetchPart) invalidatedBy(now *ledger.Partition) bool {
	if now.Log == p.log.Log {
		return false
	}

	truncated := now.Log.Bump != p.log.Log.Bump
	spansChanged := spanVersionOf(now) != spanVersionOf(p.log)
	p.log = now
	switch {
	case truncated && p.currentEpoch >= 0:
		p.fail(kerr.FencedLeaderEpoch.Code)
		return true
	case truncated:
		// A client that sends no leader epoch can't be fenced.
		p.fail(retryLater)
		return true
	case spansChanged:
		// The mapping between the client's offsets and the broker's has changed since the look-up. The client's offset may now map to
		// another place, even inside a batch.
		p.failAndRetry()
		return true
	}
	if result, _ := p.check(logEnds{maxOffset, maxOffset, maxOffset}, now.Log.Start); result != epoch.FetchRead {
		p.fail(retryLater) // The client's retry will go through recheckPosition.
		return true
	}
	return false
}

// outOfRange handles OFFSET_OUT_OF_RANGE or a diverging epoch from the broker. Both refer to the broker's own offsets, and prove nothing
// about the log that clients see. So recheckPosition checks the client's position first (H12).
func (f *fetch) outOfRange(p *fetchPart, done func()) {
	f.x.State().cursor(p.partKey, p.log).reset()
	if p.refusalChecked {
		// The broker has refused the position again, although the proxy found it valid after the first refusal. So the broker is a lagging
		// follower, or a leader that has lost the end of its log.
		p.fail(retryLater)
		done()
		return
	}
	p.refusalChecked = true
	f.reader(p.partKey).hasBounds = false
	f.lookUpInBudget(p, f.recheckPosition, func() {
		p.failAndRetry()
		if p.decided() {
			p.fail(p.code)
			if p.code == 0 {
				p.response.Diverging = protocol.EpochEnd{Set: true, Epoch: p.diverging.Epoch, EndOffset: p.diverging.Start}
			}
		}
		done()
	})
}

// selectedBatch is a batch in a broker's Fetch response that the proxy will return to the client, together with its byte range in that
// response.
type selectedBatch struct {
	visibleBatch
	from, to int    // the byte range in the response's records
	prevEnd  int64  // the client-visible offset at which the previous batch ends, or -1 if unknown
	recoded  []byte // what the client gets, for a batch that had to be re-encoded
}

// batchSelection is the result of filtering one partition's batches in a broker's Fetch response. It lists the batches that the client may
// see, and says where the next read continues.
type batchSelection struct {
	batches []selectedBatch
	next    int64 // the broker's offset at which the next read begins
	prevEnd int64 // prevEnd is the client-visible end offset of the batch that precedes the next read, or -1 if unknown.
	// blocked is set if the next batch may not be returned to the client yet.
	blocked  bool
	full     bool // the next batch doesn't fit into the response
	hidden   int
	pe       int32 // the broker's newest leader epoch among the visible batches written since the failover
	hiddenPE int32 // the broker's newest leader epoch among the hidden batches written since the failover, or -1
}

// selectBatches selects the batches that the client may get, beginning with the batch that holds the requested offset. The selected batches
// are visible, and follow each other without a gap. They all lie in one range of the log (span), which was either mirrored or written by
// clients.
func (p *fetchPart) selectBatches(records []byte) batchSelection {
	l := p.log.Log
	w := l.Walk(p.offset, false)
	if p.prevEnd >= 0 {
		w = l.Walk(p.prevEnd, true)
	}
	w.Lenient(confirmedEnd(p.log))
	if p.inJump {
		// After a detach, this client fetches by the broker's own offsets. They can't be compared with the source offsets in the batch
		// headers.
		w = l.Walk(0, false).Lenient(maxOffset)
	}

	out := batchSelection{next: p.p, prevEnd: p.prevEnd, hiddenPE: -1}
	rest := records
	for len(rest) > 0 {
		b, after, err := protocol.NextBatch(rest)
		if err != nil {
			// A partial batch at the end is dropped. An unreadable batch blocks the consumer.
			out.blocked = out.blocked || !errors.Is(err, protocol.ErrPartialBatch)
			break
		}
		from := len(records) - len(rest)
		rest = after
		e := logread.Header(b)

		if e.PEnd() <= p.p {
			continue // The batch lies before the requested offset.
		}
		if next := skipHiddenTail(l, e.P); next > e.P {
			// The batch is hidden. It lies before the log's first visible range (span), or between two visible ranges.
			out.hidden++
			out.next = next
			continue
		}

		at, verdict := w.Next(e)
		switch verdict {
		case epoch.Live:
		case epoch.Gap, epoch.Invalid:
			// An earlier batch is missing (H2), or this release can't decode the source offset in the batch's header. A consumer that went
			// on would skip records.
			out.blocked = true
			return out
		default:
			// The batch is hidden, or lies below the client's offset.
			if verdict != epoch.Below {
				out.hidden++
			}
			if s := nativeSpan(l); s != nil && e.P >= s.PStart {
				out.hiddenPE = e.PEpoch
			}
			out.next = e.PEnd()
			continue
		}

		if l.Spans[at.Span].Kind == epoch.Mirrored && at.Epoch > l.Chain.Newest() {
			out.blocked = true // this instance has not read the batch's epoch from the ledger yet
			return out
		}
		if p.inJump {
			at = withBrokerOffsets(l, at)
		}
		if n := len(out.batches); n > 0 {
			if n == 1 && out.batches[0].at.VEnd <= p.offset && at.V <= p.offset {
				// The first batch ends before the requested offset, so it is dropped. That wasn't known earlier, because the mirror has
				// re-encoded the batch, and its header doesn't show its true end.
				out.batches = out.batches[:0]
			} else if at.Span != out.batches[0].at.Span {
				// A response holds batches of only one range of the log (span). Otherwise an aborted transaction in one range would make
				// the client drop records of another range (M10).
				return out
			}
		}

		if at.Span == len(l.Spans)-1 && !e.Stamped {
			out.pe = max(out.pe, e.PEpoch)
		}
		out.batches = append(out.batches, selectedBatch{
			visibleBatch: visibleBatch{b, e, at},
			from:         from,
			to:           from + len(b),
			prevEnd:      out.prevEnd,
		})
		out.next = e.PEnd()
		out.prevEnd = e.ChainEnd()
		if !e.Stamped || p.inJump {
			out.prevEnd = at.VEnd
		}
	}
	return out
}

// buildResponse builds the partition's response for the client from the broker's response.
func (f *fetch) buildResponse(p *fetchPart, raw protocol.FetchPartition, done func()) {
	var records []byte
	if len(raw.Records) > 0 {
		records = raw.Records[0]
	}
	f.bytesRead += int64(len(records))
	f.detectOpenTxn(p, raw)
	out := p.selectBatches(records)
	if p.fromUncommitted && len(out.batches) > 0 && p.log.Log.Spans[out.batches[0].at.Span].Kind == epoch.Native {
		// The proxy has fetched with read_uncommitted for a read_committed consumer, which is safe only for mirrored batches. But these
		// batches were written by clients, and their transactions may abort. So the proxy fetches again with read_committed (H16).
		f.x.State().cursor(p.partKey, p.log).readUncommitted = false
		p.readUncommitted = false
		p.failAndRetry()
		done()
		return
	}

	if out.hidden > 0 && f.h.count.Hidden != nil {
		f.h.count.Hidden(p.partKey.Topic, p.partKey.Partition, out.hidden)
	}
	f.checkNewLeader(p, out.pe, func(code int16) {
		if code != 0 {
			p.fail(code)
			done()
			return
		}
		f.fitToBudget(p, &out, func() {
			out.full = out.full || !f.budgetFor(p).fits(markerSize)
			f.verifyHole(p, raw, out, func(code int16) {
				if code != 0 {
					p.fail(code)
					done()
					return
				}
				f.finish(p, raw, out, records, done)
			})
		})
	})
}

// checkNewLeader checks that a leader elected after the failover still has all records from before the failover. An unclean election can
// lose them (H4, F5). pe is that leader's epoch, as the broker numbers it. All connections share the result, so each new leader epoch costs
// one request.
func (f *fetch) checkNewLeader(p *fetchPart, pe int32, done func(code int16)) {
	s := nativeSpan(p.log.Log)
	c := f.h.indexes.get(p.partKey, p.log)
	switch {
	case s == nil || pe <= s.PEpoch:
		// No check is needed, because the partition has not failed over, or the fetched batches show no leader change since the failover.
		done(0)
		return
	case pe <= c.markLeaderChecked(0):
		done(0) // This leader, or a later one, has been checked already.
		return
	}

	f.reader(p.partKey).checkNative(p.log, true, func(code int16) {
		if code == 0 {
			f.h.indexes.getForLeader(p.partKey, p.log, max(pe, c.leader)).markLeaderChecked(pe)
		}
		done(code)
	})
}

// finish puts the source's offsets and epochs back into the selected batches, and fills in the rest of the partition's response.
func (f *fetch) finish(p *fetchPart, raw protocol.FetchPartition, out batchSelection, records []byte, done func()) {
	c := f.x.State().cursor(p.partKey, p.log)
	var pieces [][]byte
	end, last := int64(-1), -1
	for i := range out.batches {
		s := &out.batches[i]
		if s.at.VEnd <= p.offset {
			// The batch ends before the requested offset. The mirror had re-encoded the batch, so its end was known only after decoding.
			continue
		}
		end = s.at.VEnd
		if s.recoded != nil {
			pieces = append(pieces, s.recoded)
			last = -1
			continue
		}
		logread.RestoreHeader(s.batch, s.at.V, s.at.Epoch)
		if last >= 0 && last == s.from { // Adjacent batches are sent as one slice.
			n := len(pieces) - 1
			pieces[n] = records[s.from-len(pieces[n]) : s.to]
		} else {
			pieces = append(pieces, records[s.from:s.to])
		}
		last = s.to
	}

	c.hiddenPE = max(c.hiddenPE, out.hiddenPE)
	p.outcome = outNothing
	to := f.holeEnd(p, c, raw, out)
	if len(pieces) > 0 && p.onlyEmptied(out) {
		pieces = f.markerForEmptied(p, &out, end)
		to = -1
	}

	// noBatches is set if there is nothing to send, and no batch was left out because it must wait or doesn't fit.
	noBatches := len(pieces) == 0 && !out.blocked && !out.full
	switch {
	case len(pieces) == 0 && to >= 0:
		// The consumer's position is in a hole. The proxy makes up a transaction marker that moves the consumer to the hole's end.
		pieces = append(pieces, p.holeMarker(c, out, to))
	case noBatches && p.endAfterLastRecord(raw.HighWatermark) >= 0:
		// The consumer has received all records, but the source's log ends in a hole. The proxy makes up a transaction marker that moves
		// the consumer to the source's end offset, which it would otherwise never reach (H11).
		end = p.endAfterLastRecord(raw.HighWatermark)
		pieces = append(pieces, p.endMarker(c, out, end))
	case len(pieces) > 0:
		p.outcome = outRespond
		if !p.inJump {
			f.h.indexes.get(p.partKey, p.log).add(out.batches[0].at.V, out.batches[0].at.P)
		}
		c.advance(readPosition{p.offset, p.p, p.prevEnd})
		c.advance(readPosition{end, out.next, out.prevEnd})
		c.seen = max(c.seen, end)
	case out.blocked:
		// The proxy must not return the next batch yet, for example because an earlier batch is missing. The consumer waits before that
		// batch.
		p.outcome = outBlocked
		c.advance(readPosition{p.offset, out.next, out.prevEnd})
		if out.prevEnd < 0 {
			// The previous batch's end is unknown, so the search for the broker's offset may have landed beyond a missing batch. The cached
			// offsets are dropped, so that the next try searches again.
			c.dropPositions()
			f.h.indexes.get(p.partKey, p.log).forget()
		}
	case out.next > p.p:
		// None of the broker's batches is for the consumer, so the read continues after them.
		p.outcome = f.afterHiddenBatches(p, c, out.next)
		c.advance(readPosition{p.offset, out.next, out.prevEnd})
	case c.readUncommitted && f.q.IsolationLevel != 0 && !p.readUncommitted:
		// A producer that bypasses the proxy has left a transaction open, which blocks the consumer. Mirrored records are all committed, so
		// the proxy fetches again with read_uncommitted (H16).
		p.outcome = outRetry
	case p.skipsHiddenNative(p.p):
		// This read has skipped hidden batches that were written after the failover. An unclean election may remove them, and clients' new
		// records would take their place. So the cached read position is dropped.
		c.dropPositions()
	}

	p.readUncommitted = c.readUncommitted
	p.response = protocol.FetchPartition{
		Partition: p.partition, PreferredReplica: -1, Records: pieces,
		AbortedNull: f.q.IsolationLevel == 0, LogStartOffset: -1,
	}
	p.setWatermarks(raw, out, end, c.seen)
	f.chargeBudget(p)
	f.setLogStart(p, raw.LogStartOffset, done)
}

// setWatermarks sets the high watermark, the last stable offset and the aborted transactions in the partition's response.
func (p *fetchPart) setWatermarks(raw protocol.FetchPartition, out batchSelection, end, seen int64) {
	l := p.log.Log
	open := l.Spans[len(l.Spans)-1]
	known := endBelow(p.log, raw.HighWatermark)
	hw := max(end, seen, l.Start, l.Spans[0].VStart)
	if known.ok {
		hw = max(hw, known.v) // The broker's high watermark can't simply be shifted, because it also counts hidden batches (H14).
	}
	if raw.HighWatermark >= open.PStart && p.log.Record.Shadow == nil {
		// The ledger says at which offset mirroring has last resumed (VStart). If a hole precedes that offset, the last known record ends
		// lower. The high watermark must still be at least that offset.
		hw = max(hw, open.VStart)
	}
	_, ofSource := sourceEnd(p.log, raw.HighWatermark, hw)
	hw = max(hw, ofSource)

	a := &p.response
	a.HighWatermark = hw
	a.LastStableOffset = hw
	if open.Kind == epoch.Native && raw.HighWatermark >= open.PStart {
		// The partition has failed over, so the ends are the broker's, translated to the offsets that clients see.
		a.HighWatermark = l.NativeAt(raw.HighWatermark)
		a.LastStableOffset = l.NativeAt(raw.LastStableOffset)
		if p.inJump {
			a.LastStableOffset = raw.LastStableOffset
		}
	}

	if len(out.batches) > 0 {
		if s := l.Spans[out.batches[0].at.Span]; s.Kind == epoch.Native {
			// The log consists of ranges (spans) that were either mirrored or written by clients, and the response's batches all lie in one
			// span. Only the aborted transactions that began in this span are listed. Any other transaction has its abort marker outside
			// the span (H9), so the client would drop that producer's valid records (M10).
			//
			// The exception is the span that a detach begins. Transactions can continue into it, so those of the previous span are listed
			// too.
			limit := maxOffset
			if i := out.batches[0].at.Span; i+1 < len(l.Spans) {
				limit = l.Spans[i+1].PStart
			} else if before := l.Continued(); before != nil {
				s = *before
			}
			for _, t := range raw.Aborted {
				if t.FirstOffset < s.PStart || t.FirstOffset >= limit {
					continue
				}
				switch {
				case p.inJump:
				case limit == maxOffset:
					t.FirstOffset = l.NativeAt(t.FirstOffset)
				default:
					t.FirstOffset += s.VStart - s.PStart
				}
				a.Aborted = append(a.Aborted, t)
			}
		}
	}
}

// setLogStart sets the log start offset in the partition's response, as clients see it. If retention has moved the broker's log start,
// setLogStart looks up the first visible batch.
func (f *fetch) setLogStart(p *fetchPart, physical int64, done func()) {
	if physical < 0 {
		done()
		return
	}
	if v, ok := f.h.startKnown(p.partKey, p.log, physical); ok {
		p.response.LogStartOffset = v
		done()
		return
	}

	c := f.x.State().cursor(p.partKey, p.log)
	switch {
	case c.referral.follower:
		done() // A follower would refuse the look-up.
		return
	case f.h.now().Before(c.retryStartAt):
		done() // The last look-up has failed a moment ago.
		return
	}

	r := f.reader(p.partKey)
	r.optional = true
	r.virtualStart(p.log, func(v int64, code int16) {
		r.optional = false
		if code == 0 {
			p.response.LogStartOffset = v
		} else {
			c.retryStartAt = f.h.now().Add(maxLookupWait)
		}
		done()
	})
}

// detectOpenTxn detects an open transaction in a mirrored range of the log. A mirror never leaves a transaction open (H9), so the
// transaction comes from a producer that bypasses the proxy. It could block read_committed consumers indefinitely. So this connection then
// reads the partition's mirrored ranges with read_uncommitted. That is safe, because only batches that the mirror wrote are visible in
// these ranges (H16).
func (f *fetch) detectOpenTxn(p *fetchPart, raw protocol.FetchPartition) {
	switch {
	case f.q.IsolationLevel == 0:
		return // No transaction blocks a read_uncommitted consumer.
	case raw.LastStableOffset < 0 || raw.LastStableOffset >= raw.HighWatermark:
		return // The broker shows no open transaction.
	}

	l := p.log.Log
	if i := l.SpanAtP(raw.LastStableOffset); i < 0 || l.Spans[i].Kind != epoch.Mirrored {
		return
	}
	if f.h.clientsOf(p.log).RoleOf(p.log).FailoverDue() {
		// A switch is moving the clients to this cluster, and another instance may already let them write. So the open transaction may be a
		// legitimate client's.
		return
	}

	c := f.x.State().cursor(p.partKey, p.log)
	if c.readUncommitted {
		return
	}
	c.readUncommitted = true
	f.x.Log().Warn("a transaction is open in a mirrored partition: somebody writes to the destination past Lockstep",
		"topic", p.partKey.Topic, "partition", p.partKey.Partition, "lastStable", raw.LastStableOffset, "highWatermark", raw.HighWatermark)
	if f.h.count.OpenTxn != nil {
		f.h.count.OpenTxn(p.partKey.Topic, p.partKey.Partition)
	}
}
