//go:build long

//test:part clients

package libraries_test

import (
	"context"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/test/await"
	"github.com/lockstep-kafka/lockstep/internal/test/foreign"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
)

// Applications that restore their state poll until their position is the end. A copy lacks the markers and aborted records there.
func TestEveryLibraryReachesTheEnd(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 12*time.Minute)
	defer cancel()
	for _, c := range foreign.Clients() {
		testkafka.Require(t, c.Driver.Tools()...)
		require.NoError(t, c.Driver.Install(ctx))
	}
	primary := testkafka.Start(t, testkafka.Options{Name: "primary", Props: patient()})
	standby := testkafka.Start(t, testkafka.Options{Name: "standby", Props: patient()})
	adm, _ := adminOf(t, primary.Addr(1))
	made, err := adm.CreateTopics(ctx, 1, 1, nil, "committed", "aborted")
	require.NoError(t, err)
	require.NoError(t, made.Error())
	writer, err := kgo.NewClient(kgo.SeedBrokers(primary.Seeds()...), kgo.TransactionalID("writer"))
	require.NoError(t, err)
	defer writer.Close()
	const records = 3
	ends := map[string]int64{}
	transact := func(topic string, how kgo.TransactionEndTry) {
		require.NoError(t, writer.BeginTransaction())
		for range records {
			require.NoError(t, writer.ProduceSync(ctx, &kgo.Record{Topic: topic, Value: []byte("v")}).FirstErr())
		}
		require.NoError(t, writer.EndTransaction(ctx, how))
		ends[topic] += records + 1
		await.Poll{Every: 100 * time.Millisecond, Limit: time.Minute}.Until(ctx, t, "the marker", func() bool {
			listed, err := adm.ListCommittedOffsets(ctx, topic)
			return err == nil && listed[topic][0].Offset == ends[topic]
		})
	}
	read := func(state, address string) {
		t.Run(state, func(t *testing.T) {
			var wg sync.WaitGroup
			for _, c := range foreign.Clients() {
				wg.Go(func() {
					lines, err := foreign.Run(ctx, c.Driver, foreign.Job{
						Bootstrap: address, Prefix: strings.ReplaceAll(state, " ", "-"), Client: c.Name, Cases: []foreign.Case{foreign.End},
						Mirrored: []foreign.Topic{{Name: "committed", Count: records}, {Name: "aborted", Count: records}},
					})
					assert.NoError(t, err, c.Name)
					assert.Equal(t, 2*len(ends)+1, len(lines), "the lines of %s", c.Name)
					for _, l := range lines {
						if assert.Empty(t, l.Error, c.Name) && !l.Done {
							end := ends[l.Topic]
							assert.True(t, l.Offset == end && l.Told == end, "%s is at %d of %d in %s at level %d, which ends at %d",
								c.Name, l.Offset, l.Told, l.Topic, l.Session, end)
						}
					}
				})
			}
			wg.Wait()
		})
	}
	transact("committed", kgo.TryCommit)
	transact("aborted", kgo.TryCommit)
	transact("aborted", kgo.TryAbort)
	read("plain Kafka", primary.Bootstrap())

	l := e2e.Start(t, &binary, e2e.Setup{Source: primary, Destination: standby, Include: []string{"committed", "aborted"}})
	copied := func() string {
		for topic := range ends {
			l.WaitSourceEnd(ctx, topic, 0)
		}
		return l.CopyAddr()
	}
	read("mirroring", copied())

	l.Restart()
	l.WaitSwitchable(ctx, "--to", "standby")
	transact("aborted", kgo.TryAbort)
	address := copied()
	l.Verb(ctx, nil, "pause", "--all")
	read("paused after a restart", address)
	l.Verb(ctx, nil, "resume", "--all")

	l.Switch(ctx, "--to", "standby")
	read("stopped", l.Bootstrap())

	l.Switch(ctx, "--to", "primary")
	read("back home", l.Bootstrap())
	for topic := range ends {
		l.WaitState(ctx, topic, 1, "MIRRORING")
	}
	read("mirrored again", l.CopyAddr())
}
