package topics

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
	"github.com/lockstep-kafka/lockstep/internal/topics/deletenote"
	"github.com/lockstep-kafka/lockstep/internal/waves/wavenote"
)

// Each of these tests has another instance store an entry that forbids a deletion, while this instance's view lags.

type storable interface {
	Key() string
	Encode() ([]byte, error)
}

// storeUnread stores an entry of a partition of topic t, and keeps it from the view for a while.
func (r *rig) storeUnread(partition int32, entry storable) {
	until := time.Now().Add(2 * time.Second)
	held := make(chan struct{}, 1)
	r.here.ControlKey(int16(kmsg.Fetch), func(kmsg.Request) (kmsg.Response, error, bool) {
		r.here.DropControl()
		held <- struct{}{}
		r.here.SleepControl(func() { time.Sleep(time.Until(until)) })
		return nil, nil, false
	})
	<-held
	value, err := entry.Encode()
	require.NoError(r.t, err)
	home := ledger.PartitionOf("t", partition)
	was := r.view.Position(home)
	other := fakekafka.Client(r.t, r.here, kgo.RecordPartitioner(kgo.ManualPartitioner()))
	require.NoError(r.t, other.ProduceSync(r.t.Context(), &kgo.Record{
		Topic:     r.view.Name(),
		Partition: home,
		Key:       []byte(entry.Key()),
		Value:     value,
	}).FirstErr())
	require.Equal(r.t, was, r.view.Position(home), "the view lags")
}

// emptyHere creates topic t on the destination, and returns a record that ties its partition 1 to a copy.
func (r *rig) emptyHere() *ledger.PartitionState {
	made, err := r.dst.CreateTopic(r.t.Context(), 2, 1, nil, "t")
	require.NoError(r.t, err)
	return &ledger.PartitionState{
		Mirror:     "m",
		Topic:      "t",
		Partition:  1,
		State:      epoch.StateLogAlignment,
		StateEpoch: 1,
		TopicID:    ledger.ID(made.ID),
	}
}

func TestAStopThatIsNotReadYetKeepsTheCopyOfADeletedTopic(t *testing.T) {
	for _, stopped := range []bool{false, true} {
		bubble.Test(t, func(t *bubble.T) {
			r := newRig(t, kfake.SeedTopics(2, "t"))
			r.o.DeleteAfter = time.Minute
			id := ledger.ID(r.begun().Source.ID)
			require.NoError(t, r.local.Writer.PutNotes(t.Context(), deletenote.TopicDeleteNote("t", id, time.Now())))
			_, err := r.src.DeleteTopic(t.Context(), "t")
			require.NoError(t, err)
			r.syncDeletions(t.Context(), r.looked())
			require.Equal(t, deletenote.Orphaned, deletenote.Of(r.view, "t").Step)
			time.Sleep(r.o.DeleteAfter)

			want := deletenote.Dropping
			if stopped {
				want = deletenote.Orphaned
				r.storeUnread(1, &ledger.Command{
					Mirror:    "m",
					Topic:     "t",
					Partition: 1,
					Desired:   epoch.StateStopped,
					Seq:       1,
					At:        time.Now(),
				})
			}
			r.syncDeletions(t.Context(), r.looked())
			require.Equal(t, want, deletenote.Of(r.view, "t").Step)
		})
	}
}

func TestATopicWhoseCopyHasBegunUnreadIsNotUnborn(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t)
		r.storeUnread(1, r.emptyHere())
		require.NoError(t, r.dropUncopied(t.Context(), "t", ledger.ID{1}))
		require.NotNil(t, r.here.TopicInfo("t"))
	})
}

func TestATopicWithAnUnreadRecordDoesNotMakeWay(t *testing.T) {
	for _, recorded := range []bool{false, true} {
		bubble.Test(t, func(t *bubble.T) {
			r := newRig(t, kfake.SeedTopics(1, "t"))
			record := r.emptyHere()
			require.NoError(t, r.local.Writer.PutNotes(t.Context(), wavenote.UnwrittenNote.New("t", time.Now())))
			if recorded {
				r.storeUnread(1, record)
			}
			l := r.looked()
			have, err := r.lookupDestination(t.Context(), "t")
			require.NoError(t, err)
			require.Error(t, r.takeOver(t.Context(), &Topic{Source: l.Found["t"]}, have, l.Listed))
			require.Equal(t, recorded, r.here.TopicInfo("t") != nil)
		})
	}
}

// behindLockstep is a mirror whose source has a ledger.
type behindLockstep struct {
	standIn
	view *ledger.View
}

func (b behindLockstep) Followed() (*ledger.View, bool) { return b.view, true }

func TestAnOriginalWithAnUnreadRecordStays(t *testing.T) {
	for _, recorded := range []bool{false, true} {
		bubble.Test(t, func(t *bubble.T) {
			r, other := newRig(t), newRig(t)
			r.o.DeleteAfter, r.sourceLedger = time.Minute, behindLockstep{standIn{r}, other.view}
			record, theirs := r.emptyHere(), other.local.Writer
			require.NoError(t, theirs.Propose(t.Context(), "m", ledger.Switch{Switch: epoch.Switch{Seq: 1, Side: epoch.SideDestination}}))
			deleted := deletenote.Deletion{
				Topic:    "t",
				Mirror:   "m",
				Step:     deletenote.Ended,
				Cause:    deletenote.Retired,
				Switched: true,
				SourceID: record.TopicID,
				At:       time.Now(),
			}
			require.NoError(t, deleted.Put(t.Context(), theirs))
			require.NoError(t, theirs.PutNotes(t.Context(), deletenote.TopicDeleteNote("t", record.TopicID, time.Now())))
			if recorded {
				r.storeUnread(1, record)
			}
			require.Empty(t, r.dropOriginals(t.Context(), deletionScan{covers: func(string) bool { return true }, fenced: true}))
			require.Equal(t, recorded, r.here.TopicInfo("t") != nil)
		})
	}
}
