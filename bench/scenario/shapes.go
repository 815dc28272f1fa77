package scenario

import (
	"context"
	"fmt"
	"net"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/bench/lab"
	"github.com/lockstep-kafka/lockstep/bench/report"
)

const (
	shapeRecord = 1024
	shapeEpochs = 10
)

// shapes copies logs that a mirror can't write in few batches as they are. Lockstep stands where its manual puts it.
func shapes() crossing {
	return crossing{
		Scenario: report.Scenario{
			Name:    "shapes",
			Title:   "Shapes of logs, a stock source 50 ms away",
			Ratios:  []string{"records_s", "startup_s"},
			Metrics: []string{"records_s", "twice_pct", "startup_s"},
			About: fmt.Sprintf("One partition with records of %d B is copied to a near destination with three replicas. ", shapeRecord) +
				"The small batches have 1 to 10 records, and the transactions 20. The log with leader epochs is on kfake. " +
				"For the rebuild, a record is written past Lockstep into its finished copy, and the copier makes a first copy.",
		},
		roundTrip: 50 * time.Millisecond, lasts: 5 * time.Second, peers: []string{tunedCopier}, narrow: true, lay: fillShapes,
	}
}

// farDestination shows the price of running Lockstep at the source's site.
func farDestination() crossing {
	return crossing{
		Scenario: report.Scenario{
			Name:    "far-destination",
			Title:   "A stock destination 50 ms away",
			Ratios:  []string{"records_s", "startup_s"},
			Metrics: []string{"records_s", "startup_s"},
			About: fmt.Sprintf("The peers stand at the source's site, against Lockstep's manual. "+
				"They copy one partition with records of %d B. ", shapeRecord) +
				"Lockstep has one request in flight, and the copier up to five.",
		},
		roundTrip: 50 * time.Millisecond, lasts: 5 * time.Second, peers: []string{copier},
		lay: func(ctx context.Context, w *way) ([]backlog, error) {
			w.dest = w.Near.Outer
			data, err := w.Fill(ctx, lab.Shape{
				Topic:      "singles",
				Partitions: 1,
				Record:     shapeRecord,
				Bytes:      w.Count(32<<20, 1<<20),
				Min:        1,
				Max:        1,
			})
			return []backlog{{title: "single records", data: data}}, err
		},
	}
}

func fillShapes(ctx context.Context, w *way) (logs []backlog, err error) {
	w.source = w.FarSource.Outer
	for i, x := range []struct {
		title string
		fill  func(context.Context, lab.Shape) (lab.Data, error)
		shape lab.Shape
	}{
		{"single records", w.Fill, lab.Shape{Bytes: 128 << 20, Min: 1, Max: 1}},
		{"mixed codecs", w.Fill, lab.Shape{Bytes: 192 << 20, Min: 1, Max: 10, LZ4: true, Mixed: true}},
		{"small transactions", w.FillTransactions, lab.Shape{Bytes: 128 << 20, Min: 20}},
		{"LogAppendTime", w.Fill, lab.Shape{Bytes: 192 << 20, Min: 1, Max: 10, AppendTime: true}},
		{"a compacted log with holes", w.Fill, lab.Shape{Bytes: 192 << 20, Min: 1, Max: 10, Keys: int(w.Count(150_000, 100))}},
	} {
		x.shape.Topic, x.shape.Partitions, x.shape.Record, x.shape.Bytes = fmt.Sprint("shape-", i), 1, shapeRecord, w.Count(x.shape.Bytes, 1<<20)
		data, err := x.fill(ctx, x.shape)
		if err != nil {
			return nil, err
		}
		logs = append(logs, backlog{title: x.title, data: data})
	}
	logs = append(logs, backlog{title: "the rebuild of that log", data: logs[len(logs)-1].data, rebuilds: true})
	epochs, err := fillEpochs(ctx, w)
	if err != nil {
		return nil, err
	}
	return append(logs, epochs), w.change(w.ThreeReplicas(ctx))
}

// fillEpochs uses kfake, because a single broker has no elections.
func fillEpochs(ctx context.Context, w *way) (backlog, error) {
	s := lab.Shape{Topic: "shape-epochs", Partitions: 1, Bytes: w.Count(16<<20, 64<<10), Record: shapeRecord, Min: 1, Max: 10}
	fake, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.ClusterID("source"), kfake.SeedTopics(1, s.Topic),
		kfake.ListenFn(func(string, string) (net.Listener, error) { return lab.ListenFar(ctx) }))
	if err != nil {
		return backlog{}, err
	}
	w.ends = append(w.ends, fake.Close)
	log := backlog{title: "a leader epoch for every " + lab.MiB(s.Bytes), data: lab.Data{Shape: s}, source: fake.ListenAddrs()[0]}
	for range shapeEpochs {
		n, err := lab.Produce(ctx, log.source, s)
		if err == nil {
			err = fake.MoveTopicPartition(s.Topic, 0, 0)
		}
		if err != nil {
			return log, err
		}
		log.data.Records += n[0]
	}
	return log, nil
}

// spoil waits for the whole copy of a compacted partition, and writes to it past Lockstep. What follows counts.
func (c *copying) spoil(ctx context.Context) error {
	if err := c.awaitAll(ctx); err != nil {
		return err
	}
	cl, err := plainProducer(c.l.Dest.Addr(1))
	if err != nil {
		return err
	}
	defer cl.Close()
	r, err := cl.ProduceSync(ctx, &kgo.Record{Topic: c.dst, Key: []byte("0"), Value: []byte("stray")}).First()
	if err == nil {
		c.before, c.began = r.Offset+1, time.Now()
	}
	return err
}
