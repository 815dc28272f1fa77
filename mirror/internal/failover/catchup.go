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

// A failover is requested with one command in the ledger for each partition. If a command has CatchUp set, it stays pending until the
// partition is mirrored up to the source's end. All commands of one failover carry the same timestamp, which identifies the failover. Each
// instance waits for its own partitions, and then lets them fail over together.

// watchFailovers starts a catchUp for each failover that waits for a partition on this instance to catch up with the source. It runs until
// ctx ends.
func (s *Mirror) watchFailovers(ctx context.Context) {
	feed := s.co.View.NewChangeFeed()
	defer feed.Close()
	var work jobs.KeyedGroup
	defer work.Wait()
	start := func(at time.Time, switchSeq int64, prepared bool) {
		work.Start(at.UnixNano(), func() {
			if !prepared || s.awaitDrained(ctx, at, switchSeq) {
				c := &catchUp{
					s:       s,
					at:      at,
					plan:    catchup.Tracker[partkey.Key]{Fenced: switchSeq > 0},
					drained: completenote.Of(s.co.View, s.Name, at),
				}
				c.run(ctx)
			}
		})
	}
	check := func(p Partition) {
		if cmd := waitingFailover(p); cmd != nil {
			start(cmd.At, cmd.By.Mark, cmd.By.Prepared)
		}
	}
	// Polling is needed too, because the ledger doesn't change when this instance takes a partition over.
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	for {
		select {
		case <-feed.Wake():
			feed.Take(func(topic string, n int32, _ *ledger.Partition) { check(s.Host.Partition(topic, n)) })
		case <-tick.C:
			for _, p := range s.Host.Partitions() {
				check(p)
			}
			if d, _ := completenote.SourceEndsNote.Shared(s.co.View, s.Name); d != nil && s.switchUndecided(d) {
				// Host.Partitions omits the partitions that have no work to do, and that may be all of them. So the ledger is also checked
				// for a switch that is waiting for the copy to be complete.
				start(d.At, d.Seq, true)
			}
		case <-ctx.Done():
			return
		}
	}
}

// waitingFailover returns the failover command that waits for p to catch up, or nil. p is nil for a partition that doesn't run on this
// instance.
func waitingFailover(p Partition) *ledger.Command {
	if p == nil {
		return nil
	}
	return p.WaitingFailover()
}

// catchUp is one instance's work before one failover: it waits until the instance's partitions have copied the source's remaining records,
// syncs the configs, and then lets the partitions fail over together.
type catchUp struct {
	s          *Mirror
	at         time.Time // the time of the failover's commands, which identifies the failover
	plan       catchup.Tracker[partkey.Key]
	producers  map[partkey.Key][]int64
	configSync finalConfigSync
	// drained holds the source's final end offsets, which a switch stores in the ledger once the fronts have halted all writes. It is nil
	// unless a switch has requested this failover in advance, before it halted the writes.
	drained        *completenote.SourceEnds
	idle           *idleTopics // may be nil
	reported       bool
	reporting      sync.WaitGroup // waits for reportComplete
	progressNoteID string         // the id of the ledger note with the progress, once that note has been written
}

const (
	gatherPause   = 25 * time.Millisecond
	catchUpPause  = 100 * time.Millisecond
	progressEvery = time.Second
	fencedPoll    = 2 * time.Millisecond
)

func (c *catchUp) run(ctx context.Context) {
	// Work on the destination runs in the background, so that a slow destination doesn't delay the requests to the source.
	var background jobs.KeyedGroup
	defer func() {
		background.Wait()
		if c.progressNoteID != "" {
			c.s.co.wg.Go(func() { c.s.co.dropNotes(ctx, ledger.FailoverProgressNote.Tombstone(c.progressNoteID)) })
		}
	}()
	workCtx, cancel := context.WithCancel(ctx)
	defer cancel()
	if c.drained != nil {
		c.idle = c.s.idleTopics.Swap(nil)
		c.pruneIdle(func(topic string) bool { return !c.drained.Idle(topic) })
	}
	if c.plan.Fenced {
		// The source doesn't change while a switch makes requests wait, so the configs can be synced in parallel with the catching up.
		background.Start(&c.configSync, func() { c.syncConfigs(workCtx) })
	}
	c.awaitCommands(ctx)
	if c.drained != nil && !c.drained.Lost() {
		_, waiting := c.partitions()
		c.completePartitions(workCtx, waiting, Permit{})
	}
	c.runRounds(workCtx, &background)
	c.reporting.Wait()
	if c.reported {
		// The background report to the switch (reportComplete) may have left more partitions waiting to fail over. Its sync of the configs
		// may have restarted their mirroring. Or it has found that a topic which was skipped as fully copied needs work after all.
		c.runRounds(workCtx, &background)
	}
}

// runRounds repeatedly compares the partitions with the source's end offsets. It returns when it has let all waiting partitions of this
// instance fail over.
func (c *catchUp) runRounds(ctx context.Context, background *jobs.KeyedGroup) {
	wait := c.s.firstTimeouts()
	due := time.Now().Add(progressEvery / 2)
	for ctx.Err() == nil {
		recs, waiting := c.partitions()
		if len(waiting) == 0 {
			return
		}
		for p := range waiting {
			p.SuspendRateLimit()
		}
		ends := c.s.Source.Ends(ctx, recs, wait)
		if ctx.Err() != nil {
			return
		}
		if c.plan.Fenced && len(ends.NoResponse) == 0 {
			awaitEnds(ctx, waiting, ends)
		}
		all, waiting := c.partitions() // More commands may have arrived during the request.
		for p := range waiting {
			p.SetSourceEnd(ends)
		}

		// Catching up is over when c.plan.Round returns true, which means that every partition has caught up or has been given up on. But
		// if another partition has joined the failover during the request to the source (len(all) > len(recs)), the loop must run again.
		//
		// If the source has not responded for some partition, all partitions fail over at once, because a failover must not wait for a lost
		// source.
		noResponse := len(ends.NoResponse) > 0
		over := !noResponse && c.plan.Round(ends.At, c.observe(recs, waiting, ends)) && len(all) == len(recs)
		if noResponse || over {
			if len(ends.NoResponse) == 0 && ends.Err == nil && !c.configsSettled(ctx) {
				// The source's final configs were just copied. A changed cleanup.policy restarts the mirroring of a topic's partitions, so
				// their progress must be checked again.
				continue
			}
			if len(ends.NoResponse) == 0 && !c.plan.Fenced {
				// The failover's report needs to know whether the destination has deleted records that the source still has. A switch has
				// already checked that, before it made the clients wait.
				c.s.Host.CompareRetention(ctx)
			}
			if c.drained != nil && c.drained.Lost() && ends.Err != nil {
				// The operator has declared the source lost, and the source has indeed not responded. So the partitions can count as fully
				// copied as they are.
				c.s.Source.ReportFailure(ends.Err)
				c.completePartitions(ctx, waiting, Permit{Why: noResponsePrefix + ends.Err.Error()})
			}
			c.release(waiting, ends)
			continue
		}

		for p, seq := range waiting {
			p.SetPermit(Permit{Seq: seq})
		}
		if time.Now().After(due) {
			due = time.Now().Add(progressEvery)
			c.findActiveProducers(ctx, waiting)
			progress, id := c.progress(waiting)
			background.Start(id, func() {
				ctx, cancel := context.WithTimeout(ctx, fault.PauseMax)
				defer cancel()
				// An error is ignored, because the next progress note replaces this one.
				_ = c.s.co.Writer.PutNotes(ctx, ledger.FailoverProgressNote.New(id, progress))
			})
		}

		// The source has responded once, so later rounds allow enough time for a leader election.
		wait = SourceTimeouts{Total: 10 * time.Second, Retry: fault.PauseMax, DialAfter: time.Second}
		if c.plan.Fenced {
			backoff.Sleep(ctx, gatherPause)
		} else {
			backoff.Sleep(ctx, catchUpPause)
		}
	}
}

// awaitEnds waits briefly for the partitions to be copied up to the given end offsets. A partition that is still behind would make the
// caller request the source's end offsets again, which prolongs the clients' wait during a switch.
func awaitEnds(ctx context.Context, waiting map[Partition]int64, ends *SourceEnds) {
	limit := time.Now().Add(catchUpPause)
	for p := range waiting {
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

// awaitCommands waits until this instance has read the failover's commands, which are spread over the ledger's partitions. A switch gives a
// command to every partition that is not STOPPED, so the wait can end as soon as all these partitions have a command.
func (c *catchUp) awaitCommands(ctx context.Context) {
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
			// A partition is no longer awaited once it is gone from the ledger, or has this failover's command.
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

// includes reports whether a partition takes part in this failover. The partition must belong to this mirror. Its latest command in the
// ledger must come from this failover, and must request that the remaining records are copied first (CatchUp).
func (c *catchUp) includes(e *ledger.Partition) bool {
	if e.Record == nil || e.Record.Mirror != c.s.Name {
		return false
	}
	return e.Command != nil && e.Command.CatchUp && e.Command.At.Equal(c.at)
}

// partitions returns the partitions of this failover. recs holds the ledger states of the partitions whose end offsets on the source must
// be watched. waiting holds the partitions that this instance mirrors, and that have yet to be allowed to fail over. Its values are the
// sequence numbers of their failover commands.
func (c *catchUp) partitions() (recs []*ledger.PartitionState, waiting map[Partition]int64) {
	c.eachBusy(func(e *ledger.Partition) {
		if c.includes(e) {
			recs = append(recs, e.Record)
		}
	})
	waiting = map[Partition]int64{}
	var own []*ledger.PartitionState
	for _, r := range recs {
		p := c.s.Host.Partition(r.Topic, r.Partition)
		cmd := waitingFailover(p)
		if cmd == nil || !cmd.At.Equal(c.at) {
			continue // The partition doesn't run on this instance, or has no waiting command of this failover.
		}
		if c.drained == nil && cmd.By.Prepared {
			// A switch gives its commands in advance (Prepared). Such a command waits until the fronts have halted all writes, and the
			// switch has stored the source's final end offsets in the ledger. Until then, c.drained is nil.
			continue
		}
		waiting[p] = cmd.Seq
		own = append(own, r)
	}
	if c.plan.Fenced {
		// In a switch the end offsets are final, so there is no need to watch for writes to other instances' partitions.
		recs = own
	}
	return recs, waiting
}

func (c *catchUp) observe(
	recs []*ledger.PartitionState,
	waiting map[Partition]int64,
	ends *SourceEnds,
) map[partkey.Key]catchup.Observation {
	view := c.s.co.View
	out := make(map[partkey.Key]catchup.Observation, len(recs))
	for _, r := range recs {
		k := partkey.Of(r.Topic, r.Partition)
		var x catchup.Observation
		p := c.s.Host.Partition(k.Topic, k.Partition)
		if _, mine := waiting[p]; mine {
			refused := c.s.Topics.Refusal(k.Topic)
			x = p.CatchUpProgress(refused)
			x.Excused = x.Excused || !view.Fresh()
			// No partitions are added to a topic once it is STOPPED. So the existing partitions wait until the source's new partitions are
			// set up.
			if n := ends.Partitions[k.Topic]; n > 0 && refused == "" && x.Agreed {
				if e := view.Partition(k.Topic, n-1); e == nil || !topics.Begun(e) {
					x.Agreed = false
					x.LastError = "the topic's new partitions were not set up"
				}
			}
		}
		x.End = ends.High[k]
		if err := ends.Absent[k]; err != nil {
			x.End = -1
			x.PermanentError = err.Error()
		}
		out[k] = x
	}
	return out
}

const noResponsePrefix = "the source did not answer: "

// release lets the waiting partitions fail over.
func (c *catchUp) release(waiting map[Partition]int64, ends *SourceEnds) {
	if ends.Err != nil {
		c.s.Source.ReportFailure(ends.Err) // This keeps the rest of the failover from waiting for the source again.
	}
	trimmed := c.s.Host.Trimmed()
	for p, seq := range waiting {
		k := p.Key()
		st := c.plan.Progress(k)
		v := Permit{Seq: seq, Released: true, Why: st.GaveUp, Trimmed: trimmed[k.Topic]}
		var end int64
		end, v.SourceResponded = ends.High[k]
		switch silence := cmp.Or(ends.NoResponse[k], ends.Err); {
		case ends.Absent[k] != nil:
			v.Why = ends.Absent[k].Error()
		case !v.SourceResponded && silence != nil:
			v.Why = noResponsePrefix + silence.Error()
		case !v.SourceResponded:
			// The partition joined the failover after the source's end offsets were requested. Its end offset is still unknown, so it waits
			// for the next request.
			continue
		case len(ends.NoResponse) > 0:
			if x := p.CatchUpProgress(""); !x.Agreed || x.Position < end {
				v.Why = "the source answered only for some partitions"
			}
		}
		if st.Rate > 0 && v.SourceResponded {
			v.Writing = &ledger.WriteActivity{}
			v.Writing.Add(ledger.WriteActivity{Rate: st.Rate, Producers: c.producers[k]})
		}
		p.SetPermit(v)
	}
	if len(ends.NoResponse) > 0 {
		c.s.log.Warn("failing over without catching up: the source does not answer",
			"partitions", len(waiting), "unanswered", len(ends.NoResponse))
	}
}

// findActiveProducers queries the source for the producers that have recently written to the waiting partitions. A source older than Kafka
// 2.8 doesn't support the query, and the producers then stay unknown.
func (c *catchUp) findActiveProducers(ctx context.Context, waiting map[Partition]int64) {
	var growing kadm.TopicsSet
	for p := range waiting {
		if c.plan.Progress(p.Key()).Rate > 0 {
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

// progress returns the value and the id of the ledger note that shows other instances how far this instance has caught up.
func (c *catchUp) progress(waiting map[Partition]int64) (_ ledger.FailoverProgress, id string) {
	out := ledger.FailoverProgress{At: c.at, Written: time.Now().UTC(), Topics: map[string]ledger.TopicProgress{}}
	// Each instance needs its own id for the note. No two instances own the same ledger partition, so the id contains the lowest ledger
	// partition that this instance uses for the failover.
	lowest := int32(ledger.Partitions)
	for p := range waiting {
		k := p.Key()
		lowest = min(lowest, ledger.PartitionOf(k.Topic, k.Partition))
		if st := c.plan.Progress(k); st.Behind > 0 || st.Rate > 0 {
			t := out.Topics[k.Topic]
			t.Behind += st.Behind
			t.Add(ledger.WriteActivity{Rate: st.Rate, Producers: c.producers[k]})
			out.Topics[k.Topic] = t
		}
	}
	if c.progressNoteID == "" {
		c.progressNoteID = fmt.Sprintf("%s.%d.%d", c.s.Name, c.at.UnixNano(), lowest)
	}
	return out, c.progressNoteID
}
