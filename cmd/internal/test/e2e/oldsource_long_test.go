//go:build long

//test:part versions

package e2e_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
)

// The oldest source: Fetch v10, no topic ids, OffsetFetch v5, ZooKeeper.
func TestOldSource(t *testing.T) {
	ctx := withTimeout(t, 4*time.Minute)
	src := testkafka.Start(t, testkafka.Options{Name: "source", Version: "2.1.1"})
	dst := destination(t, 1)
	fromOldSource(ctx, t, src, dst, "codecs", "transactions", "compacted")
}

// fromOldSource mirrors kinds of topics, compares them, syncs a group's offsets, and fails over.
func fromOldSource(ctx context.Context, t *testing.T, src, dst *testkafka.Cluster, kinds ...string) {
	t.Helper()
	for _, name := range kinds {
		k, err := content.Get(name)
		require.NoError(t, err)
		require.NoError(t, k.Create(ctx, src, "old-"+name))
	}
	commitOffset(ctx, t, src.Bootstrap(), "old-group", "old-codecs", 3, 0)
	l := e2e.Start(t, &binary, e2e.Setup{
		Older: e2e.OldSource, Source: src, Destination: dst, Include: []string{"old-.*"}, Mirror: []string{"groups:", "  interval: 1s"},
	})
	for _, name := range kinds {
		l.WaitCaughtUp(ctx, "old-"+name, 1)
		recs := l.CompareRaw(ctx, "old-"+name, 0)
		require.True(t, len(recs) > 0 || name == "all-deleted", name)
	}
	l.WaitGroup(ctx, "old-codecs", "old-group", "synced", 3)
	_, epoch := committedOffset(ctx, t, dst.Bootstrap(), "old-group", "old-codecs")
	require.EqualValues(t, 0, epoch, "OffsetFetch v5 has it")
	commitOffset(ctx, t, src.Bootstrap(), "old-group", "old-codecs", 4, 0)
	for _, name := range kinds {
		recs := l.CompareRaw(ctx, "old-"+name, 0)
		l.WaitPosition(ctx, "old-"+name, 0, end(ctx, t, src.Bootstrap(), "old-"+name))
		p := stop(ctx, t, l, "old-"+name)
		require.NotNil(t, p.Left, name)
		require.Equal(t, p.Left.SourceEnd, p.Left.Offset, name)
		if name == "all-deleted" { // no record, no pair
			require.Equal(t, []int64{-1, -1}, []int64{int64(p.LME), p.LMO})
		} else {
			require.Equal(t, p.Left.Offset, p.LMO, name)
		}
		if name != "compacted" && name != "transactions" && len(recs) > 0 { // those end with what is no record
			require.Equal(t, recs[len(recs)-1].Offset+1, p.LMO, name)
			require.Equal(t, recs[len(recs)-1].LeaderEpoch, p.LME, name)
		}
		if name == "transactions" { // TX-07: it ends with a marker, and who reads up to the end gets there
			l.CompareRaw(ctx, "old-"+name, 0)
		}
		put(ctx, t, l.Bootstrap(), "old-"+name, p.Left.Offset, "local")
	}
	lastSynced(ctx, t, l, dst, "old-group", "old-codecs", 4)
}

var oldVersions = []string{"2.1.1", "2.8.2"}

// Every kind of hard topic from old sources. Not "epochs": with ZooKeeper the restart of the only broker is no new leader
// epoch; TestOldSourceUncleanElection has several.
func TestOldSourceEveryKind(t *testing.T) {
	for _, v := range oldVersions {
		t.Run(v, func(t *testing.T) {
			ctx := withTimeout(t, 8*time.Minute)
			src := testkafka.Start(t, testkafka.Options{Name: "source", Version: v})
			dst := destination(t, 1)
			var kinds []string
			for _, k := range content.Kinds() {
				if k.Name != "epochs" {
					kinds = append(kinds, k.Name)
				}
			}
			fromOldSource(ctx, t, src, dst, kinds...)
		})
	}
}

// After an unclean election on an old source, the partition is FAILED with support off, and truncated to the common prefix with support on.
// Kafka 2.1.1 is queried with OffsetForLeaderEpoch. Kafka 2.8.2 reports the divergence in its Fetch responses.
func TestOldSourceUncleanElection(t *testing.T) {
	for _, v := range oldVersions {
		t.Run(v, func(t *testing.T) {
			ctx := withTimeout(t, 8*time.Minute)
			src := testkafka.Start(t, testkafka.Options{Name: "source", Brokers: 3, Version: v})
			dst := destination(t, 1)
			uncleanTopic(ctx, t, src)
			putAll(ctx, t, src, 0, "a", 5)
			l := e2e.Start(t, &binary, e2e.Setup{Older: e2e.OldSource, Source: src, Destination: dst, Include: []string{uleTopic}})
			beforeLoss(ctx, t, src)
			l.WaitCaughtUp(ctx, uleTopic, 1)
			require.Len(t, l.CompareRaw(ctx, uleTopic, 0), 10)
			lose(ctx, t, src)
			p := l.WaitState(ctx, uleTopic, 1, "FAILED")[0]
			require.Contains(t, p.Error, "unclean.leader.election.enable=true")
			l.Verb(ctx, nil, "set", "--mirror", "dc1", "--topic", uleTopic, "--unclean-leader-election", "true")
			l.Verb(ctx, nil, "recover", "--topic", uleTopic)
			l.WaitTruncated(ctx, uleTopic, 1)
			l.WaitState(ctx, uleTopic, 1, "MIRRORING")
			require.Len(t, l.CompareRaw(ctx, uleTopic, 0), 8)
			require.Contains(t, l.Log(), "ULE_RECOVERY")

			// Clean elections: the other replica leads in turn, and nothing is truncated.
			require.NoError(t, content.WaitLeader(ctx, src.Bootstrap(), uleTopic, 0, func(p oracle.Partition) bool {
				return len(p.ISR) == 2
			}))
			for i := range int64(2) {
				was, err := oracle.Lookup(ctx, src.Bootstrap(), uleTopic, 0)
				require.NoError(t, err)
				require.NoError(t, src.Stop(int(was.Leader)))
				require.NoError(t, content.WaitLeader(ctx, src.Addr(3), uleTopic, 0, func(p oracle.Partition) bool {
					return p.Leader == 3-was.Leader
				}))
				require.NoError(t, src.StartBroker(ctx, int(was.Leader)))
				require.NoError(t, content.WaitLeader(ctx, src.Bootstrap(), uleTopic, 0, func(p oracle.Partition) bool {
					return len(p.ISR) == 2
				}))
				put(ctx, t, src.Bootstrap(), uleTopic, 8+i, "d")
			}
			l.WaitCaughtUp(ctx, uleTopic, 1)
			require.Len(t, l.CompareRaw(ctx, uleTopic, 0), 10)
			require.Equal(t, 1, strings.Count(l.Log(), "they are hidden here too"))
			left := stop(ctx, t, l, uleTopic)
			require.EqualValues(t, 10, left.LMO)
		})
	}
}

// A source is upgraded in place, broker by broker, and back, while it is written to: the way in which truncations are
// noticed changes by itself.
func TestOldSourceUpgraded(t *testing.T) {
	ctx := withTimeout(t, 8*time.Minute)
	src := testkafka.Start(t, testkafka.Options{
		Name: "source", Brokers: 3, Version: "2.1.1",
		Props: map[string]string{"inter.broker.protocol.version": "2.1", "log.message.format.version": "2.1"},
	})
	dst := destination(t, 1)
	uncleanTopic(ctx, t, src)
	require.NoError(t, content.CreateTopic(ctx, src.Bootstrap(), incidentTopic, incidentPartitions, nil))
	l := e2e.Start(t, &binary, e2e.Setup{
		Older:       e2e.OldSource,
		Source:      src,
		Destination: dst,
		Include:     []string{uleTopic, incidentTopic},
		Mirror:      []string{"unclean_leader_election: true"},
	})
	traffic := e2e.StartTraffic(t, src, incidentTopic, incidentPartitions)
	l.WaitMirroring(ctx, incidentTopic, incidentPartitions)
	fetch := func(id int) int16 {
		c, err := oracle.Dial(ctx, src.Addr(id))
		require.NoError(t, err)
		defer c.Close()
		resp, err := c.Do(ctx, kmsg.NewPtrApiVersionsRequest(), 2)
		require.NoError(t, err)
		for _, k := range resp.(*kmsg.ApiVersionsResponse).ApiKeys {
			if k.ApiKey == int16(kmsg.Fetch) {
				return k.MaxVersion
			}
		}
		return -1
	}
	for _, to := range []struct {
		version string
		fetch   int16
	}{{"2.8.2", 12}, {"2.1.1", 10}, {"2.8.2", 12}} {
		for id := 1; id <= 3; id++ {
			require.NoError(t, src.Upgrade(ctx, id, to.version))
			require.Equal(t, to.fetch, fetch(id))
		}
	}
	require.NoError(t, content.WaitLeader(ctx, src.Bootstrap(), uleTopic, 0, func(p oracle.Partition) bool { return len(p.ISR) == 2 }))
	traffic.Stop(t)
	l.WaitCaughtUp(ctx, incidentTopic, incidentPartitions)
	for p := range int32(incidentPartitions) {
		l.CompareRaw(ctx, incidentTopic, p)
	}
	require.NotContains(t, l.Log(), "they are hidden here too", "no election was unclean")
}
