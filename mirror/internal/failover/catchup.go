package failover

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/switchover/completenote"
	"github.com/lockstep-kafka/lockstep/mirror/internal/failover/catchup"
	"github.com/lockstep-kafka/lockstep/mirror/internal/fault"
	"github.com/lockstep-kafka/lockstep/mirror/internal/jobs"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topics"
)

// A stop is a failover. Its command with CatchUp stays pending while the partition mirrors up to the source's end. Each instance runs one
// catchUp for the commands of one stop, which it recognises by their common time, and then releases its partitions, so that they fail over.

// followStops starts a catchUp for each stop that a partition holds back.
func (s *Mirror) followStops(ctx context.Context) {
	feed := s.co.View.NewChangeFeed()
	defer feed.Close()
	var work jobs.Keyed
	defer work.Wait()
	start := func(at time.Time, mark int64, prepared bool) {
		work.Start(at.UnixNano(), func() {
			if !prepared || s.awaitDrained(ctx, at, mark) {
				c := &catchUp{
					s:       s,
					at:      at,
					plan:    catchup.Plan[partkey.Key]{Fenced: mark > 0},
					drained: completenote.Of(s.co.View, s.Name, at),
				}
				c.run(ctx)
			}
		})
	}
	look := func(p Partition) {
		if cmd := heldStop(p); cmd != nil {
			start(cmd.At, cmd.By.Mark, cmd.By.Prepared)
		}
	}
	// A partition that was taken over changes nothing in the ledger.
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	for {
		select {
		case <-feed.Wake():
			feed.Take(func(topic string, n int32, _ *ledger.Partition) { look(s.Host.Partition(topic, n)) })
		case <-tick.C:
			for _, p := range s.Host.Partitions() {
				look(p)
			}
			if d, _ := completenote.DrainedNote.Shared(s.co.View, s.Name); d != nil && s.undecided(d) { // a quiet partition is not among those
				start(d.At, d.Seq, true)
			}
		case <-ctx.Done():
			return
		}
	}
}

// heldStop takes nil for a partition that doesn't run here.
func heldStop(p Partition) *ledger.Command {
	if p == nil {
		return nil
	}
	return p.WaitingFailover()
}

// catchUp is this instance's share of one stop.
type catchUp struct {
	s         *Mirror
	at        time.Time // of the commands
	plan      catchup.Plan[partkey.Key]
	producers map[partkey.Key][]int64
	fence     fence
	drained   *completenote.Drained // nil unless the stop has prepared commands, which wait for it
	quiet     *quietTopics          // it may be nil
	vouched   bool
	vouching  sync.WaitGroup // see vouch
	note      string         // the id of its progress note, once there is one
}

const (
	gatherPause   = 25 * time.Millisecond
	catchUpPause  = 100 * time.Millisecond
	progressEvery = time.Second
	fencedPoll    = 2 * time.Millisecond
)

func (c *catchUp) run(ctx context.Context) {
	var telling jobs.Keyed // a destination that is slow must not hold up the questions
	defer func() {
		telling.Wait()
		if c.note != "" {
			c.s.co.wg.Go(func() { c.s.co.dropNotes(ctx, ledger.FailoverProgressNote.Tombstone(c.note)) })
		}
	}()
	carrying, cancel := context.WithCancel(ctx)
	defer cancel()
	if c.drained != nil {
		c.quiet = c.s.surveyed.Swap(nil)
		c.rouse(func(topic string) bool { return !c.drained.Quiet(topic) })
	}
	if c.plan.Fenced { // nothing changes behind a fence, so the comparison can run beside the catching up
		telling.Start(&c.fence, func() { c.carry(carrying) })
	}
	c.gather(ctx)
	if c.drained != nil && !c.drained.Lost() {
		_, held := c.members()
		c.complete(carrying, held, Permit{})
	}
	c.catchUp(carrying, &telling)
	c.vouching.Wait()
	if c.vouched { // a changed config may have restarted partitions, and a topic may be quiet no more
		c.catchUp(carrying, &telling)
	}
}

// catchUp returns when it has released all partitions that wait here.
func (c *catchUp) catchUp(ctx context.Context, telling *jobs.Keyed) {
	wait := c.s.firstPatience()
	due := time.Now().Add(progressEvery / 2)
	for ctx.Err() == nil {
		recs, held := c.members()
		if len(held) == 0 {
			return
		}
		for p := range held {
			p.SuspendRateLimit()
		}
		ends := c.s.Source.Ends(ctx, recs, wait)
		if ctx.Err() != nil {
			return
		}
		if c.plan.Fenced && len(ends.Silent) == 0 {
			awaitEnds(ctx, held, ends)
		}
		all, held := c.members() // more may have come meanwhile
		for p := range held {
			p.SetSourceEnd(ends)
		}

		// Round reports whether each partition has caught up or was given up. Catching up is then over, unless a partition has got its
		// command during this round, which makes all longer than recs. If the source has not responded for some partition (Silent), all
		// stop at once, because a failover must not wait for a source that is gone.
		silent := len(ends.Silent) > 0
		over := !silent && c.plan.Round(ends.At, c.sights(recs, held, ends)) && len(all) == len(recs)
		if silent || over {
			if len(ends.Silent) == 0 && ends.Err == nil && !c.carried(ctx) {
				continue // The source's last configs were taken over, which may have restarted partitions. They need another round.
			}
			if len(ends.Silent) == 0 && !c.plan.Fenced { // a switch has looked before its clients had to wait
				c.s.Host.CompareRetention(ctx)
			}
			if c.drained != nil && c.drained.Lost() && ends.Err != nil {
				// The switch expects no response from the source, and none has come. Its partitions can be complete as they are.
				c.s.Source.Failed(ends.Err)
				c.complete(ctx, held, Permit{Why: unanswered + ends.Err.Error()})
			}
			c.release(held, ends)
			continue
		}

		for p, seq := range held {
			p.SetPermit(Permit{Seq: seq})
		}
		if time.Now().After(due) {
			due = time.Now().Add(progressEvery)
			c.nameWriters(ctx, held)
			progress, id := c.progress(held)
			telling.Start(id, func() {
				ctx, cancel := context.WithTimeout(ctx, fault.PauseMax)
				defer cancel()
				_ = c.s.co.Writer.PutNotes(ctx, ledger.FailoverProgressNote.New(id, progress)) // the next one replaces it
			})
		}

		// A source that has answered gets time for a leader election.
		wait = Patience{Silence: 10 * time.Second, Errors: fault.PauseMax, Knock: time.Second}
		if c.plan.Fenced {
			backoff.Sleep(ctx, gatherPause)
		} else {
			backoff.Sleep(ctx, catchUpPause)
		}
	}
}

// awaitEnds gives the last records a moment to arrive. Behind a fence that saves another round of questions.
func awaitEnds(ctx context.Context, held map[Partition]int64, ends *Ends) {
	limit := time.Now().Add(catchUpPause)
	for p := range held {
		for end := ends.High[p.Key()]; ; {
			if x := p.CatchUpProgress(""); !x.Agreed || x.Position >= end {
				break
			}
			if time.Now().After(limit) || !backoff.Sleep(ctx, fencedPoll) {
				return
			}
		}
	}
}

// gather waits while the stop's commands arrive from their ledger partitions. A switch gives one to every partition that is
// not STOPPED, so it is known when the last has come.
func (c *catchUp) gather(ctx context.Context) {
	view := c.s.co.View
	var awaited []*ledger.Partition
	c.eachBusy(func(e *ledger.Partition) {
		r := e.Record
		if r == nil || r.Mirror != c.s.Name {
			return // The partition's ledger entry can't be read, or it belongs to another mirror.
		}
		// No command is expected for a partition that is STOPPED, nor for the stand-in topic of a drill.
		if r.State != epoch.StateStopped && !ledger.IsDrillTopic(e.Topic) {
			awaited = append(awaited, e)
		}
	})
	pause := time.NewTimer(gatherPause)
	defer pause.Stop()
	for before := len(awaited) + 1; ; {
		changed := view.Changed()
		awaited = slices.DeleteFunc(awaited, func(e *ledger.Partition) bool {
			e = view.Partition(e.Topic, e.Partition)
			// Drop a partition from the awaited ones when it has left the ledger, or has the command of this stop.
			return e == nil || (e.Command != nil && e.Command.At.Equal(c.at))
		})
		if len(awaited) == 0 {
			return
		}
		if len(awaited) < before {
			before = len(awaited)
			pause.Reset(gatherPause)
		}
		select {
		case <-changed:
		case <-pause.C:
			return
		case <-ctx.Done():
			return
		}
	}
}

// concerns reports whether a partition is of this mirror, and has this stop's command to catch up first.
func (c *catchUp) concerns(e *ledger.Partition) bool {
	if e.Record == nil || e.Record.Mirror != c.s.Name {
		return false
	}
	return e.Command != nil && e.Command.CatchUp && e.Command.At.Equal(c.at)
}

// members returns the records of the stop's partitions whose ends count, and the partitions that wait here, with their
// command's number.
func (c *catchUp) members() (recs []*ledger.PartitionState, held map[Partition]int64) {
	c.eachBusy(func(e *ledger.Partition) {
		if c.concerns(e) {
			recs = append(recs, e.Record)
		}
	})
	held = map[Partition]int64{}
	var own []*ledger.PartitionState
	for _, r := range recs {
		p := c.s.Host.Partition(r.Topic, r.Partition)
		cmd := heldStop(p)
		if cmd == nil || !cmd.At.Equal(c.at) {
			continue // This instance doesn't run the partition, or that has no command of this stop that waits for catching up.
		}
		if c.drained == nil && cmd.By.Prepared {
			// A switch gives its commands in advance (Prepared). They wait until the fronts have stopped all writes, and the switch has
			// noted the source's final ends in c.drained.
			continue
		}
		held[p] = cmd.Seq
		own = append(own, r)
	}
	if c.plan.Fenced { // the ends are final, so nobody waits for the others' writers
		recs = own
	}
	return recs, held
}

func (c *catchUp) sights(recs []*ledger.PartitionState, held map[Partition]int64, ends *Ends) map[partkey.Key]catchup.Sight {
	view := c.s.co.View
	out := make(map[partkey.Key]catchup.Sight, len(recs))
	for _, r := range recs {
		k := partkey.Of(r.Topic, r.Partition)
		var x catchup.Sight
		p := c.s.Host.Partition(k.Topic, k.Partition)
		if _, mine := held[p]; mine {
			refused := c.s.Topics.Refusal(k.Topic)
			x = p.CatchUpProgress(refused)
			x.Excused = x.Excused || !view.Fresh()
			// A topic that is STOPPED gets no more partitions, so the known ones wait for the new.
			if n := ends.Partitions[k.Topic]; n > 0 && refused == "" && x.Agreed {
				if e := view.Partition(k.Topic, n-1); e == nil || !topics.Begun(e) {
					x.Agreed = false
					x.Trouble = "the topic's new partitions were not set up"
				}
			}
		}
		x.End = ends.High[k]
		if err := ends.Absent[k]; err != nil {
			x.End = -1
			x.Hopeless = err.Error()
		}
		out[k] = x
	}
	return out
}

const unanswered = "the source did not answer: "

// release lets the partitions stop.
func (c *catchUp) release(held map[Partition]int64, ends *Ends) {
	if ends.Err != nil {
		c.s.Source.Failed(ends.Err) // so that the rest of the stop doesn't wait for the source again
	}
	trimmed := c.s.Host.Trimmed()
	for p, seq := range held {
		k := p.Key()
		st := c.plan.Standing(k)
		v := Permit{Seq: seq, Released: true, Why: st.GaveUp, Trimmed: trimmed[k.Topic]}
		var end int64
		end, v.Asked = ends.High[k]
		switch silence := cmp.Or(ends.Silent[k], ends.Err); {
		case ends.Absent[k] != nil:
			v.Why = ends.Absent[k].Error()
		case !v.Asked && silence != nil:
			v.Why = unanswered + silence.Error()
		case !v.Asked:
			continue // its command came during the last question
		case len(ends.Silent) > 0:
			if x := p.CatchUpProgress(""); !x.Agreed || x.Position < end {
				v.Why = "the source answered only for some partitions"
			}
		}
		if st.Rate > 0 && v.Asked {
			v.Writing = &ledger.WriteActivity{}
			v.Writing.Add(ledger.WriteActivity{Rate: st.Rate, Producers: c.producers[k]})
		}
		p.SetPermit(v)
	}
	if len(ends.Silent) > 0 {
		c.s.log.Warn("failing over without catching up: the source does not answer",
			"partitions", len(held), "unanswered", len(ends.Silent))
	}
}

// nameWriters asks which producers have written lately. A source older than
// Kafka 2.8 can't say, and the writers then stay without a name.
func (c *catchUp) nameWriters(ctx context.Context, held map[Partition]int64) {
	var growing kadm.TopicsSet
	for p := range held {
		if c.plan.Standing(p.Key()).Rate > 0 {
			growing.Add(p.Key().Topic, p.Key().Partition)
		}
	}
	if len(growing) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, progressEvery)
	defer cancel()
	found, err := c.s.admin.DescribeProducers(ctx, growing)
	if err != nil {
		return
	}
	c.producers = map[partkey.Key][]int64{}
	since := max(c.at.UnixMilli(), time.Now().Add(-catchup.Grace).UnixMilli())
	found.EachProducer(func(x kadm.DescribedProducer) {
		k := partkey.Of(x.Topic, x.Partition)
		if x.LastTimestamp >= since {
			c.producers[k] = append(c.producers[k], x.ProducerID)
		}
	})
}

// progress returns the note that tells the other instances how far this one is.
func (c *catchUp) progress(held map[Partition]int64) (_ ledger.FailoverProgress, id string) {
	out := ledger.FailoverProgress{At: c.at, Written: time.Now().UTC(), Topics: map[string]ledger.TopicProgress{}}
	home := int32(ledger.Partitions) // the lowest one stands for this instance
	for p := range held {
		k := p.Key()
		home = min(home, ledger.PartitionOf(k.Topic, k.Partition))
		if st := c.plan.Standing(k); st.Behind > 0 || st.Rate > 0 {
			t := out.Topics[k.Topic]
			t.Behind += st.Behind
			t.Add(ledger.WriteActivity{Rate: st.Rate, Producers: c.producers[k]})
			out.Topics[k.Topic] = t
		}
	}
	if c.note == "" {
		c.note = fmt.Sprintf("%s.%d.%d", c.s.Name, c.at.UnixNano(), home)
	}
	return out, c.note
}
