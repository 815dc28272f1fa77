package scenario

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/bench/lab"
	"github.com/lockstep-kafka/lockstep/bench/link"
	"github.com/lockstep-kafka/lockstep/bench/peer"
	"github.com/lockstep-kafka/lockstep/bench/report"
)

// backlog is a log that is copied over the lab's link.
type backlog struct {
	title    string
	data     lab.Data
	source   string // empty: the way's
	rebuilds bool   // Lockstep's second copy counts
	verifies bool   // that copy is compared with the source afterwards
}

// crossing is a scenario in which the link lies before one of the clusters.
type crossing struct {
	report.Scenario
	roundTrip, lasts time.Duration
	settles          time.Duration // for how long a peer may open connections and start tasks before it counts
	peers            []string
	narrow           bool // the source has a small window, to which the tuned peers fit their fetches
	oneTask          bool // MirrorMaker 2 also copies a single partition, for which it has one connection like the copier
	faults           link.Faults
	client           bool   // an application writes to the source during the copy
	keys             string // of Lockstep's mirror
	// lay starts further clusters, says how they are reached, and fills the source.
	lay func(ctx context.Context, w *way) ([]backlog, error)
}

func crossings(l *lab.Lab, o Options) (out []*Scenario) {
	for _, c := range []crossing{stockWAN(), securedWAN(), tunedWAN(), lossyWAN(), busyWAN(), limitedWAN(), farDestination(), shapes()} {
		out = append(out, c.scenario(l, o))
	}
	return out
}

func stockWAN() crossing {
	return crossing{
		Scenario: report.Scenario{
			Name: "wan-stock", Title: "A stock source 100 ms away", Chart: "mb_s", Ratios: []string{"mb_s", "cpu_s_gb", "startup_s"},
			Metrics: []string{"mb_s", "twice_pct", "cpu_s_gb", "rss_mb", "startup_s"},
			About: "The records have 1 KiB, in batches of about 128 KiB. " +
				"The peers are tuned for this link, and fetch up to 4 MiB at once. MirrorMaker 2 has 16 tasks.",
		},
		roundTrip: 100 * time.Millisecond,
		settles:   4 * time.Second,
		lasts:     8 * time.Second,
		peers:     []string{tunedCopier, report.TunedMirrorMaker},
		narrow:    true,
		oneTask:   true,
		lay:       func(ctx context.Context, w *way) ([]backlog, error) { return fillFar(ctx, w, 640<<20, 1<<30) },
	}
}

func securedWAN() crossing {
	c := stockWAN()
	c.Name = "wan-tls"
	c.Title = "A stock source with TLS, 100 ms away"
	c.oneTask = false
	c.About = "The same, but the peers log in to both clusters with SCRAM over TLS. " +
		"A broker then sends in small pieces, for which its window is smaller."
	c.lay = func(ctx context.Context, w *way) ([]backlog, error) {
		site := *w.Lab
		site.LogsIn, site.FarSource.Outer = true, w.SecureSource
		w.Lab, w.dest = &site, w.SecureDest
		logs, err := fillFar(ctx, w, 384<<20, 384<<20)
		return logs, errors.Join(err, lab.AddUsers(ctx, w.Source), lab.AddUsers(ctx, w.Dest))
	}
	return c
}

func tunedWAN() crossing {
	c := stockWAN()
	c.Name = "wan-tuned"
	c.Title = "A tuned source 100 ms away"
	c.narrow = false
	c.oneTask = false
	c.About = "As without TLS, but the source has `socket.send.buffer.bytes=-1`, and the peers fetch up to 32 MiB at once."
	c.lay = func(ctx context.Context, w *way) ([]backlog, error) {
		if err := w.change(w.TunedSource(ctx)); err != nil {
			return nil, err
		}
		return fillFar(ctx, w, 768<<20, 1536<<20)
	}
	return c
}

func lossyWAN() crossing {
	c := stockWAN()
	c.Name = "wan-lossy"
	c.Title = "A stock source 100 ms away, 0.1 % loss, 200 Mbit/s"
	c.oneTask = false
	c.faults = link.Faults{Loss: 0.001, BytesPerSecond: 200e6 / 8}
	c.About = "As without TLS, but the link loses packets and has a limit on its bandwidth. The further bytes include those that TCP repeats."
	c.lay = func(ctx context.Context, w *way) ([]backlog, error) { return fillFar(ctx, w, 256<<20, 384<<20) }
	return c
}

func busyWAN() crossing {
	c := stockWAN()
	c.Name = "wan-client"
	c.Title = "A producer at the source during a catch-up from 100 ms away"
	c.client = true
	c.peers = []string{tunedCopier}
	c.Chart = ""
	c.Ratios = []string{"ack_p99_ms", "ack_p50_ms", "mb_s"}
	c.Metrics = c.Ratios
	c.About = "As without TLS, while a producer beside the source sends 1,000 records a second to another topic. " +
		"Its waits count while the copy's speed does. The copy, both brokers and the producer share the CPUs."
	return c
}

func limitedWAN() crossing {
	c := busyWAN()
	c.Name = "wan-limited"
	c.Title = "The same producer, with Lockstep limited to the copier's speed"
	c.keys = "max_bytes_per_second: 5MiB"
	c.About = "As the catch-up beside a producer, but Lockstep's mirror has `" + c.keys + "`."
	c.lay = func(ctx context.Context, w *way) ([]backlog, error) { return fillFar(ctx, w, 96<<20, 96<<20) }
	return c
}

// fillFar takes the bytes for one partition, and those for a hundred.
func fillFar(ctx context.Context, w *way, one, hundred int64) (logs []backlog, _ error) {
	w.source = w.FarSource.Outer
	for _, s := range []lab.Shape{{Partitions: 1, Bytes: one}, {Partitions: 100, Bytes: hundred}} {
		s.Topic, s.Bytes, s.Record, s.Min, s.Max = fmt.Sprint("wan-", s.Partitions), w.Count(s.Bytes, 8<<20), 1024, 100, 150
		data, err := w.Fill(ctx, s)
		if err != nil {
			return nil, err
		}
		logs = append(logs, backlog{title: plural(s.Partitions, "partition"), data: data})
	}
	return logs, nil
}

func (c crossing) scenario(l *lab.Lab, o Options) *Scenario {
	w := &way{Lab: l}
	var logs []backlog
	s := &Scenario{Scenario: c.Scenario, Rounds: o.rounds(), Finish: w.close, Prepare: func(ctx context.Context) (err error) {
		if err := clear(ctx, l); err != nil {
			return err
		}
		l.Link.SetRoundTrip(0)
		logs, err = c.lay(ctx, w)
		return err
	}}
	s.About += fmt.Sprintf(" What arrives from %.0f to about %.0f s after the first record counts.",
		c.settles.Seconds(), (c.settles + c.lasts).Seconds())
	if slices.Contains(c.peers, report.TunedMirrorMaker) {
		s.About += " MirrorMaker 2 gets twice these times, because its tasks start one by one."
	}
	for _, name := range append([]string{report.Subject}, c.peers...) {
		s.Runs = append(s.Runs, Run{Peer: name, Do: func(ctx context.Context, round int) (samples []report.Sample, _ error) {
			for _, log := range logs {
				if name == report.TunedMirrorMaker && log.data.Partitions == 1 && !c.oneTask {
					continue
				}
				log.verifies = round == 0
				v, err := c.turn(ctx, *w, log, name)
				if err != nil {
					return samples, fmt.Errorf("%s: %w", log.title, err)
				}
				if c.Ratios[0] == "records_s" {
					v["records_s"] = v["mb_s"] * 1e6 / float64(log.data.Record)
					delete(v, report.MeasuredCPU) // no figure here is made of it
				}
				samples = append(samples, report.Sample{Case: log.title, Values: v})
			}
			return samples, nil
		}})
	}
	return s
}

func (c crossing) turn(ctx context.Context, w way, log backlog, name string) (_ map[string]float64, err error) {
	defer tidy(ctx, w.Lab, keepSource)
	if log.source != "" { // it is none of the lab's clusters, so no turn has tidied it
		if err := lab.Forget(ctx, log.source); err != nil {
			return nil, err
		}
		w.source = log.source
	}
	w.Link.SetRoundTrip(c.roundTrip)
	w.Link.SetFaults(c.faults)
	defer w.Link.SetFaults(link.Faults{})
	fetch := 32 << 20
	if c.narrow {
		fetch = 4 << 20
	}
	d := log.data
	watched := &copying{l: w.Lab, data: log.data, dst: "copied", began: time.Now(), most: c.lasts, bursts: true, settles: c.settles}
	if c.client {
		watched.client, err = startSourceClient(ctx, w.Lab)
		if err != nil {
			return nil, err
		}
		defer watched.client.stop()
	}
	switch name {
	case report.Subject:
		return log.mirror(ctx, w, watched, c.keys)
	case report.TunedMirrorMaker:
		o := peer.MM2Options{
			Topic:    d.Topic,
			Source:   w.source,
			Dest:     w.dest,
			Tuned:    true,
			FarFetch: fetch,
			N:        int(time.Now().UnixMilli() % 1e9),
		}
		defer func() { _ = lab.ForgetMM2(ctx, w.Source) }() // the next turn has other names
		watched.dst, watched.start = o.Remote(), peer.MM2Start
		watched.settles, watched.most = 2*c.settles, 2*c.lasts
		watched.proc, err = peer.StartMM2(ctx, w.Lab, o)
	default:
		watched.proc, err = peer.StartCopier(ctx, w.Lab, peer.CopierOptions{
			Source: w.source, Dest: w.dest, Topic: d.Topic, Dst: watched.dst, Partitions: d.Partitions, LZ4: d.LZ4,
			Tuned: name == tunedCopier, FarFetch: fetch, Committed: true,
		})
	}
	if err != nil {
		return nil, err
	}
	defer func() { _ = watched.proc.Kill() }() // an orderly end takes many round trips
	return watched.watch(ctx)
}

// mirror is Lockstep's turn. From a distant source it goes on to the log's end, because only then no wanted byte is under way.
func (b backlog) mirror(ctx context.Context, w way, c *copying, keys string) (map[string]float64, error) {
	before := w.Link.Carried()
	p, err := peer.StartLockstep(ctx, w.Lab, peer.LockstepOptions{
		Topics:  []string{b.data.Topic},
		Source:  w.source,
		Dest:    w.dest,
		Extra:   keys,
		Profile: b.data.Topic,
	})
	if err != nil {
		return nil, err
	}
	defer p.End()
	ready := w.Link.Carried()
	if !p.Mirrors(ctx, b.data.Topic) { // a first start has looked at all of the source's partitions
		before = ready
	}
	c.proc, c.dst = p.Process, b.data.Topic
	if b.rebuilds {
		if err := c.spoil(ctx); err != nil {
			return nil, err
		}
		before = w.Link.Carried()
	}
	v, err := c.watch(ctx)
	if err != nil || w.source == "" || b.data.Stored == 0 {
		return v, err
	}
	err = c.awaitAll(ctx)
	v["twice_pct"] = 100 * float64(w.Link.Carried()-before-b.data.Stored) / float64(b.data.Stored)
	w.Link.SetFaults(link.Faults{})
	w.Link.SetRoundTrip(0)
	if err == nil && b.verifies {
		err = p.Verify(ctx)
	}
	return v, err
}
