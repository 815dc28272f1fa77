package scenario

import (
	"context"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/bench/lab"
	"github.com/lockstep-kafka/lockstep/bench/peer"
	"github.com/lockstep-kafka/lockstep/bench/report"
)

const (
	shapeRecord = 1024
	shapeEpochs = 10
	shapeLasts  = time.Second
)

// shaped is a log that a mirror can't copy in few batches as it is.
type shaped struct {
	title    string
	data     lab.Data
	source   string // empty: the lab's
	rebuilds bool   // Lockstep's second copy counts
}

// shapes copies such logs to a destination at several distances.
func shapes(l *lab.Lab, o Options) (out []*Scenario) {
	var logs []shaped
	fakes := &way{Lab: l}
	for i, ms := range report.ShapeDistances() {
		w := &way{Lab: l, dest: l.Near.Outer}
		s := &Scenario{
			Scenario: report.Scenario{
				Name: report.ShapeScenario(ms), Title: fmt.Sprintf("Shapes of logs, a destination %d ms away", ms), Ratios: []string{"records_s"}, Metrics: []string{"records_s", "startup_s"},
				About: fmt.Sprintf("One partition with records of %d B is copied through a relay. What arrives within %v after the first record counts. ", shapeRecord, shapeLasts) +
					"The small batches have 1 to 10 records, and the transactions 20. The log with leader epochs is on kfake. For the rebuild, a record is written past Lockstep into its finished copy, and the copiers make a first copy. " +
					"The tuned copier has one request in flight, like Lockstep, and the other up to five.",
			},
			Rounds: o.rounds(),
			Prepare: func(ctx context.Context) (err error) {
				if logs == nil {
					if logs, err = fillShapes(ctx, fakes); err != nil {
						return err
					}
				}
				return w.relay(ctx, l.Near, time.Duration(ms)*time.Millisecond)
			},
			Finish: func() {
				if w.close(); i == len(report.ShapeDistances())-1 {
					fakes.close()
				}
			},
		}
		for _, name := range []string{report.Subject, copier, tunedCopier} {
			s.Runs = append(s.Runs, Run{Peer: name, Warms: i == 0 && name == report.Subject, Do: func(ctx context.Context, _ int) (samples []report.Sample, _ error) {
				for _, log := range logs {
					v, err := log.copy(ctx, w, name)
					if err != nil {
						return samples, fmt.Errorf("%s: %w", log.title, err)
					}
					v["records_s"] = v["mb_s"] * 1e6 / shapeRecord
					delete(v, report.MeasuredCPU) // no figure here is made of it
					samples = append(samples, report.Sample{Case: log.title, Values: v})
				}
				return samples, nil
			}})
		}
		out = append(out, s)
	}
	return out
}

func fillShapes(ctx context.Context, w *way) (logs []shaped, err error) {
	if err := clear(ctx, w.Lab); err != nil {
		return nil, err
	}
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
		logs = append(logs, shaped{title: x.title, data: data})
	}
	logs = append(logs, shaped{title: "the rebuild of that log", data: logs[len(logs)-1].data, rebuilds: true})
	epochs, err := fillEpochs(ctx, w)
	return append(logs, epochs), err
}

// fillEpochs uses kfake, because a single broker has no elections.
func fillEpochs(ctx context.Context, w *way) (shaped, error) {
	s := lab.Shape{Topic: "shape-epochs", Partitions: 1, Bytes: w.Count(16<<20, 64<<10), Record: shapeRecord, Min: 1, Max: 10}
	fake, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.ClusterID("source"), kfake.SeedTopics(1, s.Topic))
	if err != nil {
		return shaped{}, err
	}
	w.ends = append(w.ends, fake.Close)
	log := shaped{title: "a leader epoch for every " + lab.MiB(s.Bytes), data: lab.Data{Shape: s}, source: fake.ListenAddrs()[0]}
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

func (s shaped) copy(ctx context.Context, w *way, name string) (map[string]float64, error) {
	defer tidy(ctx, w.Lab, keepSource)
	c := &copying{l: w.Lab, data: s.data, dst: "copied", began: time.Now(), most: shapeLasts}
	if name != report.Subject {
		p, err := peer.StartCopier(ctx, w.Lab, peer.CopierOptions{
			Source: s.source, Dest: w.dest, Topic: s.data.Topic, Dst: c.dst, Partitions: 1, LZ4: s.data.LZ4, Tuned: name == tunedCopier, Committed: true,
		})
		if err != nil {
			return nil, err
		}
		defer p.End()
		c.proc = p
		return c.watch(ctx)
	}
	if s.source != "" { // it is none of the lab's clusters, so no turn has tidied it
		if err := lab.Forget(ctx, s.source); err != nil {
			return nil, err
		}
		c.began = time.Now()
	}
	p, err := peer.StartLockstep(ctx, w.Lab, peer.LockstepOptions{Topics: []string{s.data.Topic}, Source: s.source, Dest: w.dest, Profile: s.data.Topic})
	if err != nil {
		return nil, err
	}
	defer p.End()
	if c.proc, c.dst = p.Process, s.data.Topic; s.rebuilds {
		if err := c.spoil(ctx); err != nil {
			return nil, err
		}
	}
	return c.watch(ctx)
}

// spoil waits for the whole copy of a compacted partition, and writes to it past Lockstep. What follows counts.
func (c *copying) spoil(ctx context.Context) error {
	whole := *c
	whole.most = 0
	if _, err := whole.watch(ctx); err != nil {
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
