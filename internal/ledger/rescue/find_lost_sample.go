package rescue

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

// sample is what a look at a partition's batches has shown.
type sample struct {
	stamped bool
	err     error
}

const (
	// samplers is how many partitions are looked at together. Clients wait for a first survey, and a broker sends a batch of
	// only one partition in each small answer. So many requests share a round trip.
	samplers = 256
	// A broker sends each batch whole, and a connection to a distant one carries only one TCP window in a round trip. So there
	// is one connection to each broker for every perConnection partitions, up to mostConnections.
	perConnection, mostConnections = 8, 16
)

// sampleAll looks at each of the logs, which cl has described.
func sampleAll(ctx context.Context, cl *kgo.Client, logs []*physical, places int64) map[*physical]*sample {
	samples := sampleAside(ctx, cl, logs, places)
	var g errgroup.Group
	g.SetLimit(samplers)
	out := make(map[*physical]*sample, len(logs))
	for i, l := range logs {
		out[l] = samples[i]
		if out[l] != nil {
			continue
		}
		s := &sample{}
		out[l] = s
		g.Go(func() error {
			s.stamped, s.err = l.stamped(ctx, places)
			return nil
		})
	}
	_ = g.Wait() // each sample has its own error
	return out
}

// sampleAside reads many logs with further clients like cl. A broker may refuse their connections, so a reader ends at its
// first error, and leaves nil for cl to fill in.
func sampleAside(ctx context.Context, cl *kgo.Client, logs []*physical, places int64) []*sample {
	samples := make([]*sample, len(logs))
	clients := min(len(logs)/perConnection, mostConnections)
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
			stamped, err := l.stamped(ctx, places)
			if err != nil {
				return
			}
			samples[i] = &sample{stamped: stamped}
		}
	}
	for range clients {
		// With client metrics, each Close would take a round trip.
		via, err := kgo.NewClient(append(slices.Clone(cl.Opts()), kgo.RequestRetries(0), kgo.DisableClientMetrics())...)
		if err != nil {
			break
		}
		defer via.Close()
		for range (min(len(logs), samplers) + clients - 1) / clients {
			readers.Go(func() { read(via) })
		}
	}
	readers.Wait()
	return samples
}

// stamped reports whether one of the batches at evenly spread places has a stamp.
func (l *physical) stamped(ctx context.Context, places int64) (stamped bool, _ error) {
	for i := int64(0); i < min(places, l.end-l.start) && !stamped; i++ {
		at := l.end - 1 - (l.end-1-l.start)*i/max(min(places, l.end-l.start)-1, 1)
		err := l.each(ctx, at, l.end, 1, func(b protocol.Batch) error {
			_, stamped = b.ReadStamp()
			return errEnough
		})
		// Old message formats, records that retention has just removed and slow remote storage say nothing either way.
		harmless := []error{nil, errEnough, logread.ErrBroken, logread.ErrWithheld, kerr.OffsetOutOfRange}
		if !slices.ContainsFunc(harmless, func(e error) bool { return errors.Is(err, e) }) {
			return false, err
		}
	}
	return stamped, l.err
}

var errEnough = errors.New("enough is read")
