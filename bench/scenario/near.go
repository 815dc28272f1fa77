package scenario

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/bench/lab"
	"github.com/lockstep-kafka/lockstep/bench/peer"
	"github.com/lockstep-kafka/lockstep/bench/report"
)

const nearRoundTrip = 4 * time.Millisecond // to a destination in another zone

// delayed is a catch-up over relays that delay every byte.
type delayed struct {
	name, title, about string
	shape              lab.Shape
	restarts           bool // each peer is then started once more
	// lay starts what lies between the peers and the clusters.
	lay func(ctx context.Context, w *way) error
}

// way is how the peers reach both clusters.
type way struct {
	*lab.Lab
	source, dest string // empty: directly
	ends         []func()
}

func (w *way) close() {
	for _, end := range slices.Backward(w.ends) {
		end()
	}
}

// change goes on with a lab that has another cluster.
func (w *way) change(site *lab.Lab, end func(), err error) error {
	if err == nil {
		w.Lab, w.ends = site, append(w.ends, end)
	}
	return err
}

func (w *way) relay(ctx context.Context, at lab.Relayed, roundTrip time.Duration) error {
	p, err := peer.StartRelay(ctx, w.Lab, at.Outer, at.Inner, roundTrip/2)
	if err == nil {
		w.ends = append(w.ends, p.End)
	}
	return err
}

// smallLZ4Batches are what a busy producer with a short linger writes.
func smallLZ4Batches(partitions int) lab.Shape {
	return lab.Shape{Partitions: partitions, Bytes: 512 << 20, Record: 1024, Min: 64, Max: 64, LZ4: true}
}

// near mirrors one partition, which gets one batch to the destination in each round trip.
func near(l *lab.Lab, o Options) *Scenario {
	return delayed{
		name: "near", title: "A destination 4 ms away", shape: smallLZ4Batches(1),
		about: "Between peer and destination is a relay that delivers each byte 2 ms later, in both directions. " +
			"The batches have 64 records of 1 KiB, and are compressed with lz4.",
		lay: func(ctx context.Context, w *way) error {
			w.dest = l.Near.Outer
			return w.relay(ctx, l.Near, nearRoundTrip)
		},
	}.scenario(l, o)
}

// usual is the shape that people run.
func usual(l *lab.Lab, o Options) *Scenario {
	return delayed{
		name: "usual", title: "TLS, SCRAM, three replicas, lz4, a destination 4 ms away", shape: smallLZ4Batches(12), restarts: true,
		about: "The peers log in to both clusters with SCRAM-SHA-512 over TLS. " +
			"The destination has three brokers, each behind a relay that adds 4 ms to a round trip. " +
			"Its topics have three replicas, and every peer waits for all of them. " +
			"The batches have 64 records of 1 KiB, and are compressed with lz4.",
		lay: func(ctx context.Context, w *way) error {
			site, relays, end, err := l.Secured(ctx)
			if err != nil {
				return err
			}
			w.Lab = site
			w.source = l.SecureSource
			w.dest = relays[0].Outer
			w.ends = append(w.ends, end)
			for _, at := range relays {
				if err := w.relay(ctx, at, nearRoundTrip); err != nil {
					return err
				}
			}
			return nil
		},
	}.scenario(l, o)
}

func (d delayed) scenario(l *lab.Lab, o Options) *Scenario {
	lasts, times := 3*time.Second, int64(1)
	if o.Mode == Full {
		lasts, times = time.Minute, 4
	}
	w := &way{Lab: l}
	var data lab.Data
	s := &Scenario{
		Scenario: report.Scenario{
			Name:    d.name,
			Title:   d.title,
			Chart:   "mb_s",
			Ratios:  []string{"mb_s", "cpu_s_gb", "startup_s"},
			Metrics: []string{"mb_s", "cpu_s_gb", "rss_mb", "startup_s"},
			About: fmt.Sprintf("%s A relay has no TCP window, so this is a destination with tuned socket buffers. "+
				"What arrives within %v after the first record counts.", d.about, lasts),
		},
		Rounds: o.rounds(),
		Prepare: func(ctx context.Context) (err error) {
			if err := clear(ctx, l); err != nil {
				return err
			}
			shape := d.shape
			shape.Topic, shape.Bytes = fmt.Sprint(d.name, "-", shape.Partitions), times*l.Count(shape.Bytes, 8<<20)
			data, err = l.Fill(ctx, shape)
			if err != nil {
				return err
			}
			return d.lay(ctx, w)
		},
		Finish: w.close,
	}
	turn := func(ctx context.Context, start start) (map[string]float64, error) {
		defer tidy(ctx, w.Lab, keepSource)
		began := time.Now()
		p, dst, end, err := start(ctx, data)
		if err != nil {
			return nil, err
		}
		v, err := (&copying{l: w.Lab, proc: p, data: data, dst: dst, began: began, most: lasts}).watch(ctx)
		end()
		if err != nil || !d.restarts {
			return v, err
		}
		again, err := w.startAgain(ctx, data, dst, start)
		v["restart_s"] = again.Seconds()
		return v, err
	}
	if d.restarts {
		s.Metrics, s.Ratios = append(s.Metrics, "restart_s"), append(s.Ratios, "restart_s")
		s.About += " The peer is then stopped and started again, and the source has a new batch. A copier keeps no position, so it starts anew."
	}
	add := func(name string, start start) {
		s.Runs = append(s.Runs, Run{Peer: name, Warms: d.name == "usual", Do: func(ctx context.Context, _ int) ([]report.Sample, error) {
			v, err := turn(ctx, start)
			if err != nil {
				return nil, err
			}
			return []report.Sample{{Case: plural(data.Partitions, "partition"), Values: v}}, nil
		}})
	}
	add(report.Subject, func(ctx context.Context, data lab.Data) (*peer.Process, string, func(), error) {
		p, err := peer.StartLockstep(ctx, w.Lab, peer.LockstepOptions{
			Topics:  []string{data.Topic},
			Source:  w.source,
			Dest:    w.dest,
			Profile: d.name,
			OneWay:  o.OneWay,
		})
		if err != nil {
			return nil, "", nil, err
		}
		return p.Process, data.Topic, p.End, nil
	})
	for _, name := range []string{copier, tunedCopier} {
		add(name, func(ctx context.Context, d lab.Data) (*peer.Process, string, func(), error) {
			p, err := peer.StartCopier(ctx, w.Lab, peer.CopierOptions{
				Source:     w.source,
				Dest:       w.dest,
				Topic:      d.Topic,
				Dst:        "copied",
				Partitions: d.Partitions,
				LZ4:        d.LZ4,
				Tuned:      name == tunedCopier,
			})
			if err != nil {
				return nil, "", nil, err
			}
			return p, "copied", p.End, nil
		})
	}
	return s
}

// start starts a peer, and returns its topic on the destination.
type start func(ctx context.Context, d lab.Data) (p *peer.Process, dst string, end func(), err error)

// startAgain returns how long a peer that has copied before takes to its next record.
func (w *way) startAgain(ctx context.Context, data lab.Data, dst string, start start) (time.Duration, error) {
	adm, err := lab.Admin(w.Dest)
	if err != nil {
		return 0, err
	}
	defer adm.Close()
	if _, err := w.Add(ctx, data.Shape); err != nil {
		return 0, err
	}
	before, began := lab.Records(ctx, adm, dst), time.Now()
	p, _, end, err := start(ctx, data)
	if err != nil {
		return 0, err
	}
	defer end()
	err = until(ctx, p, "a record after its restart", func() bool { return lab.Records(ctx, adm, dst) > before })
	return time.Since(began), err
}
