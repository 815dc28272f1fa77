package mirror

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/network/transit"
	"github.com/lockstep-kafka/lockstep/internal/topics/deletenote"
	"github.com/lockstep-kafka/lockstep/internal/topics/lossnote"
	"github.com/lockstep-kafka/lockstep/mirror/internal/epochstate"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topicadmin"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topicrules"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topics"
)

const (
	// emptiedTimeout is the timeout for requesting all log starts. emptiedResultTTL is how long an error, or the result that a topic was
	// emptied, is reused.
	emptiedTimeout   = 5 * time.Second
	emptiedResultTTL = 5 * time.Second
	// clockSlack allows for a difference between this instance's clock and the source's clock, which the source's retention uses.
	clockSlack = time.Minute
)

// emptiedDetector detects that somebody has deleted the records of many source topics at once. The mirror uses it to avoid deleting these
// records from the copies too.
type emptiedDetector struct {
	s *runningMirror
	// latest holds the newest result. A caller takes the result out while it runs a check, so only one check runs at a time.
	latest chan *emptiedResult
}

// emptiedResult is the cached result of one check for source topics whose records were deleted all at once.
type emptiedResult struct {
	checkedAt time.Time
	// topics holds the emptied topics. It is nil if they are too few to suggest an accident (see findEmptied).
	topics map[string]bool
	err    error
}

func newEmptiedDetector(s *runningMirror) *emptiedDetector {
	w := &emptiedDetector{s: s, latest: make(chan *emptiedResult, 1)}
	w.latest <- &emptiedResult{}
	return w
}

// keepIfEmptied stores in the ledger that a partition's copy keeps its records below an offset, if the source has deleted them together
// with those of many other topics. r is the partition's state. It implements [engine.Options].KeepIfEmptied.
func (w *emptiedDetector) keepIfEmptied(ctx context.Context, r *ledger.PartitionState, below int64) error {
	emptied, err := w.wasEmptied(ctx, r.Topic)
	if err != nil || !emptied {
		return err
	}
	w.s.log.Error("the source has deleted most records of many topics before their retention had passed, so the records are kept here",
		"topic", r.Topic, "partition", r.Partition, "below", below)
	kept := lossnote.Records{SourceTopicID: r.SourceTopicID, Below: below, At: time.Now().UTC()}
	return w.s.m.opts.Writer.PutNotes(ctx, lossnote.RecordsNote.New(r.Key(), kept))
}

// forgetKeptRecords removes the ledger's notes about records that this instance's partitions no longer keep. The copy's log start then
// follows the source's again.
func (w *retentionMonitor) forgetKeptRecords(ctx context.Context) error {
	m := w.s.m
	view := m.opts.View
	ended := lossnote.RecordsNote.Expired(view, func(id string, kept *lossnote.Records) bool {
		switch p := lossnote.PartitionOf(view, id); {
		case p == nil || p.Record == nil:
			return false // The note goes with its topic.
		case !m.owned.Has(p.LedgerPartition) || p.Record.Mirror != w.s.o.Name:
			return false
		case !view.Role(p).Follows():
			return true // The partition has failed over, so an operator has chosen the copy.
		case lossnote.KeptRecords(view, p.Record) == nil:
			return true // An operator has chosen the source.
		default:
			// Once the copy's own retention has deleted the records, nothing is left to decide.
			return w.copyStarts[partkey.Of(p.Topic, p.Partition)].deleted >= kept.Below
		}
	})
	ctx, cancel := transit.WithTimeout(ctx, retentionEvery)
	defer cancel()
	return m.opts.Writer.PutNotes(ctx, ended...)
}

// deletesOnPurpose reports whether a client or an application deletes a topic's records, so that their absence from the source is no loss.
func (s *runningMirror) deletesOnPurpose(topic string) bool {
	if ledger.IsDrillTopic(topic) || lossnote.Transient(topic) {
		return true
	}
	return slices.ContainsFunc(s.frontLedgers(), func(v *ledger.View) bool {
		return time.Since(deletenote.RecordsDeletedAt(v, topic)) < lossnote.Window
	})
}

// wasEmptied reports whether a topic is part of a mass deletion, in which the records of many source topics were deleted at once. Such a
// deletion may be an accident, so the mirror doesn't repeat it on the copy. Concurrent callers share one result.
func (w *emptiedDetector) wasEmptied(ctx context.Context, topic string) (bool, error) {
	called := time.Now()
	var last *emptiedResult
	select {
	case last = <-w.latest:
	case <-ctx.Done():
		return false, ctx.Err()
	}

	// The result false lets the caller delete the same records from the copy. So it must come from a fresh check, because the topic may
	// have been emptied just now. The result true or an error prevents the deletion, and so can safely be reused for a while.
	lasting := last.topics[topic] || last.err != nil
	if last.checkedAt.Before(called) && (!lasting || time.Since(last.checkedAt) > emptiedTimeout+emptiedResultTTL) {
		last = &emptiedResult{checkedAt: time.Now()}
		last.topics, last.err = w.findEmptied(ctx)
		if last.topics != nil {
			// Deletions that a client has requested through a front are deliberate, and don't count.
			w.s.awaitFrontNotes(ctx)
			last.topics, last.err = w.findEmptied(ctx)
		}
	}
	if ctx.Err() != nil {
		w.latest <- &emptiedResult{}
		return false, ctx.Err()
	}
	w.latest <- last
	return last.topics[topic], last.err
}

// visibleRange is the range of offsets that clients can read in one partition of a copy. It is compared with the source's log start to find
// out how much the source has deleted.
type visibleRange struct {
	partition  int32
	start, end int64
	// native is the partition's log if clients wrote its last records. Only the broker knows where such a log ends.
	native *epoch.Log
}

// visibleRanges returns, by topic, the mirror's partitions that have records, whichever instance owns them. It leaves out topics whose
// records are deleted routinely, and topics from which a client has lately deleted records through a front.
func (w *emptiedDetector) visibleRanges() map[string][]visibleRange {
	s := w.s
	out := map[string][]visibleRange{}
	view := s.m.opts.View
	view.Each(func(e *ledger.Partition) {
		// Include the partitions that are about to fail back, because they don't all begin mirroring at the same moment. Otherwise the
		// total would be too small, and a few emptied topics would look like a mass deletion.
		//
		// A partition is about to fail back in two cases. It has a command to begin mirroring, or a switch blocks writes to it because its
		// clients have moved to the other cluster.
		failsBack := e.Record != nil && (view.WritesBlocked(e) || hasMirrorCommand(e))
		switch {
		case !topics.Bound(e) && !failsBack:
			// The ledger doesn't tie the partition to a source. The partition has no entry, has failed over, or has yet to be truncated for
			// a failback.
			return
		case e.Record.Mirror != s.o.Name:
			return // The partition belongs to another mirror.
		}

		r := visibleRange{partition: e.Partition, start: epochstate.VisibleStart(&e.Record.Log)}
		if kept := lossnote.KeptRecords(view, e.Record); kept != nil && time.Since(kept.At) > lossnote.Window {
			r.start = max(r.start, kept.Below) // These records belong to an earlier loss, which must not make a new deletion suspicious.
		}
		if t := e.Tail(); t.Known {
			r.end = t.VEnd
		} else if cp := e.Checkpoint; cp != nil && cp.Lineage == e.Record.Lineage {
			r.end = cp.V
		}
		if o := e.Record.Log.Open(); o != nil { // A failover or a LOG_ALIGNMENT may have set a newer end than the two values above.
			r.end = max(r.end, o.VStart)
			if o.Kind == epoch.Native {
				r.native = &e.Record.Log
			}
		}
		if r.end > r.start || r.native != nil {
			out[e.Topic] = append(out[e.Topic], r)
		}
	})
	maps.DeleteFunc(out, func(topic string, _ []visibleRange) bool { return s.deletesOnPurpose(topic) })
	return out
}

// addNativeEnds sets the end of each range whose last records were written by clients, and removes the ranges that turn out to be empty.
// Without those records, a topic whose older records have expired would seem to have nothing left on the source.
func (w *emptiedDetector) addNativeEnds(ctx context.Context, visible map[string][]visibleRange) error {
	var names []string
	for topic, parts := range visible {
		if slices.ContainsFunc(parts, func(r visibleRange) bool { return r.native != nil }) {
			names = append(names, topic)
		}
	}
	if len(names) == 0 {
		return nil
	}
	ends, _ := ask.Offsets(ctx, w.s.m.client, logread.HighWatermark, names...)
	if err := ends.ErrExceptRetriable(); err != nil {
		return fmt.Errorf("ask the destination for its log ends: %w", err)
	}
	for _, topic := range names {
		parts := visible[topic]
		for i, r := range parts {
			if end := ends.Of(topic, r.partition); r.native != nil && end.Err == nil {
				parts[i].end = max(r.end, r.native.NativeEnd(end.Offset))
			}
		}
		visible[topic] = slices.DeleteFunc(parts, func(r visibleRange) bool { return r.end <= r.start })
	}
	maps.DeleteFunc(visible, func(_ string, parts []visibleRange) bool { return len(parts) == 0 })
	return nil
}

// hasMirrorCommand reports whether a partition's newest command asks for MIRRORING.
func hasMirrorCommand(e *ledger.Partition) bool {
	return e.Command != nil && e.Command.Desired == epoch.StateMirroring
}

// findEmptied returns the source's emptied topics. A topic counts as emptied if it has less than half of the records that its retention
// would keep. The result is nil unless there are many such topics. A single topic is never enough, because applications empty their own
// topics.
func (w *emptiedDetector) findEmptied(ctx context.Context) (map[string]bool, error) {
	visible := w.visibleRanges()
	if len(visible) < 2 {
		return nil, nil
	}
	ctx, cancel := context.WithTimeout(ctx, emptiedTimeout)
	defer cancel()
	if err := w.addNativeEnds(ctx, visible); err != nil || len(visible) < 2 {
		return nil, err
	}
	starts, _ := ask.Offsets(ctx, w.s.client, logread.Start, sortedKeys(visible)...)
	if err := starts.ErrExceptRetriable(); err != nil && len(starts.Topics()) == 0 {
		// This is an error only if the source has returned no log start at all. Otherwise a partition without a response counts as not
		// emptied.
		return nil, fmt.Errorf("ask the source for its log starts: %w", err)
	}
	remaining := map[string]int64{}
	for topic, parts := range visible {
		var inCopy, onSource int64
		for _, r := range parts {
			o := starts.Of(topic, r.partition)
			inCopy = inCopy + r.end - r.start
			onSource = onSource + max(r.end-max(r.start, o.Offset), 0)
		}
		if 2*onSource < inCopy {
			remaining[topic] = onSource
		}
	}
	tooMany := func(n int) bool { return n > 1 && lossnote.IsDisaster(n, len(visible)) }
	if !tooMany(len(remaining)) {
		return nil, nil
	}
	unexpired, err := w.countUnexpired(ctx, sortedKeys(remaining))
	emptied := map[string]bool{}
	for topic, n := range unexpired {
		if 2*remaining[topic] < n {
			emptied[topic] = true
		}
	}
	if err != nil || !tooMany(len(emptied)) {
		return nil, err
	}
	return emptied, nil
}

// countUnexpired estimates, for each topic, how many of the copy's records the source's retention would keep. It leaves out topics with
// retention.bytes, because that limit may remove records of any age.
func (w *emptiedDetector) countUnexpired(ctx context.Context, names []string) (map[string]int64, error) {
	retentions, err := w.readRetentions(ctx, names)
	if err != nil {
		return nil, err
	}
	dest := w.s.m.client
	out := map[string]int64{}
	byAge := map[int64][]string{}
	for _, name := range names {
		if r, known := retentions[name]; known && r.Bytes == topicrules.Unlimited {
			byAge[r.Millis] = append(byAge[r.Millis], name)
		}
	}
	for _, age := range slices.Sorted(maps.Keys(byAge)) {
		from, _ := ask.Offsets(ctx, dest, logread.After(max(time.Now().Add(clockSlack).UnixMilli()-age, 1)), byAge[age]...)
		ends, _ := ask.Offsets(ctx, dest, logread.HighWatermark, from.Topics()...)
		if err := cmp.Or(from.ErrExceptRetriable(), ends.ErrExceptRetriable()); err != nil {
			return nil, fmt.Errorf("ask the destination which records have expired: %w", err)
		}
		for k, first := range from.Known() {
			out[k.Topic] += max(ends.Of(k.Topic, k.Partition).Offset-first, 0)
		}
	}
	return out, nil
}

// readRetentions returns, for each topic, the retention that may explain a deletion. That is the lower of the retention that the source has
// now and the one that the last sync found. The source's brokers can apply a new retention before the next sync sees it, and somebody who
// empties a topic in that way soon raises the retention again.
func (w *emptiedDetector) readRetentions(ctx context.Context, names []string) (map[string]topicrules.Retention, error) {
	synced := w.s.topics.State().Topics
	now, err := topicadmin.Configs(ctx, kadm.NewClient(w.s.client), names...)
	if now == nil {
		return nil, fmt.Errorf("ask the source for its topics' retention: %w", err)
	}
	out := map[string]topicrules.Retention{}
	for _, name := range names {
		t := synced[name]
		if t == nil || t.Configs == nil {
			continue
		}
		out[name] = t.Configs.Retention()
		if now[name] != nil && now[name].Retention() != out[name] {
			out[name] = out[name].Lowest(now[name].Retention())
			w.s.topics.RequestSync()
		}
	}
	return out, nil
}
