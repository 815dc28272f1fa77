package scenario

import (
	"context"
	"time"

	"github.com/lockstep-kafka/lockstep/bench/lab"
	"github.com/lockstep-kafka/lockstep/bench/peer"
	"github.com/lockstep-kafka/lockstep/bench/report"
)

// kind is a catch-up of one kind of data.
type kind struct {
	name, title, about string
	shape              lab.Shape
	busy               bool // other work keeps every CPU busy
	whole              bool // the time from the start counts: there is too little data to measure a rate
}

func ordinary() kind {
	return kind{
		name: "catchup", title: "Catch-up, uncompressed",
		about: "1 GiB of 1 KiB records, 4 partitions, batches of about 128 KiB, are mirrored from the beginning.",
		shape: lab.Shape{Topic: "catchup", Partitions: 4, Bytes: 1 << 30, Record: 1024, Min: 100, Max: 150},
	}
}

func lz4() kind {
	k := ordinary()
	k.name, k.title = "catchup-lz4", "Catch-up, lz4"
	k.about = "The same, compressed by the producers with lz4. The peers compress it again, except for MirrorMaker 2 with default settings."
	k.shape.Topic, k.shape.LZ4 = "catchup-lz4", true
	return k
}

func busy() kind {
	k := ordinary()
	k.name, k.title = "catchup-busy", "Catch-up, busy machine"
	k.about = "The uncompressed catch-up, while another process of the same priority computes on one thread for each CPU."
	k.shape.Topic, k.busy = k.name, true
	return k
}

func small() kind {
	return kind{
		name: "catchup-small", title: "Catch-up, small batches",
		about: "Batches of 1 to 10 records of 1 KiB, 4 partitions. The copier and MirrorMaker 2 make larger batches of them; " +
			"Lockstep keeps what it can't merge.",
		shape: lab.Shape{Topic: "catchup-small", Partitions: 4, Bytes: 1 << 30, Record: 1024, Min: 1, Max: 10},
	}
}

func smallLZ4() kind {
	k := small()
	k.name, k.title = "catchup-small-lz4", "Catch-up, small batches, lz4"
	k.about = "The same, compressed with lz4."
	k.shape.Topic, k.shape.LZ4 = "catchup-small-lz4", true
	return k
}

func large() kind {
	return kind{
		name: "catchup-large", title: "Catch-up, batches of 1 MiB",
		about: "Batches as large as Kafka's default limit allows, 1 KiB records, 4 partitions.",
		shape: lab.Shape{Topic: "catchup-large", Partitions: 4, Bytes: 2 << 30, Record: 1024, Min: 1000, Max: 1010},
	}
}

func holes() kind {
	return kind{
		name: "catchup-compacted", title: "Catch-up, compacted topic",
		about: "A compacted topic after the cleaner, which left about half of 1 GiB: batches with holes, 256 B records, " +
			"600,000 keys in each of 4 partitions. " +
			"A broker takes no batch with holes, so Lockstep writes those anew; the peers lose the offsets. " +
			"A direct produce of the same batches isn't possible.",
		shape: lab.Shape{Topic: "catchup-compacted", Partitions: 4, Bytes: 1 << 30, Record: 256, Min: 50, Max: 100, Keys: 600_000},
	}
}

func many() kind {
	return kind{
		name: "catchup-500", title: "Catch-up, 500 partitions",
		about: "500 partitions with 256 KiB each, batches of 8 to 16 records of 1 KiB, from the start of the peer until all is there; " +
			"making the topic on the destination and the brokers' delay for Lockstep's new group included.",
		shape: lab.Shape{Topic: "catchup-500", Partitions: 500, Bytes: 128 << 20, Record: 1024, Min: 8, Max: 16},
		whole: true,
	}
}

// catchUp measures how fast a filled topic is mirrored, beside peers and
// physical limits.
func catchUp(l *lab.Lab, o Options, k kind) *Scenario {
	var data lab.Data
	shape := k.shape
	shape.Bytes = l.Count(shape.Bytes, 1<<20)
	if shape.Keys > 0 {
		shape.Keys = int(l.Count(int64(shape.Keys), 100))
	}
	if o.Mode == Quick {
		shape.Bytes /= 4
		k.about += " In this quick run a quarter of it."
	}
	s := &Scenario{
		Scenario: report.Scenario{
			Name:    k.name,
			Title:   k.title,
			About:   k.about,
			Chart:   "mb_s",
			Ratios:  []string{"mb_s", "cpu_s_gb", "source_cpu_s_gb"},
			Limits:  []string{"bare relay", "direct produce"},
			Metrics: []string{"mb_s", "cpu_s_gb", "source_cpu_s_gb", "dest_cpu_s_gb", "rss_mb", "startup_s", "startup_cpu_s"},
		},
		Rounds: o.rounds(),
		Prepare: func(ctx context.Context) error {
			if err := clear(ctx, l); err != nil {
				return err
			}
			var err error
			data, err = l.Fill(ctx, shape)
			return err
		},
	}
	if k.whole {
		s.Metrics = []string{"seconds", "cpu_s", "rss_mb", "startup_s"}
		s.Ratios = []string{"seconds", "cpu_s"}
		s.Chart = "seconds"
	}
	watch := func(ctx context.Context, p *peer.Process, dst string, began time.Time, start time.Duration) (map[string]float64, error) {
		return (&copying{l: l, proc: p, data: data, dst: dst, began: began, start: start, whole: k.whole}).watch(ctx)
	}
	add := func(name string, do func(ctx context.Context, round int) (map[string]float64, error)) {
		s.Runs = append(s.Runs, Run{
			Peer: name, Warms: name == report.Subject || name == copier,
			Do: func(ctx context.Context, round int) ([]report.Sample, error) {
				defer tidy(ctx, l, keepSource)
				if k.busy {
					other, err := peer.StartSpin(l)
					if err != nil {
						return nil, err
					}
					defer other.End()
				}
				return one(do(ctx, round))
			},
		})
	}
	add(report.Subject, func(ctx context.Context, _ int) (map[string]float64, error) {
		began := time.Now()
		p, err := peer.StartLockstep(ctx, l, peer.LockstepOptions{Topics: []string{shape.Topic}, Profile: k.name, OneWay: o.OneWay})
		if err != nil {
			return nil, err
		}
		defer p.End()
		return watch(ctx, p.Process, shape.Topic, began, 0)
	})
	plain := func(tuned bool) func(context.Context, int) (map[string]float64, error) {
		return func(ctx context.Context, _ int) (map[string]float64, error) {
			began := time.Now()
			o := peer.CopierOptions{Topic: shape.Topic, Dst: "copied", Partitions: shape.Partitions, LZ4: shape.LZ4, Tuned: tuned}
			if shape.Keys > 0 { // as Lockstep makes it
				o.Configs = map[string]string{"cleanup.policy": "compact", "min.compaction.lag.ms": "3600000"}
			}
			p, err := peer.StartCopier(ctx, l, o)
			if err != nil {
				return nil, err
			}
			defer p.End()
			return watch(ctx, p, "copied", began, 0)
		}
	}
	add(copier, plain(false))
	add(tunedCopier, plain(true))
	mm2 := func(tuned bool) func(context.Context, int) (map[string]float64, error) {
		return func(ctx context.Context, _ int) (map[string]float64, error) {
			began := time.Now()
			mo := peer.MM2Options{Topic: shape.Topic, Tuned: tuned, LZ4: shape.LZ4, N: int(began.UnixMilli() % 1e9)}
			p, err := peer.StartMM2(ctx, l, mo)
			if err != nil {
				return nil, err
			}
			defer tidy(ctx, l, shape.Topic)
			defer p.End()
			return watch(ctx, p, mo.Remote(), began, peer.MM2Start)
		}
	}
	// MirrorMaker 2 is slow to start and never the best peer, so the usual run has it once: where it need not compress again.
	if o.Mode == Full || (o.Mode == Core && k.name == ordinary().name) {
		add("MirrorMaker 2, tuned", mm2(true))
	}
	if o.Mode != Full { // the others are only limits
		return s
	}
	add("MirrorMaker 2", mm2(false))
	if !k.whole && !k.busy {
		add("bare relay", func(ctx context.Context, _ int) (map[string]float64, error) { return relayed(ctx, l, data) })
	}
	if shape.Keys == 0 && !k.busy {
		add("direct produce", func(ctx context.Context, _ int) (map[string]float64, error) {
			began := time.Now()
			p, err := peer.StartProduce(ctx, l, shape.Topic, "produced", shape.Partitions)
			if err != nil {
				return nil, err
			}
			defer p.End()
			return watch(ctx, p, "produced", began, 0)
		})
	}
	return s
}

// relayed sends the topic's own files through a bare relay.
func relayed(ctx context.Context, l *lab.Lab, d lab.Data) (map[string]float64, error) {
	files, err := lab.SegmentFiles(l.Source, d.Topic)
	if err != nil {
		return nil, err
	}
	// More than once, if there is little: a relay is fast.
	passes := max(1, int(l.Count(2<<30, 1)/max(d.Stored, 1)))
	var paths []string
	for range passes {
		for _, f := range files {
			paths = append(paths, f.Path)
		}
	}
	took, _, u, err := peer.RelayFiles(ctx, l, paths)
	if err != nil {
		return nil, err
	}
	gb := float64(d.Records) * float64(d.Record) * float64(passes) / 1e9
	v := map[string]float64{"mb_s": gb * 1000 / took.Seconds(), "cpu_s_gb": u.CPU.Seconds() / gb, "rss_mb": float64(u.Peak) / 1e6}
	lasted(v, took, u.CPU)
	return v, nil
}
