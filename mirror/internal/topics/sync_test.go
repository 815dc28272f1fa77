package topics

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/internal/topics/deletenote"
	"github.com/lockstep-kafka/lockstep/mirror/internal/chunks"
	"github.com/lockstep-kafka/lockstep/mirror/internal/fault"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topicadmin"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topicrules"
)

// A client must never find the topic before the ledger knows its partitions.
func TestRecordsComeBeforeTheTopic(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t, kfake.SeedTopics(3, "t", "other"))
		var known atomic.Int32
		r.here.ControlKey(int16(kmsg.CreateTopics), func(kmsg.Request) (kmsg.Response, error, bool) {
			known.Store(deletenote.CopyOf(r.view, "t").Records)
			return nil, nil, false
		})
		var running sync.WaitGroup
		t.Cleanup(running.Wait)
		r.PrefetchSnapshot(t.Context())
		running.Go(func() { r.Run(t.Context()) })
		require.NoError(t, r.SyncNow(t.Context()))
		require.EqualValues(t, 3, known.Load())
		require.Equal(t, []string{"t"}, r.Names())
		require.EqualValues(t, r.here.TopicInfo("t").TopicID, r.State().Topics["t"].Dest.ID)
		require.Nil(t, r.FirstSyncDone())
	})
}

// An empty topic that stayed would pass for an ordinary one, and a Lockstep in front of the source would mirror it back.
func TestATopicThatEndsWhileItIsCreatedGoesAgain(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t, kfake.SeedTopics(2, "t"))
		r.here.ControlKey(int16(kmsg.CreateTopics), func(kmsg.Request) (kmsg.Response, error, bool) {
			r.here.DropControl()
			r.here.SleepControl(func() {
				if err := r.endUncopied(t.Context(), ledgerStateOf(r.view, "t")); err != nil {
					t.Error(err)
				}
			})
			return nil, nil, false
		})
		require.ErrorIs(t, r.synced().Err, ErrPending)
		require.Nil(t, r.here.TopicInfo("t"))
	})
}

func TestATopicWaitsForAnotherInstancesRecords(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t, kfake.SeedTopics(2, "t"))
		r.local.Owned.Fence(ledger.PartitionOf("t", 1))
		require.ErrorIs(t, r.synced().Err, ErrPending)
		require.True(t, r.Pending())
		require.NotNil(t, r.view.Partition("t", 0))
		require.Nil(t, r.here.TopicInfo("t"))
		require.Empty(t, r.Unmirrored(), "waiting is no failure")
	})
}

// The instance that has seen new partitions first may be waiting for this one's records.
func TestNewPartitionsAskForASync(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t, kfake.SeedTopics(2, "t"))
		id := ledger.ID(r.begun().Source.ID)
		r.publish(func(st *State) { st.At = st.At.Add(-time.Minute) })
		for syncs, partitions := range []int32{2, 3} {
			r.SyncIfChanged(func(string) (*IDAndCount, bool) { return &IDAndCount{ID: id, Partitions: partitions}, true })
			require.Len(t, r.resync, syncs)
		}
	})
}

// Only two looks in a row without a topic mean that it is gone, not two syncs that go by the same look.
func TestGoneAfterTwoLooks(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t)
		r.publish(func(st *State) { st.Topics = map[string]*Topic{"t": {Source: kadm.TopicDetail{Topic: "t"}}} })
		l := r.looked()
		for range 3 {
			require.NoError(t, r.sync(t.Context(), l))
			require.Contains(t, r.State().Topics, "t")
		}
		require.Nil(t, r.synced())
	})
}

// A second sync can come before the first record has the new topic's id.
func TestAnEarlySyncKeepsWhatLockstepHasSet(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t, kfake.SeedTopics(1, "t"))
		src := maps.Clone(r.begun().Configs)
		have, err := r.lookupDestination(t.Context(), "t")
		require.NoError(t, err)
		for _, ms := range []string{"-1", "700000000"} {
			src["retention.ms"] = topicrules.Entry{Value: ms} // a default of the source's brokers
			for range 2 {
				require.NoError(t, r.syncDestination(t.Context(), &Topic{Source: *have, Configs: src}, have, nil, false))
			}
			got, err := topicadmin.Configs(t.Context(), r.dst, "t")
			require.NoError(t, err)
			require.Equal(t, topicrules.Entry{Value: ms, Dynamic: true}, got["t"]["retention.ms"])
		}
	})
}

// A topic is not refused for what was mirrored into it between the look at the ledger and the look at its ends.
func TestOwnTopicIsNotForeign(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t, kfake.SeedTopics(1, "t"))
		ts := *r.begun()
		require.NoError(t, r.local.Client.ProduceSync(t.Context(), &kgo.Record{Topic: "t", Value: []byte("x")}).FirstErr())
		have, err := r.lookupDestination(t.Context(), "t")
		require.NoError(t, err)
		require.Equal(t, "foreign_topic", Reason(r.takeOver(t.Context(), &ts, have, time.Now())))
		began, err := r.takeOverUnlessBegun(t.Context(), &ts, have, time.Now())
		require.NoError(t, err)
		require.True(t, began)
		require.Nil(t, ts.takenOver)
	})
}

func TestACopyThatIsDeletedHereLeavesTheLedger(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t, kfake.SeedTopics(2, "t"))
		r.begun()
		var running sync.WaitGroup
		t.Cleanup(running.Wait)
		running.Go(func() { r.local.Run(t.Context()) })
		_, err := r.dst.DeleteTopic(t.Context(), "t")
		require.NoError(t, err)
		eventually(t, "the topic has ended", func() bool {
			r.local.UpdateMetadata(func(string) (*IDAndCount, bool) { return nil, true })
			f := deletenote.Of(r.view, "t")
			return f != nil && f.Step == deletenote.Ended && !r.view.HasTopic("t")
		})
		require.Equal(t, deletenote.Lost, deletenote.Of(r.view, "t").Cause)
	})
}

// Only all brokers prove a deletion, and a request to one of them may fail. The next regular sync is an hour away.
func TestADeletionIsNotedSoonAfterAFailedProof(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t, kfake.SeedTopics(1, "t"))
		r.begun()
		_, err := r.src.DeleteTopic(t.Context(), "t")
		require.NoError(t, err)
		var answers atomic.Bool
		r.there.ControlKey(int16(kmsg.Metadata), func(q kmsg.Request) (kmsg.Response, error, bool) {
			r.there.KeepControl()
			if answers.Load() || len(q.(*kmsg.MetadataRequest).Topics) == 0 {
				return nil, nil, false
			}
			return nil, errors.New("the connection breaks"), true
		})
		r.o.RetryMin = time.Second
		var running sync.WaitGroup
		t.Cleanup(running.Wait)
		l := r.takeSnapshot(t.Context())
		r.publish(func(st *State) { st.Topics = nil }) // as after a restart, so that nothing else asks for the topic by name
		running.Go(func() { r.firstSnapshot <- l })
		running.Go(func() { r.Run(t.Context()) })
		eventually(t, "a sync", func() bool { return r.FirstSyncDone() == nil })
		require.NoError(t, r.State().Err)
		require.Nil(t, deletenote.Orphan(r.view, "t"))
		answers.Store(true)
		eventually(t, "the deletion is noted", func() bool { return deletenote.Orphan(r.view, "t") != nil })
	})
}

// The note may say that clients have deleted the topic here, or that its copy is the last.
func TestAnUnreadableFateDecidesNothing(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t, kfake.SeedTopics(1, "t"))
		garbled := &ledger.Note{Subject: "fate", ID: "t/0", Value: []byte(`{"later":1}`)}
		require.NoError(t, r.local.Writer.PutNotes(t.Context(), garbled))
		require.ErrorContains(t, r.synced().Err, "can't be read")
		require.Nil(t, r.here.TopicInfo("t"))

		require.NoError(t, r.local.Writer.PutNotes(t.Context(), garbled.Tombstone()))
		r.begun()
		require.NoError(t, r.local.Writer.PutNotes(t.Context(), garbled))
		require.NoError(t, r.synced().Err, "a copy that exists goes on")
		require.ErrorContains(t, r.local.replaceNote(t.Context(), ledgerStateOf(r.view, "t"), nil), "can't be read")
		require.Equal(t, deletenote.Unreadable, deletenote.Of(r.view, "t").Step)
	})
}

// A destination that forbids the source brokers' retention still gets the topic.
func TestRefusedInheritedConfigIsAWarning(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t, kfake.SeedTopics(1, "t"))
		src, dst := r.there, r.here
		src.ControlKey(int16(kmsg.DescribeConfigs), func(q kmsg.Request) (kmsg.Response, error, bool) {
			src.KeepControl()
			topic := kmsg.DescribeConfigsResponseResource{ResourceName: "t", Configs: []kmsg.DescribeConfigsResponseResourceConfig{
				{Name: "cleanup.policy", Value: new("delete"), Source: kmsg.ConfigSourceDefaultConfig},
				{Name: "retention.ms", Value: new("-1"), Source: kmsg.ConfigSourceStaticBrokerConfig},
			}}
			return &kmsg.DescribeConfigsResponse{
				Version:   q.GetVersion(),
				Resources: []kmsg.DescribeConfigsResponseResource{topic},
			}, nil, true
		})
		var allowed atomic.Bool
		dst.Control(func(q kmsg.Request) (kmsg.Response, error, bool) {
			dst.KeepControl()
			code, words := kerr.PolicyViolation.Code, new("a week at most")
			switch q := q.(type) {
			case *kmsg.CreateTopicsRequest:
				isRetention := func(c kmsg.CreateTopicsRequestTopicConfig) bool { return c.Name == "retention.ms" }
				if q.Topics[0].Topic == "t" && slices.ContainsFunc(q.Topics[0].Configs, isRetention) {
					return &kmsg.CreateTopicsResponse{
						Version: q.Version,
						Topics:  []kmsg.CreateTopicsResponseTopic{{Topic: "t", ErrorCode: code, ErrorMessage: words}},
					}, nil, true
				}
			case *kmsg.IncrementalAlterConfigsRequest:
				if !allowed.Load() {
					refusal := kmsg.IncrementalAlterConfigsResponseResource{ResourceName: "t", ErrorCode: code, ErrorMessage: words}
					return &kmsg.IncrementalAlterConfigsResponse{
						Version:   q.Version,
						Resources: []kmsg.IncrementalAlterConfigsResponseResource{refusal},
					}, nil, true
				}
			}
			return nil, nil, false
		})
		r.begun()
		require.NoError(t, r.synced().Err)
		require.Len(t, r.warnings["t"], 1)
		require.Regexp(t, "retention.ms=-1 is in force on the source.*a week at most", r.warnings["t"][0])
		require.Empty(t, r.Unmirrored())
		allowed.Store(true)
		r.synced()
		require.Empty(t, r.warnings)
	})
}

func TestOnlyAllBrokersProveADeletion(t *testing.T) {
	says := func(s *IDAndCount, sure bool) Listing { return func(string) (*IDAndCount, bool) { return s, sure } }
	has := func(id byte, partitions int32) Listing { return says(&IDAndCount{ledger.ID{id}, partitions}, true) }
	lacks, denies := says(nil, true), says(nil, false)
	for name, x := range map[string]struct {
		said brokerListings
		want Presence
	}{
		"nobody answers":        {nil, Unknown},
		"all lack it":           {brokerListings{lacks, lacks}, Absent},
		"one lags":              {brokerListings{lacks, has(1, 2)}, Same},
		"one has an older one":  {brokerListings{has(2, 2), has(1, 2)}, Same},
		"one is silent":         {brokerListings{lacks, nil}, Unknown},
		"a right is missing":    {brokerListings{denies}, Unknown},
		"created again":         {brokerListings{has(2, 2), lacks}, Other},
		"one knows of a growth": {brokerListings{has(1, 2), has(1, 3), nil}, Grown},
	} {
		got, _ := x.said.compare("t", ledger.ID{1}, 2)
		require.Equal(t, x.want, got, name)
	}
}

// A failure to inspect a topic is no reason to refuse its failback. Only what an inspection has found is a reason.
func TestFailbackIsHeldWhenItsTopicCantBeLookedAt(t *testing.T) {
	began := time.Now()
	for _, c := range []struct {
		err  error
		sure bool
	}{
		{ErrPending, false},
		{nil, false},
		{fmt.Errorf("look up topic t on the destination: %w", context.DeadlineExceeded), false},
		{fmt.Errorf("look up topic t on the destination: %w", kerr.NotController), false},
		{refuse("source_topic", "topic t can't be used on the source: %w", kerr.LeaderNotAvailable), false},
		{refuse("source_topic", "topic t can't be used on the source: %w", kerr.TopicAuthorizationFailed), true},
		{refuse(fault.BareMirror, "topic t: %w", chunks.ErrBareMirror), true},
	} {
		var s Syncer
		s.state.Store(&State{Topics: map[string]*Topic{"t": {Err: c.err}}, At: began.Add(1)})
		why, sure := s.FailbackBlocker("t", began)
		require.Equal(t, c.sure, sure, "%v", c.err)
		if c.err != nil && !errors.Is(c.err, ErrPending) {
			require.Equal(t, c.err.Error(), why)
		}
	}
}

// The destination's brokers restart during a sync. The next regular one is an hour away.
func TestABrokenConnectionIsSoonOffTheRecord(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t, kfake.SeedTopics(1, "t"))
		r.begun()
		var answers atomic.Bool
		r.here.ControlKey(int16(kmsg.Metadata), func(q kmsg.Request) (kmsg.Response, error, bool) {
			r.here.KeepControl()
			topics := q.(*kmsg.MetadataRequest).Topics
			if answers.Load() || len(topics) != 1 || *topics[0].Topic != "t" {
				return nil, nil, false
			}
			return nil, errors.New("the connection breaks"), true
		})
		r.o.RetryMin = time.Second
		var running sync.WaitGroup
		t.Cleanup(running.Wait)
		running.Go(func() { r.PrefetchSnapshot(t.Context()) })
		running.Go(func() { r.Run(t.Context()) })
		eventually(t, "a sync", func() bool { return r.FirstSyncDone() == nil })
		require.Len(t, r.Failed(), 1)
		require.True(t, r.Failed()[0].Passing, r.Failed()[0].Text)
		answers.Store(true)
		eventually(t, "the error is gone", func() bool { return len(r.Failed()) == 0 })
	})
}

// failConfigs makes the source respond with code to each request for a topic's configs, until the returned function is called.
func (r *rig) failConfigs(code *kerr.Error) (mend func()) {
	var mended atomic.Bool
	r.there.ControlKey(int16(kmsg.DescribeConfigs), func(q kmsg.Request) (kmsg.Response, error, bool) {
		r.there.KeepControl()
		if mended.Load() {
			return nil, nil, false
		}
		resp := q.ResponseKind().(*kmsg.DescribeConfigsResponse)
		for _, resource := range q.(*kmsg.DescribeConfigsRequest).Resources {
			resp.Resources = append(resp.Resources, kmsg.DescribeConfigsResponseResource{
				ResourceType: resource.ResourceType,
				ResourceName: resource.ResourceName,
				ErrorCode:    code.Code,
			})
		}
		return resp, nil, true
	})
	return func() { mended.Store(true) }
}

func TestUnreadConfigsAreReportedWithTheirOwnCause(t *testing.T) {
	for code, cause := range map[*kerr.Error]string{
		kerr.TopicAuthorizationFailed: "on the source: grant DescribeConfigs on it",
		kerr.UnknownServerError:       "on the source: UNKNOWN_SERVER_ERROR",
	} {
		bubble.Test(t, func(t *bubble.T) {
			r := newRig(t, kfake.SeedTopics(1, "t"))
			r.failConfigs(code)
			err := r.synced().Err
			require.ErrorContains(t, err, cause)
			require.Equal(t, "describe_configs", Reason(err))
		})
	}
}

// One broker lists a new topic, and another doesn't know it yet. The next regular sync is an hour away.
func TestATopicThatOneBrokerDoesNotKnowYetIsNoFailure(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t, kfake.SeedTopics(1, "t"))
		mend := r.failConfigs(kerr.UnknownTopicOrPartition)
		var running sync.WaitGroup
		t.Cleanup(running.Wait)
		running.Go(func() { r.PrefetchSnapshot(t.Context()) })
		running.Go(func() { r.Run(t.Context()) })
		eventually(t, "a sync", func() bool { return r.FirstSyncDone() == nil })
		require.ErrorIs(t, r.State().Topics["t"].Err, ErrPending)
		mend()
		time.Sleep(2 * PendingPause)
		require.NoError(t, r.State().Topics["t"].Err)
		require.NotNil(t, r.State().Topics["t"].Dest)
	})
}

// An error may come from an outdated snapshot, so it counts only once the source has confirmed the topic.
func TestAFailureWaitsUntilTheSourceConfirmsItsTopic(t *testing.T) {
	for _, shutdown := range []bool{false, true} {
		bubble.Test(t, func(t *bubble.T) {
			r := newRig(t, kfake.SeedTopics(1, "t"))
			r.failConfigs(kerr.UnknownServerError)
			snapshot := r.looked()
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			var responds atomic.Bool
			r.there.ControlKey(int16(kmsg.Metadata), func(kmsg.Request) (kmsg.Response, error, bool) {
				r.there.KeepControl()
				if responds.Load() {
					return nil, nil, false
				}
				if shutdown {
					cancel()
				}
				return nil, errors.New("the connection breaks"), true
			})
			require.NoError(t, r.sync(ctx, snapshot))
			require.ErrorIs(t, r.State().Topics["t"].Err, ErrPending)

			responds.Store(true)
			require.ErrorIs(t, r.synced().Err, kerr.UnknownServerError)
		})
	}
}
