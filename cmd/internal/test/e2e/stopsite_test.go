//go:build stories

package e2e_test

import (
	"context"
	"fmt"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/control"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
)

// stopSite is a Lockstep that mirrors the topics "s-…" and, by itself, never looks for new ones. So any new topic that it fails over was
// found by the failover.
type stopSite struct {
	*e2e.Lockstep
	t        *testing.T
	ctx      context.Context
	src, dst *testkafka.Cluster
}

// launch starts an instance.
func (s stopSite) launch(name string, lines ...string) stopSite {
	side := e2e.NewSide(s.t, &binary, e2e.WithoutFront, name, s.dst)
	side.AddMirror("dc1", s.src.Bootstrap(), []string{"s-.*"}, lines...)
	side.ReplaceConfig("metadata_refresh: 500ms", "metadata_refresh: 1h")
	side.Up()
	s.Lockstep = side.Lockstep
	return s
}

func (s stopSite) run(name string, f func(t *testing.T, s stopSite)) {
	s.t.Run(name, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(s.ctx, 4*time.Minute)
		defer cancel()
		f(t, stopSite{s.For(t), t, ctx, s.src, s.dst})
	})
}

// create makes a source topic with n records in each partition.
func (s stopSite) create(topic string, partitions int32, n int, configs map[string]string) {
	s.t.Helper()
	require.NoError(s.t, content.CreateTopic(s.ctx, s.src.Bootstrap(), topic, partitions, configs))
	cl := s.producer()
	for p := range partitions {
		s.send(cl, topic, p, "old", n)
	}
}

func (s stopSite) producer(opts ...kgo.Opt) *kgo.Client {
	return groupClient(s.t, s.src.Bootstrap(), append(opts, kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.UnknownTopicRetries(-1))...)
}

func (s stopSite) send(cl *kgo.Client, topic string, partition int32, prefix string, n int) {
	s.t.Helper()
	recs := make([]*kgo.Record, n)
	for i := range recs {
		v := fmt.Append(nil, prefix, i)
		recs[i] = &kgo.Record{Topic: topic, Partition: partition, Key: v, Value: v, Headers: []kgo.RecordHeader{{Key: "h", Value: v}}}
	}
	require.NoError(s.t, cl.ProduceSync(s.ctx, recs...).FirstErr())
}

// keepWriting writes to a source topic until end is called.
func (s stopSite) keepWriting(topic string) (producerID int64, end func()) {
	cl := s.producer()
	s.send(cl, topic, 0, "first", 1)
	id, _, err := cl.ProducerID(s.ctx)
	require.NoError(s.t, err)
	ctx, cancel := context.WithCancel(s.ctx)
	var wg sync.WaitGroup
	wg.Go(func() {
		for i := 0; ctx.Err() == nil; i++ {
			if err := cl.ProduceSync(s.ctx, &kgo.Record{Topic: topic, Value: fmt.Append(nil, "on", i)}).FirstErr(); err != nil && ctx.Err() == nil {
				s.t.Errorf("write to the source: %v", err)
			}
		}
	})
	end = func() { cancel(); wg.Wait() }
	s.t.Cleanup(end)
	return id, end
}

// mirrored waits until each partition of a topic is known to have no lag.
func (s stopSite) mirrored(topic string, partitions int, offset int64) {
	s.t.Helper()
	until(s.ctx, s.t, topic+" is mirrored", func() bool {
		n := 0
		for _, p := range s.Describe(s.ctx, topic) {
			if p.State == "MIRRORING" && p.Lag == 0 && p.DestinationOffset == offset {
				n++
			}
		}
		return n == partitions
	})
}

// says runs a verb that has to succeed, and returns its output and its last line.
func (s stopSite) says(args ...string) (all, last string) {
	s.t.Helper()
	all, code := s.CLI(s.ctx, args...)
	require.Zero(s.t, code)
	lines := strings.Split(strings.TrimSpace(all), "\n")
	return all, lines[len(lines)-1]
}

// failsOver is like says, but returns the second line, which says what is missing.
func (s stopSite) failsOver(args ...string) (all, missing string) {
	s.t.Helper()
	all, _ = s.says(args...)
	lines := strings.Split(all, "\n")
	require.Regexp(s.t, "^Failed over: ", lines[0])
	return all, lines[1]
}

func (s stopSite) report(args ...string) (r control.Result) {
	s.t.Helper()
	s.Verb(s.ctx, &r, append([]string{"stop"}, args...)...)
	return r
}

func (s stopSite) dump(bootstrap, topic string, partition int32) []oracle.Rec {
	s.t.Helper()
	recs, err := oracle.Dump(s.ctx, bootstrap, topic, partition, oracle.ReadCommitted)
	require.NoError(s.t, err)
	return recs
}

// equal checks that a partition has the source's n records at their offsets.
func (s stopSite) equal(topic string, partition int32, n int) {
	s.t.Helper()
	got := s.dump(s.CopyAddr(), topic, partition)
	require.Empty(s.t, oracle.Diff(s.dump(s.src.Bootstrap(), topic, partition), got))
	require.Equal(s.t, n, len(got))
}

// contents is a partition's committed records without their offsets.
func (s stopSite) contents(bootstrap, topic string) (out []string) {
	s.t.Helper()
	for _, r := range s.dump(bootstrap, topic, 0) {
		out = append(out, fmt.Sprintf("%s=%s %d %v", r.Key, r.Value, r.Timestamp, r.Headers))
	}
	return out
}

// gauge is the value of a metric of partition 0, or "" if it has none.
func (s stopSite) gauge(name, topic string) string {
	s.t.Helper()
	_, body, err := s.Get(s.ctx, "/metrics")
	require.NoError(s.t, err)
	m := regexp.MustCompile(`lockstep_mirror_` + name + `{mirror="dc1",partition="0",topic="` + topic + `"} (.*)`).FindStringSubmatch(body)
	if m == nil {
		return ""
	}
	return m[1]
}

func (s stopSite) waitGauge(name, topic string, want any) {
	s.t.Helper()
	until(s.ctx, s.t, fmt.Sprint(name, " of ", topic, " = ", want), func() bool { return s.gauge(name, topic) == fmt.Sprint(want) })
}
