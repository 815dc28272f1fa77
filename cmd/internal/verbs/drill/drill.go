// Package drill rehearses a failover on the running installation. It only reads the topics that the operator names (real_topic_steps.go).
// It fails over, writes to and fails back temporary stand-in topics instead (standin_steps.go), because the failover of a real topic has
// lasting effects:
//   - Consumers would process the drill's records.
//   - The failback would truncate clients' acknowledged writes, and would copy a compacted topic again.
//   - The leader epoch would rise, and can never be lowered again.
//   - A real disaster during the drill would lose more records.
//
// A drill stores a note in the ledger before it creates anything. When the drill ends or stops renewing that note, the instances remove
// everything that the drill has created (mirror/internal/drillcleanup).
package drill

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/control"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/problem/plain"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss/journal"
)

// Options configures a drill: the mirror and topics whose failover is rehearsed, the access to the clusters and to Lockstep, and the
// drill's limits. All fields but Topics, Groups, Journal and Problems are required.
type Options struct {
	Mirror string
	// Topics lists the real topics for which stand-ins are created. If it is empty, the drill creates one stand-in with default settings.
	Topics []string
	By     string
	// Groups reports whether the mirror copies a consumer group's offsets. It is nil if the mirror copies no groups.
	Groups func(name string) bool

	Source, Proxy []kgo.Opt
	View          *ledger.View // the in-memory copy of the ledger, which must already be running
	Writer        *ledger.Writer
	// Journal gives access to the topic in which zero_loss stores each partition's safe offset. Both clusters have the records below that
	// offset. The drill starts the Journal, and uses the safe offsets to check that its failover loses none of these records.
	Journal *journal.Journal
	// Command sends a command to the running Lockstep. It waits for the command to finish, at most until shortly before the context's
	// deadline.
	Command func(context.Context, control.Request) (*control.Result, error)
	// Problems returns the problems that the running Lockstep's verdict lists.
	Problems func(context.Context) ([]problem.Problem, error)

	MaxPartitions int // the most partitions that all stand-ins together may have
	// Newest is the number of offsets at the end of each real partition in which the drill compares the copy with the source.
	Newest      int64
	StepTimeout time.Duration // the timeout of each step
	// HeartbeatTimeout is how long the instances wait for the drill to renew its note in the ledger, before they end the drill. See
	// [ledger.Drill].
	HeartbeatTimeout time.Duration
	// Progress is called after each step, with the step's result and all the commands that the results have suggested so far.
	Progress func(ledger.DrillStep, problem.Commands)
}

// drill is one run of a failover rehearsal. It holds the Kafka clients, the temporary stand-in topics with the records expected in them,
// and the results of the steps so far.
type drill struct {
	Options
	source, proxy *kgo.Client
	result        ledger.DrillResult
	standIns      []string
	group         string
	specs         []standInSpec // one for each stand-in
	logs          expectedLogs

	mu        sync.Mutex
	note      ledger.Drill
	announced bool
}

// step is one named part of a drill, such as creating the stand-in topics or failing them over. Its function returns a text for the
// operator that describes the result.
type step struct {
	name string
	run  func(context.Context) (string, error)
}

const (
	stepFailover = "stop"
	stepFailback = "fail back"
)

// Run runs a drill and stores its result in the ledger. If a step fails, the result says so, and Run returns no error. An error means that
// the drill could not begin, or that the result could not be stored.
func Run(ctx context.Context, o Options) (_ *ledger.DrillResult, err error) {
	d := &drill{Options: o, note: ledger.Drill{
		ID:               strings.ToLower(rand.Text()[:8]),
		Mirror:           o.Mirror,
		By:               o.By,
		Began:            time.Now().UTC(),
		Topics:           o.Topics,
		HeartbeatTimeout: o.HeartbeatTimeout,
	}}
	d.standIns = d.note.StandIns()
	d.group = d.note.Group()
	d.result = ledger.DrillResult{
		ID:          d.note.ID,
		Mirror:      o.Mirror,
		By:          o.By,
		At:          d.note.Began,
		Topics:      o.Topics,
		Passed:      true,
		LostRecords: -1,
	}
	if n := len(d.partitions(o.Topics)); n > o.MaxPartitions {
		return nil, fmt.Errorf("the stand-ins would add %d partitions to each cluster: "+
			"name fewer topics, or allow that with --max-partitions %[1]d", n)
	}
	producing := []kgo.Opt{kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ProducerLinger(0), kgo.UnknownTopicRetries(-1)}
	// This client is not idempotent, because an idempotent producer needs a right on the whole cluster before Kafka 2.8 (KIP-679).
	d.source, err = kgo.NewClient(slices.Concat(o.Source, producing, []kgo.Opt{kgo.DisableIdempotentWrite()})...)
	if err != nil {
		return nil, err
	}
	defer d.source.Close()
	d.proxy, err = kgo.NewClient(slices.Concat(o.Proxy, producing, []kgo.Opt{kgo.AllowIdempotentProduceCancellation()})...)
	if err != nil {
		return nil, err
	}
	defer d.proxy.Close()
	d.runSteps(ctx)
	return &d.result, d.finish(context.WithoutCancel(ctx))
}

// runSteps runs the drill's steps in order, and stops at the first step that fails.
func (d *drill) runSteps(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	wg.Go(func() { cancel(d.heartbeat(ctx)) })
	if d.Journal != nil {
		wg.Go(func() { cancel(d.Journal.Run(ctx)) })
	}
	steps := []step{{"check", d.check}}
	if len(d.Topics) > 0 {
		steps = append(steps, step{"measure", d.measureRealTopics}, step{"compare", d.compareRealTopics})
	}
	steps = append(steps, step{"create", d.create}, step{"mirror", d.mirror})
	if len(d.Topics) == 0 {
		steps = append(steps, step{"measure", d.measureStandIn})
	}
	if d.Journal != nil {
		steps = append(steps, step{"protect", d.measureZeroLoss})
	}
	steps = append(steps, step{stepFailover, d.failOver}, step{"write", d.write},
		step{"read back", d.readBack}, step{stepFailback, d.failBack}, step{"verify", d.verify})
	for _, s := range steps {
		d.runStep(ctx, s)
		if !d.result.Passed {
			return
		}
	}
}

func (d *drill) runStep(ctx context.Context, s step) {
	d.mu.Lock()
	d.note.Step = s.name
	d.mu.Unlock()
	limit, cancel := context.WithTimeoutCause(ctx, d.StepTimeout, fmt.Errorf("not done within %v", d.StepTimeout))
	defer cancel()
	began := time.Now()
	text, err := s.run(limit)
	if err != nil {
		if ctx.Err() != nil {
			err = context.Cause(ctx)
		}
		d.result.Commands.Add(problem.CommandsOf(err)...)
		text = strings.TrimSuffix(strings.ReplaceAll(err.Error(), "\n", "; "), ".")
		d.result.Passed = false
		d.result.Text = cmp.Or(d.result.Text,
			fmt.Sprintf("The drill failed at the step %q: %s.", control.Verb(s.name).Name(), plain.Cause(text)))
	}
	done := ledger.DrillStep{Name: s.name, Seconds: time.Since(began).Round(time.Millisecond).Seconds(), Passed: err == nil, Text: text}
	d.result.Steps = append(d.result.Steps, done)
	d.Progress(done, d.result.Commands)
}

// announce stores a note in the ledger that says that the drill is running. From then on, the instances are responsible for removing the
// stand-in topics.
func (d *drill) announce(ctx context.Context) error {
	d.mu.Lock()
	d.announced = true // set before the write, because a write that returns an error may still have been stored
	note := d.note
	d.mu.Unlock()
	return d.Writer.PutNotes(ctx, ledger.DrillNote.New(note.ID, note))
}

// heartbeat stores the drill's note in the ledger again and again, to show that the drill is still running. It returns when ctx ends, or
// with an error when the instances have ended the drill.
func (d *drill) heartbeat(ctx context.Context) error {
	for backoff.Sleep(ctx, min(time.Second, d.HeartbeatTimeout/4)) {
		if ledger.DrillEndNote.Find(d.View, d.result.ID) != nil {
			return fmt.Errorf("the instances have ended the drill, because they did not hear from it for %v", d.HeartbeatTimeout)
		}
		d.mu.Lock()
		announced := d.announced
		d.mu.Unlock()
		if announced {
			_ = d.announce(ctx) // if too many heartbeats fail, the instances end the drill
		}
	}
	return nil
}

// finish makes the instances remove the stand-ins, and stores the drill's result in the ledger.
func (d *drill) finish(ctx context.Context) error {
	if d.announced {
		d.runStep(ctx, step{"clean up", d.cleanUp})
	}
	if d.result.Passed {
		on := "a topic of its own"
		if len(d.Topics) > 0 {
			on = plural.Of(len(d.Topics), "topic")
		}
		d.result.Text = fmt.Sprintf("The drill passed for %s: the failover took %.1f s, the failback %.1f s, "+
			"and losing the source would have cost %s.",
			on, d.seconds(stepFailover), d.seconds(stepFailback), atMost(d.result.LostRecords))
	}
	ctx, cancel := context.WithTimeout(ctx, d.StepTimeout)
	defer cancel()
	if err := d.Writer.PutNotes(ctx, ledger.DrillResultNote.New(d.Mirror, d.result)); err != nil {
		return fmt.Errorf("store the drill's result in the ledger: %w", err)
	}
	return nil
}

func (d *drill) seconds(name string) float64 {
	return d.result.Steps[slices.IndexFunc(d.result.Steps, func(s ledger.DrillStep) bool { return s.Name == name })].Seconds
}

func (d *drill) cleanUp(ctx context.Context) (string, error) {
	err := d.Writer.PutNotes(ctx, ledger.DrillEndNote.New(d.result.ID, ledger.DrillEnd{}))
	if err == nil {
		err = retry(ctx, func() error {
			end, err := ledger.DrillEndNote.Value(d.View, d.result.ID)
			if err != nil || end.Removed {
				return err
			}
			return errors.New(cmp.Or(end.Error, "no instance has removed the stand-ins yet"))
		})
	}
	if err != nil {
		return "", fmt.Errorf("%w; the instances keep trying", err)
	}
	return "nothing of the drill is left on either cluster", nil
}

// partitions returns the ledger entries of all partitions of the given topics.
func (d *drill) partitions(topics []string) (out []*ledger.Partition) {
	for _, topic := range topics {
		d.View.EachOf(topic, func(p *ledger.Partition) { out = append(out, p) })
	}
	return out
}

// retry calls try until try succeeds or ctx ends. If ctx ends, the returned error includes the last error that try returned before ctx
// ended.
func retry(ctx context.Context, try func() error) error {
	var last error
	for pauses := backoff.New(10*time.Millisecond, 200*time.Millisecond); ; {
		err := try()
		if err == nil {
			return nil
		}
		if last == nil || ctx.Err() == nil {
			last = err
		}
		if !pauses.Sleep(ctx) {
			return fmt.Errorf("%w: %w", context.Cause(ctx), last)
		}
	}
}

// listOffsets lists the topics' offsets. It retries until it has an offset for every partition.
func listOffsets(ctx context.Context, cl *kgo.Client, m logread.OffsetSpec, topics []string) (l ask.ListedOffsets, err error) {
	err = retry(ctx, func() (err error) {
		l, err = ask.Offsets(ctx, cl, m, topics...)
		return err
	})
	return l, err
}

// awaitMirrored waits until the high watermarks that the proxy returns have reached the offsets in want.
func (d *drill) awaitMirrored(ctx context.Context, want kadm.Offsets) error {
	if len(want) == 0 {
		return nil
	}
	return retry(ctx, func() error {
		ends, err := listOffsets(ctx, d.proxy, logread.HighWatermark, want.TopicsSet().Topics())
		for _, o := range want.Sorted() {
			if end := ends.Of(o.Topic, o.Partition).Offset; err == nil && end < o.At {
				err = problem.Errorf("%s is mirrored up to offset %d of %d: %s names what holds the mirror back",
					partkey.Of(o.Topic, o.Partition), end, o.At, problem.Run("status"))
			}
		}
		return err
	})
}
