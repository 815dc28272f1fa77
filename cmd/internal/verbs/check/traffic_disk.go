package check

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/cost"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/plural"
)

// totalLoad is the number of partitions and the traffic of all mirrors together. `lockstep check` estimates an instance's CPU, memory and
// latency from it.
type totalLoad struct {
	mirrorsCounted, mirrorsWithRate int // how many mirrors have a known number of partitions, and how many have a known traffic rate
	partitions                      int
	mbPerSecond                     float64
}

// estimateTraffic reports the size and the write rate of a mirror's topics. Mirroring works without these figures, so the check doesn't
// fail if the source doesn't provide them.
func (k *checker) estimateTraffic(
	ctx context.Context,
	src *checkedCluster,
	topics kadm.TopicDetails,
	omitted map[partkey.Key]float64,
	t tieredTopics,
) {
	set := topics.TopicsSet()
	k.load.mirrorsCounted++
	set.Each(func(string, int32) { k.load.partitions++ })
	if len(set) == 0 {
		k.load.mirrorsWithRate++
		return
	}
	reading, cancel := context.WithTimeout(ctx, connectTimeout)
	remote, unread := remoteSizes(reading, src.cl, t.onSource)
	cancel()
	ctx, cancel = context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	sizes, err := partitionSizes(ctx, src.adm, set)
	k.reportDiskSpace(src, t, sizes, err, remote, unread)
	if err != nil {
		return
	}
	var total, less float64
	for key := range sizes {
		sizes[key] += remote[key]
		total = total + sizes[key]
		less = less + sizes[key]*omitted[key]
	}
	if less > 0 {
		k.add(OK, src.where, "first copy", "about %s, because topics.begin_at leaves out about %s", cost.Size(total-less), cost.Size(less))
	}
	mbs, err := recentRate(ctx, src.cl, set.Topics(), sizes)
	if err != nil {
		k.add(OK, src.where, "traffic", "it is unknown, because offsets can't be listed: %v", err)
		return
	}
	k.load.mirrorsWithRate++
	k.load.mbPerSecond += mbs
	k.add(OK, src.where, "traffic", "about %s/s or %s a day, judging by the last minute or the last hour, whichever was busier",
		cost.Size(mbs*1e6), cost.PerDay(mbs))
}

// reportDiskSpace reports how much disk space the copies need. local and remote hold the partitions' sizes on the source's disks and in its
// remote storage. localErr and remoteErr are set if those sizes are incomplete.
func (k *checker) reportDiskSpace(
	src *checkedCluster,
	t tieredTopics,
	local map[partkey.Key]float64,
	localErr error,
	remote map[partkey.Key]float64,
	remoteErr error,
) {
	var disks, landing, tiered float64
	for _, size := range local {
		disks += size
	}
	for key, size := range remote {
		if slices.Contains(t.storedLocally, key.Topic) {
			landing += size
		} else {
			tiered += size
		}
	}
	level := OK
	text := "each replica on the destination needs about %s, as on the source"
	args := []any{cost.Size(disks)}
	switch {
	case localErr != nil && landing > 0:
		level = Warn
		text = "each replica on the destination needs about %s more than one on the source, which keeps that in remote storage. " +
			"That one's size is unknown: %v"
		args = []any{cost.Size(landing), localErr}
	case localErr != nil:
		text = "each replica on the destination needs as much as one on the source. " +
			"That size is unknown (asking needs Describe on the source cluster): %v"
		args = []any{localErr}
	case landing > 0:
		level = Warn
		text = "each replica on the destination needs about %s, of which the source keeps about %s in remote storage"
		args = []any{cost.Size(disks + landing), cost.Size(landing)}
	}
	if tiered > 0 {
		text = text + "; about %s more go to its remote storage, by way of the disks"
		args = append(args, cost.Size(tiered))
	}
	if remoteErr != nil {
		level = Warn
		text = text + "; that leaves out some remote storage, whose size is unknown: %v"
		args = append(args, remoteErr)
	}
	k.add(level, src.where, "disk", text, args...)
}

// partitionSizes returns the size in bytes of each partition's largest replica. A broker's error is ignored if other brokers have returned
// the sizes of all partitions.
func partitionSizes(ctx context.Context, adm *kadm.Client, set kadm.TopicsSet) (map[partkey.Key]float64, error) {
	dirs, failure := adm.DescribeAllLogDirs(ctx, set)
	sizes := map[partkey.Key]float64{}
	for _, broker := range dirs {
		broker.EachPartition(func(p kadm.DescribedLogDirPartition) {
			key := partkey.Of(p.Topic, p.Partition)
			if set.Lookup(p.Topic, p.Partition) {
				sizes[key] = max(sizes[key], float64(p.Size))
			}
		})
	}
	var err error
	set.Each(func(topic string, partition int32) {
		if _, ok := sizes[partkey.Of(topic, partition)]; !ok && err == nil {
			err = cmp.Or(failure, fmt.Errorf("no broker tells the size of %s/%d", topic, partition))
		}
	})
	return sizes, err
}

// recentRate estimates the topics' write rate in MB/s, from the fraction of each partition's offsets that have a recent timestamp. This
// way, it needn't read records or wait for new ones.
func recentRate(ctx context.Context, cl *kgo.Client, topics []string, sizes map[partkey.Key]float64) (mbs float64, err error) {
	now := time.Now()
	starts, ends, err := ask.Bounds(ctx, cl, logread.HighWatermark, topics...)
	for _, period := range []time.Duration{time.Minute, time.Hour} {
		recent, failure := ask.Offsets(ctx, cl, logread.After(now.Add(-period).UnixMilli()), topics...)
		var bytes float64
		for k, from := range recent.Known() {
			if start, end := starts.Of(k.Topic, k.Partition).Offset, ends.Of(k.Topic, k.Partition).Offset; start <= from && from < end {
				bytes += sizes[k] * float64(end-from) / float64(end-start)
			}
		}
		mbs = max(mbs, bytes/1e6/period.Seconds())
		err = cmp.Or(err, failure)
	}
	return mbs, err
}

// reportCost reports the estimated CPU, memory and latency of one instance that runs all mirrors.
func (k *checker) reportCost(f cost.Figures) {
	l, mirrors := k.load, len(k.c.Mirrors)
	if mirrors == 0 || l.mirrorsCounted < mirrors { // another finding reports why the figures are missing
		return
	}
	const where = "one instance"
	traffic := cost.Size(l.mbPerSecond*1e6) + "/s"
	if l.mirrorsWithRate < mirrors {
		l.mbPerSecond = 10
		traffic = "an assumed 10 MB/s (the real traffic is unknown)"
	}
	e := f.Estimate(l.mbPerSecond, l.partitions)
	k.add(OK, where, "CPU", "about %s to mirror %s and serve one reader (%s; benchmark on %s, see docs/reference/cost.md)",
		e.CPU(), traffic, e.Basis, f.Machine)
	k.add(OK, where, "memory", "about %s at the peak, for %s and default limits; slow clients can add up to %s (limits.proxy_memory)",
		e.Memory(), plural.Of(l.partitions, "partition"), k.c.Limits.ProxyMemory)
	k.add(OK, where, "latency", "p99 from source to mirror at that traffic, without network and replication: %s", e.Latency())
}
