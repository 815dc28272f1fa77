// Package drill rehearses a failover on the running installation. It only reads the topics that the operator names
// (real_topic_steps.go). What it stops, writes to and starts again are stand-ins for them (standin_steps.go), because
// the failover of a real topic leaves traces. Readers would process the drill's records, the failback would cut clients'
// acknowledged writes and copy a compacted topic again, the leader epoch never falls, and a disaster meanwhile would lose more.
//
// A drill announces itself in the ledger before it creates anything, and the instances remove all of it when the drill
// ends or falls silent (mirror/internal/drillcleanup).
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

// Options configures [Run]. All fields but Topics, Groups, Journal and Troubles are required.
type Options struct {
	Mirror string
	Topics []string // the real topics; without any, the drill has one stand-in of its own design
	By     string
	// Groups reports whether the mirror carries a group over. It is nil if the mirror leaves groups alone.
	Groups func(name string) bool

	Source, Proxy []kgo.Opt
	View          *ledger.View // must be running
	Writer        *ledger.Writer
	Journal       *journal.Journal // of zero_loss; Run runs it
	// Command runs a verb on the running Lockstep, and waits for it until shortly before the context's deadline.
	Command func(context.Context, control.Request) (*control.Result, error)
	// Troubles returns those of the running Lockstep's verdict.
	Troubles func(context.Context) ([]problem.Problem, error)

	MaxPartitions int                                      // of all stand-ins together
	Newest        int64                                    // how many offsets of each named partition are compared
	StepTimeout   time.Duration                            // bounds each step
	Silence       time.Duration                            // see [ledger.Drill]
	Progress      func(ledger.DrillStep, problem.Commands) // gets the commands that the texts have named so far
}

// drill is one run.
type drill struct {
	Options
	source, proxy *kgo.Client
	result        ledger.DrillResult
	standIns      []string
	group         string
	shapes        []shape // one for each stand-in
	logs          logs

	mu        sync.Mutex
	note      ledger.Drill
	announced bool
}

// step is a part of a drill. It returns what it has found, in words.
type step struct {
	name string
	run  func(context.Context) (string, error)
}

const (
	stepStop = "stop"
	stepBack = "fail back"
)

// Run runs a drill and stores its result in the ledger. A drill that fails has a result too. An error means that the
// drill could not begin, or that the result is not stored.
func Run(ctx context.Context, o Options) (_ *ledger.DrillResult, err error) {
	d := &drill{Options: o, note: ledger.Drill{
		ID: strings.ToLower(rand.Text()[:8]), Mirror: o.Mirror, By: o.By, Began: time.Now().UTC(), Topics: o.Topics, HeartbeatTimeout: o.Silence,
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
	// Before Kafka 2.8, an idempotent producer needs a right on the whole cluster (KIP-679).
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
	d.rehearse(ctx)
	return &d.result, d.finish(context.WithoutCancel(ctx))
}

// rehearse runs the steps up to the first that fails.
func (d *drill) rehearse(ctx context.Context) {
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
		steps = append(steps, step{"measure", d.measureNamed}, step{"compare", d.compareNamed})
	}
	steps = append(steps, step{"create", d.create}, step{"mirror", d.mirror})
	if len(d.Topics) == 0 {
		steps = append(steps, step{"measure", d.measureStandIn})
	}
	if d.Journal != nil {
		steps = append(steps, step{"protect", d.protect})
	}
	steps = append(steps, step{stepStop, d.stop}, step{"write", d.write},
		step{"read back", d.readBack}, step{stepBack, d.failBack}, step{"verify", d.verify})
	for _, s := range steps {
		d.do(ctx, s)
		if !d.result.Passed {
			return
		}
	}
}

func (d *drill) do(ctx context.Context, s step) {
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

// announce writes the drill's note. From then on, the instances answer for the stand-ins.
func (d *drill) announce(ctx context.Context) error {
	d.mu.Lock()
	d.announced = true // even a write that fails may have landed
	note := d.note
	d.mu.Unlock()
	return d.Writer.PutNotes(ctx, ledger.DrillNote.New(note.ID, note))
}

// heartbeat repeats the announcement until ctx ends or the instances have given the drill up.
func (d *drill) heartbeat(ctx context.Context) error {
	for backoff.Sleep(ctx, min(time.Second, d.Silence/4)) {
		if ledger.DrillEndNote.Find(d.View, d.result.ID) != nil {
			return fmt.Errorf("the instances have ended the drill, because they did not hear from it for %v", d.Silence)
		}
		d.mu.Lock()
		announced := d.announced
		d.mu.Unlock()
		if announced {
			_ = d.announce(ctx) // the instances decide when too many are missing
		}
	}
	return nil
}

// finish has the stand-ins removed, and stores the result.
func (d *drill) finish(ctx context.Context) error {
	if d.announced {
		d.do(ctx, step{"clean up", d.cleanUp})
	}
	if d.result.Passed {
		on := "a topic of its own"
		if len(d.Topics) > 0 {
			on = plural.Of(len(d.Topics), "topic")
		}
		d.result.Text = fmt.Sprintf("The drill passed for %s: the failover took %.1f s, the failback %.1f s, "+
			"and losing the source would have cost %s.",
			on, d.seconds(stepStop), d.seconds(stepBack), atMost(d.result.LostRecords))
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
		err = until(ctx, func() error {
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

// partitions returns the ledger's entries of some topics.
func (d *drill) partitions(topics []string) (out []*ledger.Partition) {
	for _, topic := range topics {
		d.View.EachOf(topic, func(p *ledger.Partition) { out = append(out, p) })
	}
	return out
}

// until repeats try until it succeeds. When ctx ends, it reports the latest error that says more than that.
func until(ctx context.Context, try func() error) error {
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

// offsets lists the topics' offsets, and tries again while a partition has none.
func offsets(ctx context.Context, cl *kgo.Client, m logread.OffsetSpec, topics []string) (l ask.ListedOffsets, err error) {
	err = until(ctx, func() (err error) {
		l, err = ask.Offsets(ctx, cl, m, topics...)
		return err
	})
	return l, err
}

// arrived waits until the proxy shows the given ends.
func (d *drill) arrived(ctx context.Context, want kadm.Offsets) error {
	if len(want) == 0 {
		return nil
	}
	return until(ctx, func() error {
		ends, err := offsets(ctx, d.proxy, logread.HighWatermark, want.TopicsSet().Topics())
		for _, o := range want.Sorted() {
			if end := ends.Of(o.Topic, o.Partition).Offset; err == nil && end < o.At {
				err = problem.Errorf("%s is mirrored up to offset %d of %d: %s names what holds the mirror back",
					partkey.Of(o.Topic, o.Partition), end, o.At, problem.Run("status"))
			}
		}
		return err
	})
}
