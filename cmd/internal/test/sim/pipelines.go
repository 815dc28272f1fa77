package sim

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
)

// The pipelines' names are those of their groups and clients, and begin the values of their output.
const classicPipeline, consumerPipeline = "pipeline-classic", "pipeline-consumer"

func pipelineNames() []string { return []string{classicPipeline, consumerPipeline} }

// ofPipeline reports whether a record is a pipeline's output, which is part of no transaction.
func ofPipeline(value string) bool { return strings.HasPrefix(value, "pipeline-") }

// pipe reads the events, writes a record for each, and commits when those are acknowledged. Now and then it is busy in between
// for longer than a failover takes.
func (c *crowd) pipe(ctx context.Context, name string, rnd *rand.Rand) {
	opts := []kgo.Opt{kgo.ConsumerGroup(name), kgo.ConsumeTopics(eventsTopic), kgo.DisableAutoCommit()}
	if name == consumerPipeline {
		opts = append(opts, kgo.ServerSideBalancer())
	}
	cl := c.client(name, opts...)
	defer cl.Close()
	defer context.AfterFunc(ctx, cl.Close)() // nothing else ends a write to a front that stays shut
	for n := 0; backoff.Sleep(ctx, 300*time.Millisecond); {
		fetches := cl.PollFetches(ctx)
		for _, e := range fetches.Errors() {
			c.judgePipeline(name, e.Err)
		}
		if rnd.IntN(20) == 0 {
			backoff.Sleep(ctx, time.Duration(rnd.IntN(12))*time.Second)
		}
		var records []*kgo.Record
		for in := range fetches.RecordsAll() {
			n++
			records = append(records, c.journal.send(outputTopic, in.Partition, fmt.Sprintf("%s:%s#%d", name, in.Value, n)))
		}
		err := cl.ProduceSync(ctx, records...).FirstErr()
		if ctx.Err() != nil {
			return
		}
		if err != nil {
			c.fatal(name, err)
			return
		}
		c.journal.tell(acknowledged, records...)
		c.judgePipeline(name, cl.CommitUncommittedOffsets(ctx))
	}
}

// judgePipeline looks at an error, which may be nil. A coordinator's refusal would end an application that catches nothing. A fault
// may cause one by ending the member's session, but neither a failover nor a planned switch may.
func (c *crowd) judgePipeline(name string, err error) {
	evictions := []error{kerr.UnknownMemberID, kerr.IllegalGeneration, kerr.GroupIDNotFound, kerr.StaleMemberEpoch, kerr.FencedMemberEpoch}
	if !slices.ContainsFunc(evictions, func(e error) bool { return errors.Is(err, e) }) {
		return
	}
	isFailover := causedBy("lose", "sever", "collapse", "die")
	isPause := causedBy("pause") // of the mirror, which no client notices
	otherFault := func(s spell) bool { return s.fault && !isFailover(s) && !isPause(s) }
	if c.weather.since(time.Now().Add(-recovery), otherFault) {
		c.Count(plot.Excuses, "a pipeline is refused after a fault", 1)
		return
	}
	c.journal.fail(plot.Faultf("a pipeline is refused without a fault", "%s at %s: %v", name, clock(time.Now()), err))
}

// pipelines checks that each pipeline has written a record for each event. An export is no remedy, because the disks might have gone.
func (a *auditor) pipelines() error {
	if !a.Has("pipes") {
		return nil
	}
	done := map[string]bool{}
	for _, value := range a.shown {
		if ofPipeline(value) && a.inPlace(a.journal.writes[value]) {
			work, _, _ := strings.Cut(value, "#")
			done[work] = true
		}
	}
	skipped := findings{kind: "a pipeline lacks an output"}
	for at, value := range a.shown {
		for _, name := range pipelineNames() {
			if at.topic == eventsTopic && !done[name+":"+value] {
				skipped.add("%s for %v at %v", name, a.journal.writes[value], at)
			}
		}
	}
	return skipped.err()
}
