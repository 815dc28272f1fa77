package e2e

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/test/await"
)

// Fleet is a list of Lockstep instances that share the work of mirroring into one destination. Tests use it to check how several instances
// work together.
type Fleet []*Lockstep

// PrepareFleet writes the configuration files of n instances, which differ only in instance id and ports. It starts no instance.
func PrepareFleet(t testing.TB, p Program, s Setup, n int) Fleet {
	t.Helper()
	f := make(Fleet, n)
	for i := range f {
		s.Instance = fmt.Sprintf("i%d", i+1)
		f[i] = Prepare(t, p, s)
	}
	return f
}

// StartFleet calls PrepareFleet, and then starts all instances.
func StartFleet(t testing.TB, b *Binary, s Setup, n int) Fleet {
	t.Helper()
	f := PrepareFleet(t, b, s, n)
	for _, l := range f {
		l.Launch()
	}
	if s.Ahead {
		f[0].MoveAhead(t.Context())
	}
	return f
}

// Bootstrap returns the bootstrap addresses of all instances, separated by commas. Clients should be configured with all of these
// addresses.
func (f Fleet) Bootstrap() string {
	addrs := make([]string, len(f))
	for i, l := range f {
		addrs[i] = l.Bootstrap()
	}
	return strings.Join(addrs, ",")
}

// OwnedPartitions returns how many partitions of a topic this instance mirrors, according to the instance's own admin API.
func (l *Lockstep) OwnedPartitions(ctx context.Context, topic string) int {
	l.t.Helper()
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	code, body, err := l.Get(ctx, "/v1/status")
	if err != nil || code != 200 {
		return 0
	}
	var got struct {
		Partitions []struct {
			Topic string `json:"topic"`
			Mine  bool   `json:"mirrored_by_this_instance"`
		} `json:"partitions"`
	}
	if err := json.Unmarshal([]byte(body), &got); err != nil {
		l.t.Fatal(err)
	}
	n := 0
	for _, p := range got.Partitions {
		if p.Topic == topic && p.Mine {
			n++
		}
	}
	return n
}

// WaitSpread waits until every partition of a topic is mirrored, and every instance mirrors at least one partition. It returns how long the
// wait took.
func (f Fleet) WaitSpread(ctx context.Context, topic string, partitions int) time.Duration {
	began := time.Now()
	err := await.Poll{Every: 50 * time.Millisecond, Limit: waitLimit}.For(ctx, func(ctx context.Context) error {
		owned, sum := make([]int, len(f)), 0
		for i, l := range f {
			owned[i] = l.OwnedPartitions(ctx, topic)
			sum += owned[i]
		}
		if sum != partitions || slices.Contains(owned, 0) {
			return fmt.Errorf("the partitions of %s are not spread over all instances: %v of %d", topic, owned, partitions)
		}
		return nil
	})
	if err != nil {
		for _, l := range f {
			l.t.Log(l.LogTail(40))
		}
		f[0].t.Fatal(err)
	}
	return time.Since(began)
}

// EndWatcher polls the end offsets of a topic's partitions on the source and in the copy. Tests use it to measure how long mirroring takes
// to catch up, and how long it stalls.
type EndWatcher struct {
	l        *Lockstep
	topic    string
	src, dst *kadm.Client
}

// WatchEnds returns a watcher that reads the copy's end offsets through Lockstep, at [Lockstep.CopyAddr].
func (l *Lockstep) WatchEnds(topic string) *EndWatcher {
	l.t.Helper()
	return l.watchEnds(topic, l.CopyAddr())
}

// WatchPhysicalEnds returns a watcher that reads the copy's end offsets straight from the destination's brokers. The brokers' offsets
// differ from the source's, so only MeasureStalls gives a meaningful result.
func (l *Lockstep) WatchPhysicalEnds(topic string) *EndWatcher {
	l.t.Helper()
	return l.watchEnds(topic, l.setup.Destination.Bootstrap())
}

func (l *Lockstep) watchEnds(topic, dst string) *EndWatcher {
	l.t.Helper()
	open := func(bootstrap string) *kadm.Client {
		cl, err := kgo.NewClient(kgo.SeedBrokers(strings.Split(bootstrap, ",")...),
			kgo.MetadataMinAge(50*time.Millisecond), kgo.RetryTimeout(5*time.Second))
		if err != nil {
			l.t.Fatal(err)
		}
		l.t.Cleanup(cl.Close)
		return kadm.NewClient(cl)
	}
	return &EndWatcher{l: l, topic: topic, src: open(l.setup.Source.Bootstrap()), dst: open(dst)}
}

// WaitCopied reads the source's last stable offsets, and waits until every partition of the copy has reached its offset. It returns the
// time from began until the last partition has caught up.
func (e *EndWatcher) WaitCopied(ctx context.Context, began time.Time) time.Duration {
	e.l.t.Helper()
	ctx, cancel := context.WithTimeout(ctx, waitLimit)
	defer cancel()
	want, err := e.src.ListCommittedOffsets(ctx, e.topic)
	if err == nil {
		err = want.Error()
	}
	if err != nil {
		e.l.t.Fatalf("ends of %s on the source: %v", e.topic, err)
	}
	e.l.must(await.Poll{Every: 50 * time.Millisecond}.For(ctx, func(ctx context.Context) error {
		var behind []string
		got, err := e.dst.ListEndOffsets(ctx, e.topic)
		want.Each(func(w kadm.ListedOffset) {
			// The source's last offset may belong to a transaction marker, which the copy counts only after the next checkpoint in the
			// ledger.
			if g, ok := got.Lookup(w.Topic, w.Partition); !ok || g.Err != nil || g.Offset < w.Offset-1 {
				behind = append(behind, fmt.Sprintf("%d: %d of %d", w.Partition, g.Offset, w.Offset))
			}
		})
		if err != nil || len(behind) > 0 {
			return errors.Join(fmt.Errorf("%s is behind: %v", e.topic, behind), err)
		}
		return nil
	}))
	return time.Since(began)
}

// MeasureStalls starts to poll the copy's end offsets. The test must keep writing to every partition meanwhile. The returned function ends
// the polling, and returns the longest time for which a partition's end offset didn't rise.
func (e *EndWatcher) MeasureStalls(ctx context.Context) (longest func() time.Duration) {
	ctx, cancel := context.WithCancel(ctx)
	done := make(chan struct{})
	var worst time.Duration
	go func() {
		defer close(done)
		type at struct {
			offset int64
			since  time.Time
		}
		last := map[int32]at{}
		began := time.Now()
		for {
			got, err := e.dst.ListEndOffsets(ctx, e.topic)
			over, now := ctx.Err() != nil, time.Now()
			if err == nil {
				got.Each(func(o kadm.ListedOffset) {
					was, ok := last[o.Partition]
					if !ok {
						was = at{-1, began}
					}
					if o.Err == nil && o.Offset > was.offset {
						worst = max(worst, now.Sub(was.since))
						last[o.Partition] = at{o.Offset, now}
					}
				})
			}
			if over {
				for _, a := range last {
					worst = max(worst, now.Sub(a.since))
				}
				return
			}
			backoff.Sleep(ctx, 50*time.Millisecond)
		}
	}()
	return func() time.Duration {
		cancel()
		<-done
		return worst.Round(10 * time.Millisecond)
	}
}
