package mirror

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/topics/deletenote"
	"github.com/lockstep-kafka/lockstep/internal/topics/lossnote"
	"github.com/lockstep-kafka/lockstep/mirror/internal/epochstate"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topicrules"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topics"
)

const (
	// sweepWait bounds the questions about all log starts, and sweepGood is how long any answer but "no" is reused.
	sweepWait = 5 * time.Second
	sweepGood = 5 * time.Second
	// clockSlack allows for the source's clock, by which its retention goes.
	clockSlack = time.Minute
)

// sweeps finds out whether somebody has emptied most topics of the source.
type sweeps struct {
	s    *source
	turn chan *sweepAnswer // holds the newest answer while nobody asks
}

type sweepAnswer struct {
	asked  time.Time
	topics map[string]bool // the emptied ones; nil unless they are much
	err    error
}

func newSweeps(s *source) *sweeps {
	w := &sweeps{s: s, turn: make(chan *sweepAnswer, 1)}
	w.turn <- &sweepAnswer{}
	return w
}

// swept reports whether a topic is one of many that were emptied. Partitions that ask together share an answer.
func (w *sweeps) swept(ctx context.Context, topic string) (bool, error) {
	called := time.Now()
	var last *sweepAnswer
	select {
	case last = <-w.turn:
	case <-ctx.Done():
		return false, ctx.Err()
	}

	// An older "no" is never reused, because the topic may have been emptied since, and its copy would then lose its records too. An older
	// "yes" or error deletes nothing, so it is reused for a while.
	lasting := last.topics[topic] || last.err != nil
	if last.asked.Before(called) && (!lasting || time.Since(last.asked) > sweepWait+sweepGood) {
		last = &sweepAnswer{asked: time.Now()}
		last.topics, last.err = w.look(ctx)
		if last.topics != nil { // a front may just be noting that a client has done it
			backoff.Sleep(ctx, deletenote.WitnessLag)
			last.topics, last.err = w.look(ctx)
		}
	}
	if ctx.Err() != nil {
		w.turn <- &sweepAnswer{}
		return false, ctx.Err()
	}
	w.turn <- last
	return last.topics[topic], last.err
}

// shownRange is the offsets that a partition shows.
type shownRange struct {
	partition  int32
	start, end int64
}

// shown returns the partitions with records, whoever owns them, by topic. It leaves out the topics whose records go all
// the time, and those from which a client has deleted some through a front.
func (w *sweeps) shown() map[string][]shownRange {
	s := w.s
	out := map[string][]shownRange{}
	view := s.m.opts.View
	view.Each(func(e *ledger.Partition) {
		// The partitions of one failback don't start at the same moment, and the first few must not stand for all. So those that are about
		// to be mirrored are returned too. They have been told to mirror, or they are STOPPED while a switch keeps clients from writing to
		// them (Held), as it does when the clients have moved to the other cluster.
		starts := e.Record != nil && (view.WritesBlocked(e) || toldToMirror(e))
		switch {
		case !topics.Bound(e) && !starts:
			// No ledger entry ties the partition to a source: it has none, has failed over, or has yet to cut its log for a failback.
			return
		case e.Record.Mirror != s.o.Name:
			return // It belongs to another mirror.
		case ledger.IsDrillTopic(e.Topic) || lossnote.Transient(e.Topic):
			return // The records of a drill and of a repartition topic of Kafka Streams are deleted on purpose.
		}

		r := shownRange{partition: e.Partition, start: epochstate.ShownStart(&e.Record.Log)}
		if t := e.Tail(); t.Known {
			r.end = t.VEnd
		} else if cp := e.Checkpoint; cp != nil && cp.Lineage == e.Record.Lineage {
			r.end = cp.V
		}
		if o := e.Record.Log.Open(); o != nil { // a stop or an alignment may be newer than both
			r.end = max(r.end, o.VStart)
		}
		if r.end > r.start {
			out[e.Topic] = append(out[e.Topic], r)
		}
	})
	theirs, _ := topicsHost{s}.Followed()
	maps.DeleteFunc(out, func(topic string, _ []shownRange) bool {
		if time.Since(deletenote.Trimmed(view, topic)) < lossnote.Window {
			return true // Leave the topic out: a client has lately sent DeleteRecords for it through a front of this Lockstep.
		}
		// The same goes for a front of the source's Lockstep, whose ledger is theirs.
		return theirs != nil && time.Since(deletenote.Trimmed(theirs, topic)) < lossnote.Window
	})
	return out
}

// toldToMirror reports whether a partition's newest command asks for MIRRORING.
func toldToMirror(e *ledger.Partition) bool {
	return e.Command != nil && e.Command.Desired == epoch.StateMirroring
}

// look returns the topics of which the source has less than half of the records that its retention would keep, if they
// are much. One topic alone never is, because applications empty their own.
func (w *sweeps) look(ctx context.Context) (map[string]bool, error) {
	shown := w.shown()
	if len(shown) < 2 {
		return nil, nil
	}
	ctx, cancel := context.WithTimeout(ctx, sweepWait)
	defer cancel()
	starts, _ := ask.Offsets(ctx, w.s.client, logread.Start, sortedKeys(shown)...)
	if err := starts.Unanswered(); err != nil && len(starts.Topics()) == 0 { // a partition that doesn't answer counts as whole
		return nil, fmt.Errorf("ask the source for its log starts: %w", err)
	}
	left := map[string]int64{}
	for topic, parts := range shown {
		var here, there int64
		for _, r := range parts {
			o := starts.Of(topic, r.partition)
			here = here + r.end - r.start
			there = there + max(r.end-max(r.start, o.Offset), 0)
		}
		if 2*there < here {
			left[topic] = there
		}
	}
	much := func(n int) bool { return n > 1 && lossnote.Much(n, len(shown)) }
	if !much(len(left)) {
		return nil, nil
	}
	unexpired, err := w.unexpired(ctx, sortedKeys(left))
	swept := map[string]bool{}
	for topic, n := range unexpired {
		if 2*left[topic] < n {
			swept[topic] = true
		}
	}
	if err != nil || !much(len(swept)) {
		return nil, err
	}
	return swept, nil
}

// unexpired returns about how many records of each topic are here that the source's retention would keep. It leaves out
// topics with a limit in bytes, which may remove records of any age.
func (w *sweeps) unexpired(ctx context.Context, names []string) (map[string]int64, error) {
	synced := w.s.topics.State().Topics
	here := w.s.m.client
	out := map[string]int64{}
	byAge := map[int64][]string{}
	for _, name := range names {
		if t := synced[name]; t != nil && t.Configs != nil && t.Configs.Retention().Bytes == topicrules.Unlimited {
			age := t.Configs.Retention().Millis
			byAge[age] = append(byAge[age], name)
		}
	}
	for _, age := range slices.Sorted(maps.Keys(byAge)) {
		from, _ := ask.Offsets(ctx, here, logread.After(max(time.Now().Add(clockSlack).UnixMilli()-age, 1)), byAge[age]...)
		ends, _ := ask.Offsets(ctx, here, logread.HighWatermark, from.Topics()...)
		if err := cmp.Or(from.Unanswered(), ends.Unanswered()); err != nil {
			return nil, fmt.Errorf("ask the destination which records have expired: %w", err)
		}
		for k, first := range from.Known() {
			out[k.Topic] += max(ends.Of(k.Topic, k.Partition).Offset-first, 0)
		}
	}
	return out, nil
}
