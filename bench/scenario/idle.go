package scenario

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/bench/lab"
	"github.com/lockstep-kafka/lockstep/bench/measure"
	"github.com/lockstep-kafka/lockstep/bench/peer"
	"github.com/lockstep-kafka/lockstep/bench/report"
)

// idleSettles is the time until the checkpoints of a catch-up are written and read back.
const idleSettles = 6 * time.Second

// idlePartitions measures what partitions cost to which nobody writes.
func idlePartitions(l *lab.Lab, o Options) *Scenario {
	n := l.Count(5000, 10)
	var (
		data  lab.Data
		ls    *peer.Lockstep
		bare  float64 // what the source's broker needs without any client
		marks cpuMarks
	)
	during := func(ctx context.Context) (map[string]float64, error) {
		return usageDuring(l, ls.Process, func() error { return lab.Sleep(ctx, o.lasts()) })
	}
	return &Scenario{
		Scenario: report.Scenario{
			Name:    "idle",
			Title:   fmt.Sprintf("%d idle partitions", n),
			Metrics: []string{"cpu_pct", "source_cpu_pct", "rss_mb"},
			Ratios:  []string{"source_cpu_pct"},
			About: "A topic with one record in each partition is mirrored to its end. Then nobody writes or reads. " +
				"One process of Lockstep runs through all rounds, and its peak RSS includes the first copy. " +
				"Its CPU is that of at least the last minute, because it looks at all partitions once in that time. So the rounds overlap. " +
				"The idle consumer lets the broker hold a Fetch for 500 ms, as Java's and librdkafka's do. " +
				"The broker's CPU is what each of the two adds during its turn. A turn of some seconds mostly lacks those looks.",
		},
		Rounds: o.rounds(),
		Prepare: func(ctx context.Context) (err error) {
			err = clear(ctx, l)
			if err != nil {
				return err
			}
			data, err = l.Fill(ctx, lab.Shape{Topic: "idle", Partitions: int(n), Bytes: n << 10, Record: 1024, Min: 1, Max: 1})
			if err != nil {
				return err
			}
			err = lab.Sleep(ctx, idleSettles)
			if err != nil {
				return err
			}
			bare, err = background(ctx, l, o)
			if err != nil {
				return err
			}
			ls, err = startMirrored(ctx, l, data, "idle")
			if err != nil {
				return err
			}
			err = lab.Sleep(ctx, idleSettles)
			if err != nil {
				return err
			}
			_, err = marks.add(ls.Pid())
			return err
		},
		Finish: func() {
			if ls != nil {
				ls.End()
			}
		},
		Runs: []Run{
			{Peer: report.Subject, Warms: true, Do: func(ctx context.Context, round int) ([]report.Sample, error) {
				if round >= 0 {
					if err := lab.Sleep(ctx, idlePeriod-o.lasts()-time.Since(marks[0].at)); err != nil {
						return nil, err
					}
				}
				v, err := during(ctx)
				if err == nil {
					v["source_cpu_pct"] -= bare
					v["cpu_pct"], err = marks.add(ls.Pid())
				}
				return one(v, err)
			}},
			{Peer: "idle consumer", Warms: true, Do: func(ctx context.Context, _ int) ([]report.Sample, error) {
				alone, err := background(ctx, l, o)
				if err != nil {
					return nil, err
				}
				cl, err := kgo.NewClient(kgo.SeedBrokers(l.Source.Addr(1)),
					kgo.ConsumeTopics(data.Topic), kgo.FetchMaxWait(500*time.Millisecond))
				if err != nil {
					return nil, err
				}
				defer cl.Close()
				for left := data.Records; left > 0; {
					fetches := cl.PollFetches(ctx)
					if err := fetches.Err(); err != nil {
						return nil, err
					}
					left -= int64(fetches.NumRecords())
				}
				if err := lab.Sleep(ctx, time.Second); err != nil {
					return nil, err
				}
				both, err := during(ctx)
				return one(map[string]float64{"source_cpu_pct": both["source_cpu_pct"] - alone}, err)
			}},
		},
	}
}

// idlePeriod covers each of Lockstep's slow looks at all partitions once.
const idlePeriod = time.Minute

// manyIdlePartitions runs on kfake, because a broker on this machine doesn't hold that many partitions.
func manyIdlePartitions(l *lab.Lab, o Options) *Scenario {
	const topics = 50
	each := int(l.Count(1000, 1))
	return &Scenario{
		Scenario: report.Scenario{
			Name: "growth-idle", Title: fmt.Sprintf("%d idle partitions", topics*each), Metrics: []string{"cpu_pct", "rss_mb", "seconds"},
			About: fmt.Sprintf("%d topics with one record in each partition are mirrored to their ends, which takes the time shown. "+
				"Then nobody writes or reads for a minute. ", topics) +
				"Both clusters are kfake, which runs inside the bench. The peak RSS includes the first copy.",
		},
		Rounds: map[Mode]int{Growth: 1, Full: 3}[o.Mode],
		Runs: []Run{{Peer: report.Subject, Do: func(ctx context.Context, _ int) ([]report.Sample, error) {
			return one(idleOnFakes(ctx, l, topics, each))
		}}},
	}
}

func idleOnFakes(ctx context.Context, l *lab.Lab, topics, each int) (map[string]float64, error) {
	var names []string
	for i := range topics {
		names = append(names, fmt.Sprint("idle-", i))
	}
	w := &way{Lab: l}
	defer w.close()
	o, _, err := onFakes(ctx, w, names, each)
	if err != nil {
		return nil, err
	}
	o.Topics, o.Profile = names, "growth-idle"
	began := time.Now()
	ls, err := peer.StartLockstep(ctx, l, o)
	if err != nil {
		return nil, err
	}
	defer ls.End()
	if err := awaitOneEach(ctx, ls, o.Dest, names, each); err != nil {
		return nil, err
	}
	seconds := time.Since(began).Seconds()
	if err := lab.Sleep(ctx, 2*idleSettles); err != nil {
		return nil, err
	}
	cpu, err := cpuPercent(ls.Pid(), func() error { return lab.Sleep(ctx, idlePeriod) })
	if err != nil {
		return nil, err
	}
	used, err := measure.Process(ls.Pid())
	return map[string]float64{"cpu_pct": cpu, "rss_mb": float64(used.Peak) / 1e6, "seconds": seconds}, err
}

// writeOnce writes one record to each partition of some topics.
func writeOnce(ctx context.Context, addr string, topics []string, partitions int) error {
	cl, err := plainProducer(addr)
	if err != nil {
		return err
	}
	defer cl.Close()
	for _, topic := range topics {
		if err := cl.ProduceSync(ctx, spread(topic, partitions, partitions, make([]byte, 1024))...).FirstErr(); err != nil {
			return err
		}
		cl.PurgeTopicsFromProducing(topic) // each request would go over its partitions
	}
	return nil
}

// awaitOneEach waits until a destination has those records.
func awaitOneEach(ctx context.Context, ls *peer.Lockstep, addr string, topics []string, partitions int) error {
	cl, err := kgo.NewClient(kgo.SeedBrokers(addr), kgo.MetadataMinAge(100*time.Millisecond))
	if err != nil {
		return err
	}
	defer cl.Close()
	for _, topic := range topics {
		for lab.Records(ctx, kadm.NewClient(cl), topic) < int64(partitions) {
			if err := errors.Join(ls.Ended(), lab.Sleep(ctx, 500*time.Millisecond)); err != nil {
				return fmt.Errorf("wait for topic %s: %w", topic, err)
			}
		}
	}
	return nil
}

// cpuMarks are readings of a process's CPU time, oldest first.
type cpuMarks []cpuMark

type cpuMark struct {
	at  time.Time
	cpu time.Duration
}

// add takes a reading. It returns the share of one core since the newest reading that is at least idlePeriod old, or since the first.
func (m *cpuMarks) add(pid int) (percent float64, err error) {
	used, err := measure.Process(pid)
	now := cpuMark{time.Now(), used.CPU}
	*m = append(*m, now)
	for len(*m) > 1 && now.at.Sub((*m)[1].at) >= idlePeriod {
		*m = (*m)[1:]
	}
	from := (*m)[0]
	return 100 * (now.cpu - from.cpu).Seconds() / max(now.at.Sub(from.at), time.Second).Seconds(), err
}
