package drillcleanup

import (
	"context"
	"log/slog"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"go.uber.org/goleak"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// alone is the only instance, and runs no partition.
type alone struct{ source *kadm.Client }

func (alone) Owns(int32) bool                             { return true }
func (alone) Follow(*ledger.Drill)                        {}
func (alone) Runs(string, int32) bool                     { return false }
func (alone) Delete(context.Context, string, int32) error { return nil }
func (alone) Warn(map[string][]string)                    {}
func (a alone) Source(string) *kadm.Client                { return a.source }

func cluster(t *testing.T, topics ...string) ([]kgo.Opt, *kadm.Client) {
	c := fakekafka.Start(t, kfake.NumBrokers(1), kfake.SeedTopics(1, topics...))
	opts := []kgo.Opt{kgo.SeedBrokers(c.ListenAddrs()...), kgo.MetadataMinAge(10 * time.Millisecond)}
	adm, err := kadm.NewOptClient(opts...)
	require.NoError(t, err)
	t.Cleanup(adm.Close)
	return opts, adm
}

// A silent drill is removed twice and then forgotten. The topic that it named and another drill stay.
func TestASilentDrillIsRemovedAndForgotten(t *testing.T) {
	ctx := t.Context()
	dead := ledger.Drill{ID: "a", Mirror: "dc1", Topics: []string{"orders"}, Step: "stop", HeartbeatTimeout: time.Millisecond}
	alive := ledger.Drill{ID: "ab", Mirror: "dc1", HeartbeatTimeout: time.Hour} // its clock is far behind
	gone, kept := dead.StandIns()[0], alive.StandIns()[0]
	s := running(t, "orders", gone, kept)
	_, source := cluster(t, "orders", gone, kept)
	s.Mirrors = alone{source}
	view := s.View
	writer := s.Writer
	destination := s.Destination
	for _, d := range []ledger.Drill{dead, alive} {
		require.NoError(t, writer.PutNotes(ctx, ledger.DrillNote.New(d.ID, d)))
		require.NoError(t, writer.PutNotes(ctx, &ledger.Note{
			Subject: "any",
			ID:      ledger.PartitionKey(d.StandIns()[0], 0),
			Value:   []byte("1"),
		}))
		require.NoError(t, writer.PutTopicConfigs(ctx, d.StandIns()[0], map[string]string{"k": "v"}))
	}
	lookUntil := func(done func() bool) {
		require.Eventually(t, func() bool { s.scan(ctx, ledger.DrillNote.All(view)); return done() }, time.Minute, 20*time.Millisecond)
	}

	lookUntil(func() bool { return s.drills[dead.ID].removed })
	require.Contains(t, view.LastDrill("dc1").Text, `killed or cut off at the step "stop"`)
	_, err := source.CreateTopic(ctx, 1, 1, nil, gone) // a request that was under way
	require.NoError(t, err)
	lookUntil(func() bool { return len(ledger.DrillEndNote.All(view)) == 0 })

	for _, adm := range []*kadm.Client{source, destination} {
		topics, err := adm.ListTopics(ctx)
		require.NoError(t, err)
		for _, name := range ledger.Names() {
			delete(topics, name)
		}
		require.ElementsMatch(t, []string{"orders", kept}, topics.Names())
	}
	require.Len(t, ledger.DrillNote.All(view), 1)
	require.NotNil(t, view.RunningDrill(kept))
	require.Equal(t, view.StandInNotes(alive.ID), ledger.Declare[int]("any", ledger.PerPartition, "").All(view))
	require.Empty(t, view.TopicConfigs(gone))
	require.NotEmpty(t, view.TopicConfigs(kept))
}

// running returns a sweeper whose one cluster is both the source and the destination.
func running(t *testing.T, topics ...string) *Sweeper {
	ctx, quiet := t.Context(), slog.New(slog.DiscardHandler)
	opts, adm := cluster(t, topics...)
	require.NoError(t, ledger.EnsureTopic(ctx, adm, 1))
	view := ledger.NewView(ledger.ViewOptions{Client: opts, Logger: quiet})
	var wg sync.WaitGroup
	t.Cleanup(wg.Wait)
	wg.Go(func() { _ = view.Run(ctx) })
	require.NoError(t, view.WaitReady(ctx))
	writer, err := ledger.NewWriter(ledger.WriterOptions{Client: opts, View: view, Logger: quiet})
	require.NoError(t, err)
	t.Cleanup(writer.Close)
	return &Sweeper{View: view, Writer: writer, Destination: adm, Mirrors: alone{adm}, Logger: quiet}
}

// A look's list of notes grows old while another drill is being removed.
func TestADrillThatHasWrittenSinceTheListIsNotSilent(t *testing.T) {
	ctx, s := t.Context(), running(t, "orders")
	d := ledger.Drill{ID: "a", Mirror: "dc1", Step: "copy", HeartbeatTimeout: time.Millisecond}
	require.NoError(t, s.Writer.PutNotes(ctx, ledger.DrillNote.New(d.ID, d)))
	listed := ledger.DrillNote.All(s.View)
	s.drills = map[string]*drillProgress{d.ID: {note: listed[0], firstSeen: time.Now()}}
	d.Step = "stop"
	require.NoError(t, s.Writer.PutNotes(ctx, ledger.DrillNote.New(d.ID, d)))
	_, err := s.View.Sync(ctx, time.Now().Add(d.HeartbeatTimeout))
	require.NoError(t, err)

	s.scan(ctx, listed)
	require.Nil(t, ledger.DrillEndNote.Find(s.View, d.ID))
}

// A record that was unread when the records were dropped would make its partition FAILED.
func TestAStandInStaysWhileItHasARecord(t *testing.T) {
	ctx, d := t.Context(), &ledger.Drill{ID: "a", Mirror: "dc1"}
	standIn := d.StandIns()[0]
	s := running(t, standIn)
	require.NoError(t, s.Writer.Acquire(ctx, ledger.PartitionOf(standIn, 0)))
	require.NoError(t, s.Writer.Put(ctx, &ledger.PartitionState{
		Mirror:     "dc1",
		Topic:      standIn,
		State:      epoch.StateLogAlignment,
		StateEpoch: 1,
	}))
	now, err := s.View.Sync(ctx, time.Now())
	require.NoError(t, err)

	require.ErrorIs(t, s.remove(ctx, now, d), errStatesLeft)
	topics, err := s.Destination.ListTopics(ctx)
	require.NoError(t, err)
	require.Contains(t, topics, standIn)
}
