// Package ends reads where the logs of a cluster end.
package ends

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
)

// End describes the end of a partition's log.
type End struct {
	// Log is the leader's log end. Records with acks=1 are acknowledged before the high watermark reaches them.
	Log, High, Stable int64
	Epoch             int32 // of the leader
}

// Cluster is one reading of a cluster.
type Cluster struct {
	At     time.Time
	Of     map[partkey.Key]*End
	Topics *ask.Picture // all of the cluster's
}

// Unsettled reports whether a log had records that were not replicated, or not stable, or has grown during the reading.
func (e Cluster) Unsettled() bool {
	for _, x := range e.Of {
		if x.Stable != x.Log {
			return true
		}
	}
	return false
}

// Reading says what to read of a cluster.
type Reading struct {
	Client  *kgo.Client
	Wanted  func(topic string, internal bool) bool
	Without func(partkey.Key) bool // it may be nil
	// Stable asks for high watermarks and last stable offsets too. Otherwise they are 0.
	Stable bool
	// Known may be nil. It reports whether a log with this end is known to be stable, which spares the question.
	Known func(k partkey.Key, end int64) bool
}

// Read reads the log ends of the wanted topics.
func Read(ctx context.Context, cl *kgo.Client, wanted func(topic string, internal bool) bool) (Cluster, error) {
	return Reading{Client: cl, Wanted: wanted}.Read(ctx)
}

// Read waits for leaders that are being elected (W13).
func (r Reading) Read(ctx context.Context) (Cluster, error) {
	return r.ReadAfter(ctx, func() {})
}

// ReadAfter is Read, but asks for the log ends only when wait has returned.
func (r Reading) ReadAfter(ctx context.Context, wait func()) (e Cluster, err error) {
	err = ask.Persist(ctx, func() (err error) {
		e, err = r.try(ctx, wait)
		return err
	})
	return e, err
}

// try asks for the last stable offsets after the log ends. Where both are the same, so was the high watermark between them.
func (r Reading) try(ctx context.Context, wait func()) (Cluster, error) {
	p, topics, err := Topics(ctx, r.Client, r.Wanted)
	out := Cluster{At: p.Asked, Of: map[partkey.Key]*End{}, Topics: p}
	if err != nil {
		return out, err
	}
	keys := p.Keys(topics...)
	if r.Without != nil {
		keys = slices.DeleteFunc(keys, r.Without)
	}
	wait()
	out.Of = make(map[partkey.Key]*End, len(keys))
	if err := out.readLogs(ctx, keys); err != nil || !r.Stable {
		return out, err
	}
	keys = slices.DeleteFunc(keys, func(k partkey.Key) bool {
		x := out.Of[k]
		x.Stable = x.Log
		x.High = x.Log
		return r.Known != nil && r.Known(k, x.Log)
	})
	return out, out.takeStable(ctx, keys, p.Fenced().Offsets(ctx, logread.Stable, keys))
}

// takeStable asks for the high watermarks of the logs that are not stable up to their ends.
func (e Cluster) takeStable(ctx context.Context, keys []partkey.Key, stable ask.Listed) error {
	if err := stable.Err(); err != nil {
		return err
	}
	var unstable []partkey.Key
	for _, k := range keys {
		x := e.Of[k]
		x.Stable = stable.Of(k.Topic, k.Partition).Offset
		x.High = x.Log
		if x.Stable != x.Log {
			unstable = append(unstable, k)
		}
	}
	high := e.Topics.Fenced().Offsets(ctx, logread.HighWatermark, unstable)
	for k, offset := range high.Known() {
		e.Of[k].High = offset
	}
	return high.Err()
}

// Refresh returns a copy of an earlier result in which the ends of some partitions are newer. If one of those has another leader, it
// reads the whole cluster again.
func (r Reading) Refresh(ctx context.Context, was Cluster, keys []partkey.Key) (Cluster, error) {
	if now, err := r.refresh(ctx, was, keys); err == nil {
		return now, nil
	}
	return r.Read(ctx)
}

func (r Reading) refresh(ctx context.Context, was Cluster, keys []partkey.Key) (Cluster, error) {
	var stable ask.Listed
	var asking sync.WaitGroup
	if r.Stable {
		asking.Go(func() { stable = was.Topics.Fenced().Offsets(ctx, logread.Stable, keys) })
	}
	now := Cluster{At: time.Now(), Of: maps.Clone(was.Of), Topics: was.Topics}
	err := now.readLogs(ctx, keys)
	asking.Wait()
	if err == nil && r.Stable {
		err = now.takeStable(ctx, keys, stable)
	}
	return now, err
}

// Renew is Refresh with a new list of all topics. It also reads the whole cluster again if a wanted topic has come, gone or grown.
func (r Reading) Renew(ctx context.Context, was Cluster, keys []partkey.Key) (Cluster, error) {
	var all *ask.Picture
	var unlisted error
	var listing sync.WaitGroup
	listing.Go(func() { all, unlisted = ask.All(ctx, r.Client) })
	now, err := r.refresh(ctx, was, keys)
	listing.Wait()
	if err != nil || unlisted != nil || r.changed(was.Topics, all) {
		return r.Read(ctx)
	}
	now.Topics = all
	return now, nil
}

func (r Reading) changed(was, now *ask.Picture) bool {
	for _, p := range []*ask.Picture{was, now} {
		for name, t := range p.Topics {
			if !Alike(was, now, name) && r.Wanted(name, t.IsInternal) {
				return true
			}
		}
	}
	return false
}

// Alike reports whether two Metadata responses have the same topic under a name, with as many partitions. If not, the log ends that were
// read with the first one no longer describe the topic.
func Alike(was, now *ask.Picture, name string) bool {
	a := was.Topic(name)
	b := now.Topic(name)
	bothListed := a.Err == nil && b.Err == nil
	return bothListed && a.ID == b.ID && len(a.Partitions) == len(b.Partitions)
}

func (e Cluster) readLogs(ctx context.Context, keys []partkey.Key) error {
	log := e.Topics.Fenced().Offsets(ctx, logread.LogEnd, keys)
	if err := log.Err(); err != nil {
		return err
	}
	all := make([]End, len(keys))
	for i, k := range keys {
		all[i] = End{Log: log.Of(k.Topic, k.Partition).Offset, Epoch: e.Topics.Topics[k.Topic].Partitions[k.Partition].LeaderEpoch}
		e.Of[k] = &all[i]
	}
	return nil
}

// Topics lists a cluster's topics, and names the wanted ones.
func Topics(ctx context.Context, cl *kgo.Client, wanted func(topic string, internal bool) bool) (*ask.Picture, []string, error) {
	p, err := ask.All(ctx, cl)
	if err != nil {
		return p, nil, fmt.Errorf("list topics: %w", err)
	}
	return p, slices.DeleteFunc(p.Topics.Names(), func(name string) bool { return !wanted(name, p.Topics[name].IsInternal) }), nil
}
