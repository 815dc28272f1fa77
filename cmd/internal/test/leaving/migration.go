package leaving

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/detach"
	"github.com/lockstep-kafka/lockstep/internal/test/await"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
)

// migration is the fixture of a detach test: a source, a destination, and a Lockstep instance that mirrors between them. Its methods write
// and read records, and run commands.
type migration struct {
	testing.TB
	l                     *e2e.Lockstep
	source, proxy, broker string // the bootstrap addresses of the source, Lockstep and the destination
	adm                   *kadm.Client
}

// newMigration prepares Lockstep instances that mirror the topics which match a pattern. The migration's own instance is the first of the
// returned fleet.
func newMigration(t testing.TB, on Env, topics string, instances int) (context.Context, *migration, e2e.Fleet) {
	on.Include, on.Limits = []string{topics}, []string{"drain_timeout: 1s"}
	fleet := e2e.PrepareFleet(t, on.program, on.Setup, instances)
	s := &migration{TB: t, l: fleet[0], source: on.SourceBootstrap, proxy: fleet[0].Bootstrap(), broker: on.DestinationBootstrap}
	s.adm = kadm.NewClient(s.client(s.broker))
	ctx, cancel := context.WithTimeout(t.Context(), 15*time.Minute)
	t.Cleanup(cancel)
	return ctx, s, fleet
}

// newFilledMigration is like newMigration, but turns same_offsets on.
func newFilledMigration(t testing.TB, on Env, topics string, instances int) (context.Context, *migration, e2e.Fleet) {
	on.Mirror = append(on.Mirror, "same_offsets: {enabled: true, room: 200000}")
	return newMigration(t, on, topics, instances)
}

func (s *migration) client(at string, opts ...kgo.Opt) *kgo.Client {
	return fakekafka.ClientAt(s.TB, []string{at},
		append(opts, kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.MetadataMinAge(100*time.Millisecond))...)
}

func (s *migration) until(ctx context.Context, what string, ok func() bool) {
	s.Helper()
	await.Poll{Every: 100 * time.Millisecond}.Until(ctx, s, what, ok)
}

// write appends one batch, whose keys and values are the numbers from first to end-1. It returns the batch's base offset.
func (s *migration) write(ctx context.Context, at, topic string, first, end int) int64 {
	s.Helper()
	var kvs []string
	for i := first; i < end; i++ {
		kvs = append(kvs, fmt.Sprintf("%d=%d", i, i))
	}
	base, err := content.Produce(ctx, at, topic, 0, content.BatchOf(0, time.Now().UnixMilli(), 0, kvs...))
	require.NoError(s, err)
	return base
}

// create creates a source topic that has only the records at the offsets 1000 to 1009. The destination's brokers will store them at the
// offsets 0 to 9.
func (s *migration) create(ctx context.Context, topic string) {
	s.Helper()
	require.NoError(s, content.CreateTopic(ctx, s.source, topic, 1, nil))
	s.write(ctx, s.source, topic, 0, 1000)
	s.write(ctx, s.source, topic, 1000, 1010)
	require.NoError(s, content.DeleteRecords(ctx, s.source, topic, 0, 1000))
}

// migrate starts Lockstep, waits until it mirrors the topics, and fails them over.
func (s *migration) migrate(ctx context.Context, topics ...string) {
	s.Helper()
	s.l.Launch()
	args := []string{"stop", "--timeout", "5m"}
	for _, topic := range topics {
		s.l.WaitState(ctx, topic, 1, "MIRRORING")
		args = append(args, "--topic", topic)
	}
	s.l.Verb(ctx, nil, args...)
}

// detach runs `lockstep detach`, checks its exit code, and returns the report for each topic.
func (s *migration) detach(ctx context.Context, code int, args ...string) []*detach.Report {
	s.Helper()
	out, got := s.l.CLI(ctx, append([]string{"detach", "--json"}, args...)...)
	require.Equal(s, code, got)
	var result struct{ Topics []*detach.Report }
	require.NoError(s, json.Unmarshal([]byte(out), &result))
	return result.Topics
}

// requireRefused checks that `lockstep detach` fails with exactly one obstacle, whose text contains why.
func (s *migration) requireRefused(ctx context.Context, why string, args ...string) {
	s.Helper()
	obstacles := s.detach(ctx, 1, args...)[0].Obstacles
	require.Len(s, obstacles, 1)
	require.Contains(s, obstacles[0], why)
}

func (s *migration) dump(ctx context.Context, at, topic string) []oracle.Rec {
	s.Helper()
	recs, err := oracle.Dump(ctx, at, topic, 0, oracle.ReadCommitted)
	require.NoError(s, err, topic)
	return recs
}

// contents returns the records without the fields that a detach may change: offset, leader epoch and timestamp type.
func contents(recs []oracle.Rec) []oracle.Rec {
	recs = slices.Clone(recs)
	for i := range recs {
		recs[i].Offset, recs[i].LeaderEpoch, recs[i].TimestampType = 0, 0, ""
	}
	return recs
}

func recordsFrom(recs []oracle.Rec, offset int64) []oracle.Rec {
	i, _ := slices.BinarySearchFunc(recs, offset, func(r oracle.Rec, o int64) int { return int(r.Offset - o) })
	return recs[i:]
}

// streamsMetadata is commit metadata as Kafka Streams writes it.
const streamsMetadata = "AgAAAZ8AAAAA"

func offsetAt(topic string, at int64, epoch int32) kadm.Offsets {
	return kadm.Offsets{topic: {0: {Topic: topic, At: at, LeaderEpoch: epoch, Metadata: streamsMetadata}}}
}

func (s *migration) commit(ctx context.Context, group, topic string, at int64, epoch int32) {
	s.Helper()
	require.NoError(s, s.adm.CommitAllOffsets(ctx, group, offsetAt(topic, at, epoch)))
}

func (s *migration) committed(ctx context.Context, group, topic string) kadm.Offset {
	s.Helper()
	all, err := s.adm.FetchOffsets(ctx, group)
	require.NoError(s, err)
	o := all[topic][0].Offset
	return kadm.Offset{At: o.At, LeaderEpoch: o.LeaderEpoch, Metadata: o.Metadata}
}

func (s *migration) configs(ctx context.Context, topic string) map[string]string {
	all, err := s.adm.DescribeTopicConfigs(ctx, topic)
	require.NoError(s, err)
	out := map[string]string{}
	for _, c := range all[0].Configs {
		out[c.Key] = c.MaybeValue() + " from " + c.Source.String()
	}
	return out
}
