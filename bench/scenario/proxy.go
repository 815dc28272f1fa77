package scenario

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strconv"
	"time"

	"github.com/lockstep-kafka/lockstep/bench/lab"
	"github.com/lockstep-kafka/lockstep/bench/measure"
	"github.com/lockstep-kafka/lockstep/bench/peer"
	"github.com/lockstep-kafka/lockstep/bench/report"
)

// proxyScenario compares what passes through untouched with other proxies.
func proxyScenario(l *lab.Lab, o Options) *Scenario {
	connections := 1000
	bytes := l.Count(2<<30, 4<<20)
	lasts := 10 * time.Second
	if o.Mode == Full {
		lasts = time.Minute
	}
	lasts = time.Duration(l.Count(int64(lasts), int64(time.Second)))
	var (
		alone, front, sites keptInstance
		haproxy             *peer.Process
		missing             error
		n                   int
	)
	s := &Scenario{
		Scenario: report.Scenario{
			Name: "proxy", Title: "The proxy alone", Chart: "consume_cpu_s_gb", Limits: []string{"direct"},
			Ratios: []string{
				"produce_mb_s", "consume_mb_s", "produce_cpu_s_gb", "consume_cpu_s_gb", "through_p50_ms", "through_p99_ms", "idle_rss_mb",
			},
			About: "No topic is mirrored: everything passes through. " +
				"2 GiB of 1 KiB records in batches of about 128 KiB are produced, and consumed twice, over two connections; " +
				"1,000 records a second are sent on a fixed schedule and consumed, both through the proxy; 1,000 connections are idle. " +
				"\"Added\" is the difference to \"direct\" in the same round, from due to consumed. CPU and RSS are the proxy's. " +
				"Lockstep's file has one cluster, that of the front at two sites has two, " +
				"and that of the front before a switch has the older key `destination`.",
			Metrics: []string{
				"produce_mb_s", "consume_mb_s", "produce_cpu_s_gb", "consume_cpu_s_gb",
				"ack_p50_ms", "ack_p99_ms", "through_p50_ms", "through_p99_ms",
				"added_p50_ms", "added_p99_ms", "rss_mb", "idle_rss_mb", "idle_kb_connection",
			},
		},
		Derive: added,
		Rounds: report.PublishedRounds,
		Prepare: func(ctx context.Context) error {
			err := clear(ctx, l)
			if err != nil {
				return err
			}
			alone.options = peer.LockstepOptions{Profile: "proxy"}
			// The fronts' source is the broker that all other peers lead to. The older form's front is measured beside that of clusters, to
			// show what a second ledger costs a request.
			source, dest := l.Dest.Addr(1), l.Source.Addr(1)
			topics := []string{"none-such"}
			front.options = peer.LockstepOptions{OneWay: true, Front: true, Profile: "front", Topics: topics, Source: source, Dest: dest}
			sites.options = peer.LockstepOptions{Near: true, Profile: "sites", Topics: topics, Source: source, Dest: dest}
			haproxy, missing = peer.StartHAProxy(ctx, l)
			if missing != nil && !errors.Is(missing, peer.ErrMissing) {
				return missing
			}
			return nil
		},
		Finish: func() {
			alone.end()
			front.end()
			sites.end()
			if haproxy != nil {
				haproxy.End()
			}
		},
	}
	add := func(name string, where func(context.Context) (addr string, pid int, err error)) {
		s.Runs = append(s.Runs, Run{Peer: name, Warms: true, Do: func(ctx context.Context, round int) ([]report.Sample, error) {
			addr, pid, err := where(ctx)
			if err != nil {
				return nil, err
			}
			n++
			lasts, connections := lasts, connections
			if round < 0 { // the warm-up
				lasts, connections = time.Second, 0
			}
			return one(proxied(ctx, l, fmt.Sprintf("proxied-%d", n), addr, pid, bytes, lasts, connections))
		}})
	}
	add(report.Subject, alone.in(l))
	add(report.Front, front.in(l))
	add(report.FrontAtTwoSites, sites.in(l))
	add("HAProxy", func(context.Context) (string, int, error) {
		if missing != nil {
			return "", 0, missing
		}
		return l.Near.Outer, haproxy.Pid(), nil
	})
	for _, other := range o.Others {
		add(other.Name, func(context.Context) (string, int, error) { return other.Addr, other.pid(), nil })
	}
	add("direct", func(context.Context) (string, int, error) { return l.Dest.Addr(1), 0, nil })
	return s
}

// keptInstance runs from one of a peer's turns to the next, unless that is the turn of another build.
type keptInstance struct {
	options peer.LockstepOptions
	running *peer.Lockstep // nil before the first turn
	build   string         // of running
}

// in returns a function that finds the address and the process of an instance of the lab's current build.
func (k *keptInstance) in(l *lab.Lab) func(context.Context) (addr string, pid int, err error) {
	return func(ctx context.Context) (string, int, error) {
		if k.build != *l.Build {
			k.end()
		}
		if k.running == nil {
			started, err := peer.StartLockstep(ctx, l, k.options)
			if err != nil {
				return "", 0, err
			}
			k.running, k.build = started, *l.Build
		}
		return k.running.Addr, k.running.Pid(), nil
	}
}

func (k *keptInstance) end() {
	if k.running != nil {
		k.running.End()
		k.running = nil
	}
}

// added says by how much a proxy's latency is above a direct connection's.
func added(round []report.Sample) {
	for _, direct := range round {
		if direct.Peer != "direct" {
			continue
		}
		for _, x := range round {
			for _, q := range []string{"p50_ms", "p99_ms"} {
				with, ok := x.Values["through_"+q]
				if without, ok2 := direct.Values["through_"+q]; ok && ok2 && x.Peer != "direct" {
					x.Values["added_"+q] = with - without
				}
			}
		}
	}
}

// pid is that of a proxy on this machine; 0 where it can't be found: then its
// CPU time and memory are not known.
func (o Other) pid() int {
	host, port, err := net.SplitHostPort(o.Addr)
	if err != nil {
		return 0
	}
	if !net.ParseIP(host).IsLoopback() && host != "localhost" {
		return 0 // The proxy may run on another machine.
	}
	n, err := strconv.Atoi(port)
	if err != nil {
		return 0
	}
	pid, err := measure.ListenerPid(n)
	if err != nil {
		return 0
	}
	return pid
}

// proxied measures one proxy (or none, with pid 0).
func proxied(
	ctx context.Context,
	l *lab.Lab,
	topic, addr string,
	pid int,
	bytes int64,
	lasts time.Duration,
	connections int,
) (map[string]float64, error) {
	shape := lab.Shape{Topic: topic, Partitions: 4, Bytes: bytes, Record: 1024, Min: 100, Max: 150}
	if err := lab.Create(ctx, l.Dest, topic, shape.Partitions, nil); err != nil {
		return nil, err
	}
	defer func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), tidyTime)
		defer cancel()
		_ = lab.Delete(ctx, l.Dest, topic, topic+"-slow") // the next one has other names
	}()
	v, err := inAndOut(ctx, l, addr, pid, shape, 2*bytes)
	if err != nil {
		return nil, err
	}
	if lasts > 0 {
		if err := lab.Create(ctx, l.Dest, topic+"-slow", 4, nil); err != nil {
			return nil, err
		}
		f := flow{
			from:       addr,
			to:         addr,
			topic:      topic + "-slow",
			dst:        topic + "-slow",
			partitions: 4,
			record:     1024,
			rate:       1000,
			warm:       2 * time.Second,
			lasts:      lasts,
		}
		lat, err := f.measure(ctx)
		if err != nil {
			return nil, err
		}
		v["ack_p50_ms"], v["ack_p99_ms"] = lat.dueToAck.Quantile(0.5), lat.dueToAck.Quantile(0.99)
		v["through_p50_ms"] = lat.dueToArrival.Quantile(0.5)
		v["through_p99_ms"] = lat.dueToArrival.Quantile(0.99)
	}
	if pid != 0 && connections > 0 {
		before, with, err := idle(ctx, addr, pid, connections)
		if err != nil {
			return nil, fmt.Errorf("idle connections: %w", err)
		}
		v["idle_rss_mb"] = float64(with.RSS) / 1e6
		v["idle_kb_connection"] = float64(with.RSS-before.RSS) / 1000 / float64(connections)
	}
	return v, nil
}

// inAndOut produces a shape through a proxy, and then reads so many bytes of it, if any.
func inAndOut(ctx context.Context, l *lab.Lab, addr string, pid int, shape lab.Shape, read int64) (map[string]float64, error) {
	var ends []int64
	in, err := through(l, pid, func() (n int64, err error) {
		ends, err = lab.Produce(ctx, addr, shape)
		for _, e := range ends {
			n += e * int64(shape.Record)
		}
		return n, err
	})
	if err != nil {
		return nil, fmt.Errorf("produce: %w", err)
	}
	ways := map[string]map[string]float64{"produce_": in}
	if read > 0 {
		ways["consume_"], err = through(l, pid, func() (int64, error) {
			return readTimes(ctx, addr, lab.Data{Shape: shape, Ends: ends}, read)
		})
		if err != nil {
			return nil, fmt.Errorf("consume: %w", err)
		}
	}
	v := map[string]float64{}
	for way, took := range ways {
		v[way+"mb_s"] = took["mb_s"]
		if pid != 0 {
			v[way+"cpu_s_gb"], v["rss_mb"] = took["cpu_s_gb"], max(v["rss_mb"], took["rss_mb"])
		}
		for _, k := range []string{report.MeasuredSeconds, report.MeasuredCPU} {
			x, ok := took[k]
			if least, has := v[k]; ok && (!has || x < least) {
				v[k] = x
			}
		}
	}
	return v, nil
}
