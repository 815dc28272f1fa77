// Package ends reads the log end offsets of a cluster's partitions.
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

// End has the offsets at the end of one partition's log: the log end offset, the high watermark and the last stable offset.
type End struct {
	// Log is the leader's log end offset, High the high watermark, and Stable the last stable offset. Log matters because records with
	// acks=1 are acknowledged before the high watermark reaches them.
	Log, High, Stable int64
	Epoch             int32 // the leader epoch
}

// Snapshot has a cluster's log ends and topic metadata as they were read at one time. A switch uses it to check that the copy is complete.
type Snapshot struct {
	At     time.Time
	Of     map[partkey.Key]*End
	Topics *ask.Snapshot // the metadata of all topics of the cluster
}

// Unsettled reports whether any partition's last stable offset differs from its log end. The partition then had unreplicated records or an
// open transaction, or has grown while it was read.
func (e Snapshot) Unsettled() bool {
	for _, x := range e.Of {
		if x.Stable != x.Log {
			return true
		}
	}
	return false
}

// Reader reads the log ends of selected partitions from a cluster. Its fields choose the partitions, and the kinds of offsets to read.
type Reader struct {
	Client  *kgo.Client
	Wanted  func(topic string, internal bool) bool
	Without func(partkey.Key) bool // excludes single partitions; may be nil
	// Stable requests the high watermarks and last stable offsets too. Otherwise both are 0 in the result.
	Stable bool
	// KnownStable reports whether a partition is already known to be stable up to end, which saves the request for its last stable offset.
	// It may be nil.
	KnownStable func(k partkey.Key, end int64) bool
}

// Read reads the log ends of the wanted topics.
func Read(ctx context.Context, cl *kgo.Client, wanted func(topic string, internal bool) bool) (Snapshot, error) {
	return Reader{Client: cl, Wanted: wanted}.Read(ctx)
}

// Read reads the log ends. If a partition's leader is being elected, Read waits for the election (W13).
func (r Reader) Read(ctx context.Context) (Snapshot, error) {
	return r.ReadAfter(ctx, func() {})
}

// ReadAfter is like Read, but calls wait between reading the metadata and requesting the log ends.
func (r Reader) ReadAfter(ctx context.Context, wait func()) (e Snapshot, err error) {
	err = ask.Retry(ctx, func() (err error) {
		e, err = r.try(ctx, wait)
		return err
	})
	return e, err
}

// try reads the log ends first, and the last stable offsets afterwards. If the two offsets of a partition are equal, the high watermark
// must be equal too, and is not requested.
func (r Reader) try(ctx context.Context, wait func()) (Snapshot, error) {
	p, topics, err := Topics(ctx, r.Client, r.Wanted)
	out := Snapshot{At: p.Asked, Of: map[partkey.Key]*End{}, Topics: p}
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
		return r.KnownStable != nil && r.KnownStable(k, x.Log)
	})
	return out, out.applyStable(ctx, keys, p.Fenced().Offsets(ctx, logread.Stable, keys))
}

// applyStable stores the last stable offsets in e. It then requests the high watermarks of the partitions that are not stable up to their
// log ends.
func (e Snapshot) applyStable(ctx context.Context, keys []partkey.Key, stable ask.ListedOffsets) error {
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

// Refresh returns a copy of an earlier snapshot, with new log ends for the given partitions. If these can't be read, as after a leader
// change, Refresh reads the whole cluster again.
func (r Reader) Refresh(ctx context.Context, was Snapshot, keys []partkey.Key) (Snapshot, error) {
	if now, err := r.refresh(ctx, was, keys); err == nil {
		return now, nil
	}
	return r.Read(ctx)
}

func (r Reader) refresh(ctx context.Context, was Snapshot, keys []partkey.Key) (Snapshot, error) {
	var stable ask.ListedOffsets
	var listing sync.WaitGroup
	if r.Stable {
		listing.Go(func() { stable = was.Topics.Fenced().Offsets(ctx, logread.Stable, keys) })
	}
	now := Snapshot{At: time.Now(), Of: maps.Clone(was.Of), Topics: was.Topics}
	err := now.readLogs(ctx, keys)
	listing.Wait()
	if err == nil && r.Stable {
		err = now.applyStable(ctx, keys, stable)
	}
	return now, err
}

// Renew returns a copy of an earlier snapshot, with new log ends for the given partitions and a new list of topics. If a topic that r
// selects was created or deleted, or has got more partitions, Renew reads the log ends of all selected partitions again. It does the same
// after an error.
func (r Reader) Renew(ctx context.Context, was Snapshot, keys []partkey.Key) (Snapshot, error) {
	var all *ask.Snapshot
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

func (r Reader) changed(was, now *ask.Snapshot) bool {
	for _, p := range []*ask.Snapshot{was, now} {
		for name, t := range p.Topics {
			if !SameTopic(was, now, name) && r.Wanted(name, t.IsInternal) {
				return true
			}
		}
	}
	return false
}

// SameTopic reports whether two Metadata responses have the named topic with the same id and the same number of partitions. If not, the log
// ends that were read with the first response no longer describe the topic.
func SameTopic(was, now *ask.Snapshot, name string) bool {
	a := was.Topic(name)
	b := now.Topic(name)
	bothListed := a.Err == nil && b.Err == nil
	return bothListed && a.ID == b.ID && len(a.Partitions) == len(b.Partitions)
}

func (e Snapshot) readLogs(ctx context.Context, keys []partkey.Key) error {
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

// Topics returns the metadata of all topics of a cluster, and the names of the wanted topics.
func Topics(ctx context.Context, cl *kgo.Client, wanted func(topic string, internal bool) bool) (*ask.Snapshot, []string, error) {
	p, err := ask.All(ctx, cl)
	if err != nil {
		return p, nil, fmt.Errorf("list topics: %w", err)
	}
	return p, slices.DeleteFunc(p.Topics.Names(), func(name string) bool { return !wanted(name, p.Topics[name].IsInternal) }), nil
}
