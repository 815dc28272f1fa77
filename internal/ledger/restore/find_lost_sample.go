package restore

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"

	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/network/transit"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// stampSample is the result of reading a few batches of a partition to find out whether Lockstep has ever mirrored into that partition.
type stampSample struct {
	stamped bool
	err     error
}

const (
	// maxParallelSamples is how many partitions are checked for mirrored batches at the same time. The number is high, because each
	// partition needs its own Fetch requests, and with a new ledger clients wait until all partitions are checked.
	maxParallelSamples = 256
	// Even a small Fetch returns a whole batch, so checking many partitions transfers a lot of data. But a connection to a distant broker
	// carries only one TCP window per round trip. So several connections to each broker are used. Their number is the number of partitions
	// divided by partitionsPerConnection, and at most maxConnections.
	partitionsPerConnection, maxConnections = 8, 16
)

// sampleAll reports for each log whether it contains a mirrored batch. places is the number of offsets at which each log is read. The logs
// hold handles of their leaders, and these handles must come from cl.
func sampleAll(ctx context.Context, cl *kgo.Client, logs []*brokerLog, places int64) map[*brokerLog]*stampSample {
	samples := sampleWithExtraClients(ctx, cl, logs, places)
	var g errgroup.Group
	g.SetLimit(maxParallelSamples)
	out := make(map[*brokerLog]*stampSample, len(logs))
	for i, l := range logs {
		out[l] = samples[i]
		if out[l] != nil {
			continue
		}
		s := &stampSample{}
		out[l] = s
		g.Go(func() error {
			s.stamped, s.err = l.hasStampedBatch(ctx, places)
			return nil
		})
	}
	_ = g.Wait() // Errors are stored in the samples.
	return out
}

// sampleWithExtraClients checks many logs for mirrored batches. For speed, it creates additional clients that are configured like cl. A
// broker may refuse the additional connections, so each goroutine ends at its first error. The result is nil for each log that was not
// checked, and the caller checks those logs with cl.
func sampleWithExtraClients(ctx context.Context, cl *kgo.Client, logs []*brokerLog, places int64) []*stampSample {
	samples := make([]*stampSample, len(logs))
	clients := min(len(logs)/partitionsPerConnection, maxConnections)
	if clients < 2 {
		return samples
	}
	var (
		readers sync.WaitGroup
		taken   atomic.Int64
	)
	read := func(via *kgo.Client) {
		for i := taken.Add(1) - 1; i < int64(len(logs)); i = taken.Add(1) - 1 {
			l := *logs[i]
			l.leader = transit.Broker(via, l.broker)
			stamped, err := l.hasStampedBatch(ctx, places)
			if err != nil {
				return
			}
			samples[i] = &stampSample{stamped: stamped}
		}
	}
	for range clients {
		// With client metrics, each Close would take a round trip.
		via, err := kgo.NewClient(append(slices.Clone(cl.Opts()), kgo.RequestRetries(0), kgo.DisableClientMetrics())...)
		if err != nil {
			break
		}
		defer via.Close()
		for range (min(len(logs), maxParallelSamples) + clients - 1) / clients {
			readers.Go(func() { read(via) })
		}
	}
	readers.Wait()
	return samples
}

// hasStampedBatch reads batches at evenly spread offsets, and reports whether any of them is a mirrored batch, with a source offset in its
// header.
func (l *brokerLog) hasStampedBatch(ctx context.Context, places int64) (stamped bool, _ error) {
	for i := int64(0); i < min(places, l.end-l.start) && !stamped; i++ {
		at := l.end - 1 - (l.end-1-l.start)*i/max(min(places, l.end-l.start)-1, 1)
		err := l.eachBatch(ctx, at, l.end, 1, func(b protocol.Batch) error {
			_, stamped = b.ReadStamp()
			return errDoneReading
		})
		// Some errors are ignored, because they don't show whether the partition was mirrored: an old message format, records that
		// retention has just removed, and slow remote storage.
		harmless := []error{nil, errDoneReading, logread.ErrBroken, logread.ErrWithheld, kerr.OffsetOutOfRange}
		if !slices.ContainsFunc(harmless, func(e error) bool { return errors.Is(err, e) }) {
			return false, err
		}
	}
	return stamped, l.err
}

var errDoneReading = errors.New("enough is read")
