package virtual

import (
	"errors"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// Of a broker's response, the client gets the live batches of one span, restored to their form on the source. A span is a stretch of
// the log that was either mirrored or written by clients (native). The ledger at the time of the response decides which batches are
// live, and which are hidden (dead).

// judge sets the outcome of each partition for this round.
func (f *fetch) judge() {
	f.collect()
	f.room = room{int(min(f.q.MaxBytes, max(f.asked, brokerFetchMax))), true}
	inTurn(len(f.parts), func(i int, next func()) {
		p := f.parts[i]
		switch {
		case p.absent:
			p.outcome = outNothing
			next()
		case !p.mirror:
			p.outcome = outNothing
			if _, became := f.h.mirrorTopic(p.topic, p.id); became {
				// The topic has just become a mirror topic, so the response has physical offsets (M3).
				p.fail(retryLater)
			} else if endsWait(&p.answer) {
				// This ordinary partition ends the long poll, so the proxy must not ask the broker again.
				p.outcome = outAnswer
			}
			f.count(p)
			next()
		default:
			f.judgePart(p, next)
		}
	}, f.answered)
}

// endsWait reports whether a broker's response for a partition has something that the client must get at once: an error,
// records, a diverging epoch, or a referral to another replica.
func endsWait(a *protocol.FetchPartition) bool {
	return a.ErrorCode != 0 || len(a.Records) > 0 || a.Diverging.Set || a.PreferredReplica >= 0
}

// collect assigns the broker's answers to the partitions.
func (f *fetch) collect() {
	for _, p := range f.parts {
		p.absent = true
	}
	for _, resp := range [...]*protocol.FetchResponse{&f.resp, &f.ruResp} {
		for i := range resp.Topics {
			t := &resp.Topics[i]
			for j := range t.Partitions {
				if p := f.byKey[wantedKey{t.Name, t.ID, t.Partitions[j].Partition}]; p != nil {
					p.answer = t.Partitions[j]
					p.absent = false
				}
			}
		}
	}
	f.ruResp.Topics = f.ruResp.Topics[:0]
}

// fail makes the partition's answer an error.
func (p *fetchPart) fail(code int16) {
	p.answer = protocol.FetchPartition{
		Partition: p.partition, ErrorCode: code, HighWatermark: -1, LastStableOffset: -1, LogStartOffset: -1, PreferredReplica: -1,
	}
	p.outcome = outAnswer
}

// failAgain asks for another round. If the Fetch is answered first, the partition gets a retriable error.
func (p *fetchPart) failAgain() {
	p.fail(retryLater)
	p.outcome = outAgain
}

// judgePart sets the outcome of a mirror partition, by the ledger as it is now.
func (f *fetch) judgePart(p *fetchPart, done func()) {
	now := f.h.partition(p.partKey, p.id)
	raw := p.answer
	p.passed = passable(raw.ErrorCode)
	switch {
	case p.passed:
		f.passError(p, raw, now)
		done()
		return
	case p.decided():
		// The broker has no objection, so the client gets the proxy's own error or diverging epoch.
		p.fail(p.code)
		if p.code == 0 {
			p.answer.Diverging = protocol.EpochEnd{Set: true, Epoch: p.split.Epoch, EndOffset: p.split.Start}
		}
		done()
		return
	case now == nil:
		// The partition can no longer be served, so nothing tells which batches are live.
		p.fail(retryLater)
		done()
		return
	case p.moved(now):
		done()
		return
	case raw.ErrorCode == kerr.OffsetOutOfRange.Code, raw.Diverging.Set:
		f.outOfRange(p, done)
		return
	}

	p.log = now
	if raw.PreferredReplica >= 0 {
		f.referred(p, raw)
		done()
		return
	}
	f.show(p, raw, done)
}

// passError hands on an error of the broker: authorisation, unknown topic, not
// leader, fenced.
func (f *fetch) passError(p *fetchPart, raw protocol.FetchPartition, now *ledger.Partition) {
	// unfenced says that the broker was not given the client's leader epoch to check.
	epochRefused := raw.ErrorCode == kerr.UnknownLeaderEpoch.Code && !p.unfenced
	if epochRefused && p.chainReachesEpoch(now) {
		// Metadata shows the newest epoch of the mirrored records even while that translates to a higher one than the broker has. So
		// the client's epoch is right, and the error would stall it. The proxy asks again, without the epoch.
		p.unfenced = true
		p.failAgain()
		return
	}

	p.fail(raw.ErrorCode)
	if l := raw.CurrentLeader; l.Set && now != nil {
		if l.Epoch >= 0 {
			l.Epoch = max(now.Log.Shown(l.Epoch), now.Log.Chain.Newest())
		}
		p.answer.CurrentLeader = l
	}
}

// chainReachesEpoch reports whether the client has sent a current leader epoch that is not above the newest one in the chain, the
// ledger's list of the log's epochs. now is nil if the partition can't be served.
func (p *fetchPart) chainReachesEpoch(now *ledger.Partition) bool {
	return now != nil && p.currentEpoch >= 0 && p.currentEpoch <= now.Log.Chain.Newest()
}

// moved reports whether the ledger has changed so that the broker's answer can't be used, and sets the outcome if so. A
// long poll may outlast a cut (M3). The client's position may then lie on the lost branch, so it must learn the new
// leader epoch first.
func (p *fetchPart) moved(now *ledger.Partition) bool {
	if now.Log == p.log.Log {
		return false
	}

	cut := now.Log.Bump != p.log.Log.Bump
	respanned := spansOf(now) != spansOf(p.log)
	p.log = now
	switch {
	case cut && p.currentEpoch >= 0:
		p.fail(kerr.FencedLeaderEpoch.Code)
		return true
	case cut:
		// A client that sends no leader epoch can't be fenced.
		p.fail(retryLater)
		return true
	case respanned:
		// The physical offset and the chain end were found under the old spans. The same virtual offset may now lie
		// elsewhere, even inside a batch.
		p.failAgain()
		return true
	}
	if answer, _ := p.check(ends{maxOffset, maxOffset, maxOffset}, now.Log.Start); answer != epoch.FetchRead {
		p.fail(retryLater) // the client's retry goes through confirm
		return true
	}
	return false
}

// outOfRange handles a broker's "out of range" or "diverging". Both refer to the physical log and prove nothing about
// the virtual one, so confirm checks the client's position first (H12).
func (f *fetch) outOfRange(p *fetchPart, done func()) {
	f.x.State().cursor(p.partKey, p.log).forget()
	if p.tried { // a second refusal comes from a lagging follower, or a leader that lost its tail
		p.fail(retryLater)
		done()
		return
	}
	p.tried = true
	f.reader(p.partKey).bounded = false
	f.inTime(p, f.confirm, func() {
		p.failAgain()
		if p.decided() {
			p.fail(p.code)
			if p.code == 0 {
				p.answer.Diverging = protocol.EpochEnd{Set: true, Epoch: p.split.Epoch, EndOffset: p.split.Start}
			}
		}
		done()
	})
}

// shown is a live batch that the client will get, with its place in the answer's records.
type shown struct {
	hit
	from, to int    // in the records
	chain    int64  // the chain's end before it, -1: not known
	slow     []byte // what the client gets, for a batch that had to be re-encoded
}

// pick is what a walk over an answer's records found.
type pick struct {
	batches []shown
	next    int64 // physical offset to read on from
	chain   int64 // chain end there, -1: not known
	held    bool
	full    bool // the answer has no room for what comes next
	hidden  int
	pe      int32 // newest physical epoch of the live batches in the open native span
	deadPE  int32 // the same for the dead batches there, or -1
}

// choose picks the batches that the client may see. They are live, lie in one span, follow each other without a gap,
// and begin with the batch that holds the requested offset.
func (p *fetchPart) choose(records []byte) pick {
	l := p.log.Log
	w := l.Walk(p.offset, false)
	if p.chain >= 0 {
		w = l.Walk(p.chain, true)
	}
	w.Lenient(confirmed(p.log))
	if p.inJump { // the stamps don't count from the reader's offset
		w = l.Walk(0, false).Lenient(maxOffset)
	}

	out := pick{next: p.p, chain: p.chain, deadPE: -1}
	rest := records
	for len(rest) > 0 {
		b, after, err := protocol.NextBatch(rest)
		if err != nil {
			// A partial batch at the end is dropped. An unreadable batch holds the reader back.
			out.held = out.held || !errors.Is(err, protocol.ErrPartialBatch)
			break
		}
		from := len(records) - len(rest)
		rest = after
		e := logread.Header(b)

		if e.PEnd() <= p.p {
			continue // The batch lies before the offset that was asked for.
		}
		if behind := jump(l, e.P); behind > e.P {
			// The batch lies before the first span, or behind the live batches of a closed one.
			out.hidden++
			out.next = behind
			continue
		}

		at, verdict := w.Next(e)
		switch verdict {
		case epoch.Live:
		case epoch.Gap, epoch.Invalid:
			// A batch before this one is missing (H2), or this release doesn't understand its stamp. A reader that went on
			// would skip records.
			out.held = true
			return out
		default:
			// The batch is dead, or lies below the client's offset.
			if verdict != epoch.Below {
				out.hidden++
			}
			if s := nativeSpan(l); s != nil && e.P >= s.PStart {
				out.deadPE = e.PEpoch
			}
			out.next = e.PEnd()
			continue
		}

		if l.Spans[at.Span].Kind == epoch.Mirrored && at.Epoch > l.Chain.Newest() {
			out.held = true // this instance has not read the batch's epoch from the ledger yet
			return out
		}
		if p.inJump {
			at = atBrokers(l, at)
		}
		if n := len(out.batches); n > 0 {
			if n == 1 && out.batches[0].at.VEnd <= p.offset && at.V <= p.offset {
				out.batches = out.batches[:0] // the renumbered first batch ends below the requested offset
			} else if at.Span != out.batches[0].at.Span {
				return out // an answer holds batches of one span only, or one span's abort would hide another's records (M10)
			}
		}

		if at.Span == len(l.Spans)-1 && !e.Stamped {
			out.pe = max(out.pe, e.PEpoch)
		}
		out.batches = append(out.batches, shown{hit: hit{b, e, at}, from: from, to: from + len(b), chain: out.chain})
		out.next = e.PEnd()
		out.chain = e.ChainEnd()
		if !e.Stamped || p.inJump {
			out.chain = at.VEnd
		}
	}
	return out
}

// show builds the partition's answer from the broker's.
func (f *fetch) show(p *fetchPart, raw protocol.FetchPartition, done func()) {
	var records []byte
	if len(raw.Records) > 0 {
		records = raw.Records[0]
	}
	f.spent += int64(len(records))
	f.alarm(p, raw)
	out := p.choose(records)
	if p.uncommitted && len(out.batches) > 0 && p.log.Log.Spans[out.batches[0].at.Span].Kind == epoch.Native {
		// Clients have written these batches, and their transactions may abort. A read_committed consumer would get aborted
		// records from the side request, so the next round reads with the client's own isolation level (H16).
		f.x.State().cursor(p.partKey, p.log).ru = false
		p.sided = false
		p.failAgain()
		done()
		return
	}

	if out.hidden > 0 && f.h.count.Hidden != nil {
		f.h.count.Hidden(p.partKey.Topic, p.partKey.Partition, out.hidden)
	}
	f.vouch(p, out.pe, func(code int16) {
		if code != 0 {
			p.fail(code)
			done()
			return
		}
		f.fit(p, &out, func() {
			out.full = out.full || !f.roomFor(p).fits(markerSize)
			f.overHole(p, raw, out, func(code int16) {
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

// vouch checks that the leader of physical epoch pe had lost nothing below the open native span (H4, F5). All
// connections share the result, so each new epoch costs one look-up.
func (f *fetch) vouch(p *fetchPart, pe int32, done func(code int16)) {
	s := nativeSpan(p.log.Log)
	c := f.h.atlas.chart(p.partKey, p.log)
	switch {
	case s == nil || pe <= s.PEpoch:
		done(0) // No client has written any of the batches under a later leader epoch than the open span's.
		return
	case pe <= c.vouched(0):
		done(0) // This leader, or a later one, has been checked already.
		return
	}

	f.reader(p.partKey).sound(p.log, true, func(code int16) {
		if code == 0 {
			f.h.atlas.chartUnder(p.partKey, p.log, max(pe, c.leader)).vouched(pe)
		}
		done(code)
	})
}

// finish restores the picked batches and fills in the rest of the answer.
func (f *fetch) finish(p *fetchPart, raw protocol.FetchPartition, out pick, records []byte, done func()) {
	c := f.x.State().cursor(p.partKey, p.log)
	var pieces [][]byte
	end, last := int64(-1), -1
	for i := range out.batches {
		s := &out.batches[i]
		if s.at.VEnd <= p.offset {
			continue // a renumbered batch turned out to end below the requested offset
		}
		end = s.at.VEnd
		if s.slow != nil {
			pieces = append(pieces, s.slow)
			last = -1
			continue
		}
		logread.RestoreHeader(s.batch, s.at.V, s.at.Epoch)
		if last >= 0 && last == s.from { // neighbours stay one piece
			n := len(pieces) - 1
			pieces[n] = records[s.from-len(pieces[n]) : s.to]
		} else {
			pieces = append(pieces, records[s.from:s.to])
		}
		last = s.to
	}

	c.deadPE = max(c.deadPE, out.deadPE)
	p.outcome = outNothing
	to := f.hole(p, c, raw, out)
	if len(pieces) > 0 && p.onlyEmptied(out) {
		pieces = f.overEmptied(p, &out, end)
		to = -1
	}

	// The reader gets no batch, and none was held back or left out for lack of room.
	noBatches := len(pieces) == 0 && !out.held && !out.full
	switch {
	case len(pieces) == 0 && to >= 0:
		// The reader stands in a hole, and a marker takes it to the hole's end.
		pieces = append(pieces, p.sendOver(c, out, to))
	case noBatches && p.behindLastRecord(raw.HighWatermark) >= 0:
		// The reader has had all records, but the source's log ends in markers or aborted records, which are not copied. A marker takes
		// the reader to the source's end offset, which it would otherwise never reach (H11).
		end = p.behindLastRecord(raw.HighWatermark)
		pieces = append(pieces, p.overMarkers(c, out, end))
	case len(pieces) > 0:
		p.outcome = outAnswer
		if !p.inJump {
			f.h.atlas.chart(p.partKey, p.log).add(out.batches[0].at.V, out.batches[0].at.P)
		}
		c.advance(mark{p.offset, p.p, p.chain})
		c.advance(mark{end, out.next, out.chain})
		c.seen = max(c.seen, end)
	case out.held:
		// The next batch may not be shown yet, so the reader waits in front of it.
		p.outcome = outHeld
		c.advance(mark{p.offset, out.next, out.chain})
		if out.chain < 0 { // the offset came from a look-up, which the next try repeats
			c.lose()
			f.h.atlas.chart(p.partKey, p.log).forget()
		}
	case out.next > p.p:
		// The broker's batches had nothing for the reader, and the read goes on behind them.
		p.outcome = f.passedOver(p, c, out.next)
		c.advance(mark{p.offset, out.next, out.chain})
	case c.ru && f.q.IsolationLevel != 0 && !p.sided:
		// An open transaction blocks the reader, and the partition has yet to be read uncommitted (H16).
		p.outcome = outAgain
	case p.astray(p.p):
		// The read began behind dead batches. After an unclean election, clients' records may lie in their place, so
		// the next read must look its offset up again.
		c.lose()
	}

	p.sided = c.ru
	p.answer = protocol.FetchPartition{
		Partition: p.partition, PreferredReplica: -1, Records: pieces,
		AbortedNull: f.q.IsolationLevel == 0, LogStartOffset: -1,
	}
	p.marks(raw, out, end, c.seen)
	f.count(p)
	f.logStart(p, raw.LogStartOffset, done)
}

// marks fills in high watermark, last stable offset and aborted transactions.
func (p *fetchPart) marks(raw protocol.FetchPartition, out pick, end, seen int64) {
	l := p.log.Log
	open := l.Spans[len(l.Spans)-1]
	known := endBelow(p.log, raw.HighWatermark)
	hw := max(end, seen, l.Start, l.Spans[0].VStart)
	if known.ok {
		hw = max(hw, known.v) // the distance to the broker's high watermark would count dead batches (H14)
	}
	if raw.HighWatermark >= open.PStart && p.log.Record.Shadow == nil {
		hw = max(hw, open.VStart) // it may begin behind a hole, and have no checkpoint yet
	}
	_, ofSource := sourceEnd(p.log, raw.HighWatermark, hw)
	hw = max(hw, ofSource)

	a := &p.answer
	a.HighWatermark = hw
	a.LastStableOffset = hw
	if open.Kind == epoch.Native && raw.HighWatermark >= open.PStart {
		// Clients write to this span, so its ends are the broker's, in virtual offsets.
		a.HighWatermark = l.NativeAt(raw.HighWatermark)
		a.LastStableOffset = l.NativeAt(raw.LastStableOffset)
		if p.inJump {
			a.LastStableOffset = raw.LastStableOffset
		}
	}

	if len(out.batches) > 0 {
		if s := l.Spans[out.batches[0].at.Span]; s.Kind == epoch.Native {
			// No transaction is open where a span begins or ends (H9), so a transaction of another span has its marker
			// there too. A client that was told of it would drop the same producer's records in this span (M10).
			// Only a span that continues another one inherits its transactions.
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

// logStart fills in the virtual log start. If retention has moved the physical start, it looks up the first live batch.
func (f *fetch) logStart(p *fetchPart, physical int64, done func()) {
	if physical < 0 {
		done()
		return
	}
	if v, ok := f.h.startKnown(p.partKey, p.log, physical); ok {
		p.answer.LogStartOffset = v
		done()
		return
	}

	c := f.x.State().cursor(p.partKey, p.log)
	switch {
	case c.referral.follower:
		done() // A follower would refuse the look-up.
		return
	case f.h.now().Before(c.startAgain):
		done() // The last look-up has failed a moment ago.
		return
	}

	r := f.reader(p.partKey)
	r.optional = true
	r.virtualStart(p.log, func(v int64, code int16) {
		r.optional = false
		if code == 0 {
			p.answer.LogStartOffset = v
		} else {
			c.startAgain = f.h.now().Add(lookupPatience)
		}
		done()
	})
}

// alarm detects an open transaction in a mirrored span. A mirror leaves none open (H9), so it comes from a producer
// that bypasses the proxy, and it could block read_committed readers indefinitely. This connection then reads the
// partition's mirrored spans uncommitted, which is safe because stamps decide what is shown (H16).
func (f *fetch) alarm(p *fetchPart, raw protocol.FetchPartition) {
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
	if f.h.clientsOf(p.log).RoleOf(p.log).Due() {
		return // A switch is decided. Another instance may have read the stop already, and then lets clients write.
	}

	c := f.x.State().cursor(p.partKey, p.log)
	if c.ru {
		return
	}
	c.ru = true
	f.x.Log().Warn("a transaction is open in a mirrored partition: somebody writes to the destination past Lockstep",
		"topic", p.partKey.Topic, "partition", p.partKey.Partition, "lastStable", raw.LastStableOffset, "highWatermark", raw.HighWatermark)
	if f.h.count.Alarm != nil {
		f.h.count.Alarm(p.partKey.Topic, p.partKey.Partition)
	}
}
