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

// A pipeline's name is also its group id, its client id, and the prefix of the values that it writes.
const classicPipeline, consumerPipeline = "pipeline-classic", "pipeline-consumer"

func pipelineNames() []string { return []string{classicPipeline, consumerPipeline} }

// isPipelineOutput reports whether a record with this value was written by a pipeline. Such a record is not part of a transaction.
func isPipelineOutput(value string) bool { return strings.HasPrefix(value, "pipeline-") }

// runPipeline reads the topic events, writes one record for each event, and commits its offsets when these records are acknowledged.
// Occasionally it pauses between reading and writing for longer than a failover takes.
func (c *workload) runPipeline(ctx context.Context, name string, rnd *rand.Rand) {
	opts := []kgo.Opt{kgo.ConsumerGroup(name), kgo.ConsumeTopics(eventsTopic), kgo.DisableAutoCommit()}
	if name == consumerPipeline {
		opts = append(opts, kgo.ServerSideBalancer())
	}
	cl := c.client(name, opts...)
	defer cl.Close()
	defer context.AfterFunc(ctx, cl.Close)() // only closing the client ends a write that a front keeps waiting
	for n := 0; backoff.Sleep(ctx, 300*time.Millisecond); {
		fetches := cl.PollFetches(ctx)
		for _, e := range fetches.Errors() {
			c.checkPipelineError(name, e.Err)
		}
		if rnd.IntN(20) == 0 {
			backoff.Sleep(ctx, time.Duration(rnd.IntN(12))*time.Second)
		}
		var records []*kgo.Record
		for in := range fetches.RecordsAll() {
			n++
			records = append(records, c.observed.newRecord(outputTopic, in.Partition, fmt.Sprintf("%s:%s#%d", name, in.Value, n)))
		}
		err := cl.ProduceSync(ctx, records...).FirstErr()
		if ctx.Err() != nil {
			return
		}
		if err != nil {
			c.reportFatal(name, err)
			return
		}
		c.observed.setOutcome(acknowledged, records...)
		c.checkPipelineError(name, cl.CommitUncommittedOffsets(ctx))
	}
}

// checkPipelineError fails the history if err, which may be nil, says that the coordinator rejects the pipeline as a member. Such an error
// would end an application that catches no exceptions. A fault may cause the error by making the member's session expire, but a failover or
// a planned switch must not.
func (c *workload) checkPipelineError(name string, err error) {
	evictions := []error{kerr.UnknownMemberID, kerr.IllegalGeneration, kerr.GroupIDNotFound, kerr.StaleMemberEpoch, kerr.FencedMemberEpoch}
	if !slices.ContainsFunc(evictions, func(e error) bool { return errors.Is(err, e) }) {
		return
	}
	isFailover := causedBy("lose", "sever", "collapse", "die")
	isPause := causedBy("pause") // pauses only the mirror, which no client notices
	otherFault := func(s disturbance) bool { return s.fault && !isFailover(s) && !isPause(s) }
	if c.disturbances.anySince(time.Now().Add(-recoveryTime), otherFault) {
		c.Count(plot.Excuses, "a pipeline is refused after a fault", 1)
		return
	}
	c.observed.fail(plot.Faultf("a pipeline is refused without a fault", "%s at %s: %v", name, formatTime(time.Now()), err))
}

// checkPipelines checks that each pipeline has written a record for each event. A record from an export doesn't count, because the lost
// disks might have been wiped.
func (a *auditor) checkPipelines() error {
	if !a.Has("pipes") {
		return nil
	}
	done := map[string]bool{}
	for _, value := range a.shown {
		if isPipelineOutput(value) && a.survived(a.observed.writes[value]) {
			work, _, _ := strings.Cut(value, "#")
			done[work] = true
		}
	}
	skipped := violations{kind: "a pipeline lacks an output"}
	for at, value := range a.shown {
		for _, name := range pipelineNames() {
			if at.topic == eventsTopic && !done[name+":"+value] {
				skipped.add("%s for %v at %v", name, a.observed.writes[value], at)
			}
		}
	}
	return skipped.err()
}
