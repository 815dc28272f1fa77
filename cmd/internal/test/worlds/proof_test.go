package worlds

import (
	"cmp"
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/cmd/internal/cli"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/estate"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/world"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
)

const assured = "Nothing is missing."

func onTopics(t *testing.T, shape world.Shape, keys string, f func(*estate.Deployment), topics ...string) {
	t.Parallel()
	world.Run(t, world.Options{Main: cli.Execute}, func(w *world.World) {
		f(estate.Start(w, estate.Options{Shape: shape, Topics: topics, Mirrors: []estate.Mirror{{Name: "dc1", Keys: keys}}}))
	})
}

func TestW39SomebodyMeddlesPastTheFront(t *testing.T) {
	t.Parallel()
	const moved, stayed = switchover.Switched, switchover.GivenUp
	for _, c := range []struct {
		act, moment, question, flags string
		want                         switchover.Outcome
		says                         string
	}{
		{act: "grow", moment: "fenced", want: moved, says: assured},
		{act: "create", moment: "fenced", want: moved, says: assured},
		{act: "replace", moment: "fenced", want: stayed, says: "alpha was deleted and created again during the switch"},
		{act: "replace", moment: "fenced", flags: "--force", want: moved, says: "alpha was deleted and created again during the switch"},
		{act: "grow", moment: "drained", want: stayed, says: "alpha-2 has no copy"},
		{act: "grow", moment: "drained", flags: "--force", want: moved, says: "alpha-2 has no copy"},
		{act: "create", moment: "drained", want: stayed, says: "topic fresh is not mirrored"},
		{act: "none", moment: "drained", question: "topics", want: stayed, says: "can't be read"},
		{act: "grow", moment: "pointed", want: moved, says: "alpha-2 has no copy"},
		{act: "replace", moment: "pointed", want: moved, says: "alpha was deleted and created again"},
		{act: "delete", moment: "pointed", want: moved, says: "alpha was gone"},
		{act: "write", moment: "pointed", question: "offsets", want: moved, says: "not known whether the copy of alpha-0"},
		{act: "create", moment: "pointed", question: "topics", want: moved, says: "did not list its topics"},
	} {
		t.Run(fmt.Sprint(c.act, " ", c.moment, " ", c.question, c.flags), func(t *testing.T) {
			onTopics(t, world.TwoSites, estate.WithWaves(), func(s *estate.Deployment) {
				s.ExpectEventually("switch --to new --check --wide", 0, "every partition is MIRRORING")
				m := world.Meddling{
					From:        s.Source,
					To:          s.Destination,
					Moment:      c.moment,
					Act:         c.act,
					Topic:       "alpha",
					RequestKind: cmp.Or(c.question, "none"),
					For:         time.Hour,
				}
				if c.act == "create" {
					m.Topic = "fresh"
				}
				end := s.Meddle(m)
				out, _ := s.Run("switch --to new --json " + c.flags)
				got := end()
				require.True(s, got.Reached, out)
				require.NoError(s, got.Err)
				var r switchover.Report
				require.NoError(s, json.NewDecoder(strings.NewReader(out)).Decode(&r))
				said := fmt.Sprint(r.Why, r.Data, r.Warnings)
				require.Equal(s, c.want, r.Outcome, said)
				require.Contains(s, said, c.says)
				require.Equal(s, c.says == assured, strings.Contains(said, "Nothing is missing"), said)
				if got.Record != nil && (c.says == assured || c.want == stayed) {
					require.True(s, got.CanRead(s.Context(), s.Connect("reader", s.Front("dc1"))))
				}
			}, "alpha", "beta", "gamma")
		})
	}
}

// The failback hides such a record, and the log then ends just where the copy does.
func TestW39TheWayBackOvertakesTheLastReading(t *testing.T) {
	for _, c := range []struct {
		act, says string
		more      int32 // partitions; with many, the idle ones are not read behind the switch's fence
	}{
		{"write", "somebody writes to alpha past the front", 1},
		{"write", "somebody writes to alpha past the front", 1000},
		{"none", assured, 1000},
	} {
		t.Run(fmt.Sprint(c.act, " ", c.more), func(t *testing.T) {
			onTopics(t, world.TwoSites, estate.WithWaves(), func(s *estate.Deployment) {
				require.NoError(s, s.Source.CreateTopic("more", c.more, nil))
				writer := s.Connect("writer", s.Front("dc1"), kgo.RecordPartitioner(kgo.ManualPartitioner()))
				require.NoError(s, writer.ProduceSync(s.Context(), &kgo.Record{Topic: "alpha"}).FirstErr())
				s.ExpectEventually("status --check", 0, "of 2 topics")
				s.ExpectEventually("switch --to new --check --wide", 0, "every partition is MIRRORING")
				time.Sleep(checkpointed)
				end := s.Meddle(world.Meddling{
					From:        s.Source,
					To:          s.Destination,
					Moment:      "pointed",
					Act:         c.act,
					Topic:       "alpha",
					RequestKind: "log ends",
					For:         3 * time.Second,
				})
				out, _ := s.Run("switch --to new --json")
				require.True(s, end().Reached, out)
				require.Contains(s, out, c.says)
				require.Equal(s, c.says == assured, strings.Contains(out, "Nothing is missing"), out)
				require.Regexp(s, `msg=aligned .*topic=alpha partition=0`, s.Logged(1), "the way back has not been first")
			}, "alpha")
		})
	}
}

// hide makes a cluster treat a topic as one that nobody may describe. Any other name stays open.
func hide(c *world.Cluster, topic string, all func() []string) {
	c.ControlKey(int16(kmsg.Metadata), func(req kmsg.Request) (kmsg.Response, error, bool) {
		c.KeepControl()
		q := req.(*kmsg.MetadataRequest)
		if q.Topics == nil {
			for _, name := range all() {
				q.Topics = append(q.Topics, kmsg.MetadataRequestTopic{Topic: &name})
			}
		}
		if len(q.Topics) != 1 || q.Topics[0].Topic == nil || *q.Topics[0].Topic != topic {
			return nil, nil, false
		}
		answer := q.ResponseKind().(*kmsg.MetadataResponse)
		answer.Topics = []kmsg.MetadataResponseTopic{{Topic: &topic, ErrorCode: kerr.TopicAuthorizationFailed.Code}}
		return answer, nil, true
	})
}

func TestW39AHiddenTopicIsNamed(t *testing.T) {
	onTopics(t, world.Alone, estate.WithWaves(), func(s *estate.Deployment) {
		hide(s.Source, "payments", func() []string { return []string{"alpha"} })
		require.NoError(s, s.Source.CreateTopic("payments", 1, nil))
		const named = "topic payments is not mirrored, because Lockstep's user may not describe it"
		s.ExpectEventually("switch --mirror dc1 --check", 0, "(?s)Ready to switch: yes.*"+named)
		s.ExpectEventually("status --check", 4, "Not ready to fail over: 1 topic hidden from Lockstep; the loss is unknown")
		require.NotContains(s, s.Expect("switch --mirror dc1 --json", 0, `"warnings".*`+named), "Nothing is missing")
	}, "alpha")
}

func TestW39WithoutLogDirectoriesTheAssuranceHasAReservation(t *testing.T) {
	onTopics(t, world.TwoSites, estate.WithWaves(), func(s *estate.Deployment) {
		refuse(s.Source, &kmsg.DescribeLogDirsResponse{ErrorCode: kerr.ClusterAuthorizationFailed.Code})
		s.ExpectEventually("switch --to new --check", 0, "(?s)Ready to switch: yes.*not known whether cluster old hides topics")
		s.Expect("switch --to new --json",
			0, "Nothing is missing but what the mirror leaves out: any topic that Lockstep's user may not describe")
	}, "alpha")
}

// refuse gives the same response to every request of its kind.
func refuse(c *world.Cluster, answer kmsg.Response) {
	c.ControlKey(answer.Key(), func(req kmsg.Request) (kmsg.Response, error, bool) {
		c.KeepControl()
		own := req.ResponseKind()
		answer.SetVersion(req.GetVersion())
		return own, own.ReadFrom(answer.AppendTo(nil)), true
	})
}

// The copy's first records are deleted a moment before the switch, and both topics have the same retention.
func TestW39ASettingDoesNotExcuseOldRecords(t *testing.T) {
	t.Parallel()
	const lost, unknown = "retention has deleted old records from the copy of logs", "not known whether the copy of logs-0 has the oldest records"
	noTimestamps := func(s *estate.Deployment) {
		s.Source.ControlKey(int16(kmsg.ListOffsets), func(req kmsg.Request) (kmsg.Response, error, bool) {
			s.Source.KeepControl()
			q := req.(*kmsg.ListOffsetsRequest)
			if len(q.Topics) == 0 || q.Topics[0].Partitions[0].Timestamp < 0 {
				return nil, nil, false
			}
			answer := q.ResponseKind().(*kmsg.ListOffsetsResponse)
			answer.Topics = []kmsg.ListOffsetsResponseTopic{
				{Topic: "logs", Partitions: []kmsg.ListOffsetsResponseTopicPartition{{ErrorCode: kerr.UnknownServerError.Code}}},
			}
			return answer, nil, true
		})
	}
	noSizes := func(s *estate.Deployment) {
		refuse(s.Destination, &kmsg.DescribeLogDirsResponse{ErrorCode: kerr.ClusterAuthorizationFailed.Code})
	}
	for name, c := range map[string]struct {
		bytes string
		age   time.Duration // of the deleted records
		spoil func(*estate.Deployment)
		says  string
	}{
		"young":                    {bytes: "-1", says: lost},
		"expired":                  {bytes: "-1", age: 2 * time.Hour, says: assured},
		"expired, without a proof": {bytes: "-1", age: 2 * time.Hour, spoil: noTimestamps, says: unknown},
		"far below the size limit": {bytes: "1000000000", says: lost},
		"without a size":           {bytes: "1000000000", spoil: noSizes, says: unknown},
	} {
		t.Run(name, func(t *testing.T) {
			onTopics(t, world.TwoSites, estate.WithWaves(), func(s *estate.Deployment) {
				require.NoError(s, s.Source.CreateTopic("logs", 1, map[string]string{
					"retention.ms":    "3600000",
					"retention.bytes": c.bytes,
				}))
				writer := s.Connect("writer", s.Front("dc1"))
				for _, age := range []time.Duration{c.age, c.age, 0} {
					require.NoError(s, writer.ProduceSync(s.Context(), &kgo.Record{
						Topic:     "logs",
						Timestamp: time.Now().Add(-age),
					}).FirstErr())
				}
				s.ExpectEventually("status --check", 0, "of 2 topics")
				s.ExpectEventually("switch --to new --check --wide", 0, "every partition is MIRRORING")
				time.Sleep(checkpointed)
				if c.spoil != nil {
					c.spoil(s)
				}
				_, err := s.Admin(s.Destination).DeleteRecords(s.Context(), kadm.Offsets{"logs": {0: {Topic: "logs", At: 2}}})
				require.NoError(s, err)
				out := s.Expect("switch --to new --json", 0, c.says)
				require.Equal(s, c.says == assured, strings.Contains(out, "Nothing is missing"), out)
			}, "alpha")
		})
	}
}

func TestW39ADetachedWaveDoesNotHoldUpTheNextSwitch(t *testing.T) {
	for name, keys := range map[string]string{"translated": "", "same offsets": ", same_offsets: {enabled: true}"} {
		t.Run(name, func(t *testing.T) {
			onTopics(t, world.Alone, estate.WithWaves("{name: billing, clients: {ids: [biller]}, topics: [bills]}")+keys,
				func(s *estate.Deployment) {
					biller := s.Connect("biller", s.Front("dc1"))
					require.NoError(s, biller.ProduceSync(s.Context(), &kgo.Record{Topic: "bills"}).FirstErr())
					s.Switch("billing")
					require.NoError(s, biller.ProduceSync(s.Context(), &kgo.Record{Topic: "bills"}).FirstErr())
					biller.Close()
					s.ExpectEventually("detach --topic bills", 0, "Detached")
					require.NoError(s, s.Connect("biller", s.Destination.Addr(0)).ProduceSync(s.Context(), &kgo.Record{Topic: "bills"}).FirstErr())
					require.Contains(s, s.Switch("dc1"), assured)
				}, "bills", "stay")
		})
	}
}

func TestW39TheAssuranceNamesWhatTheMirrorLeavesOut(t *testing.T) {
	onTopics(t, world.TwoSites, `topics: {include: [".*"]}`, func(s *estate.Deployment) {
		s.ExpectEventually("switch --to new --check", 0, `leaves topic __debezium-heartbeat\.shop behind`)
		s.Expect("switch --to new --json", 0, `Nothing is missing but what the mirror leaves out: topic __debezium-heartbeat\.shop\.`)
	}, "alpha", "__debezium-heartbeat.shop")
}

func TestW39RecordsUnderAMovedWavesNameRefuseTheNextSwitch(t *testing.T) {
	t.Parallel()
	const keys = `topics: {include: [".*"]}, waves: [{name: billing, clients: {ids: [biller]}, topics: ["billing-.*"]}]`
	write := func(s *estate.Deployment, topic string) {
		require.NoError(s, s.Connect("stray", s.Source.Addr(0)).ProduceSync(s.Context(), &kgo.Record{Topic: topic}).FirstErr())
	}
	t.Run("a namesake", func(t *testing.T) {
		onTopics(t, world.TwoSites, keys, func(s *estate.Deployment) {
			s.Switch("billing", "--to new")
			require.NoError(s, s.Source.CreateTopic("billing-b", 1, nil))
			s.ExpectEventually("switch --to new --check", 0, "Ready to switch: yes")
			write(s, "billing-b")
			require.NoError(s, s.Destination.CreateTopic("billing-b", 1, nil))
			s.Expect("switch --to new --json", 1, `"refused".*billing-b belongs to clients that have moved`)
			require.NotContains(s,
				s.Expect("switch --to new --force --json", 0, `"warnings".*billing-b belongs to clients that have moved`),
				"Nothing is missing")
		}, "billing-a", "stay")
	})
	t.Run("diverged records", func(t *testing.T) {
		onTopics(t, world.Alone, keys, func(s *estate.Deployment) {
			s.Switch("billing")
			write(s, "billing-a")
			s.Expect("switch --mirror dc1 --json",
				1, `"refused".*billing-a was written to past the front.*lockstep late append --topic billing-a`)
			s.Expect("late append --topic billing-a", 0, "1 record")
			require.Contains(s, s.Switch("dc1"), assured)
		}, "billing-a", "stay")
	})
}

func TestW39ZeroLossNamesTheTopicsThatItCannotCover(t *testing.T) {
	onTopics(t, world.TwoSites, `topics: {include: [".*"], exclude: [other]}, zero_loss: {topics: [".*"], transactions: true}`,
		func(s *estate.Deployment) {
			s.ExpectEventually("status", 0, "Transactions are protected, except in __beats")
			s.Lose("old")
			s.ExpectEventually("switch --to new --lost --json",
				0, "is missing in alpha[,.] .*In the mirrored topics, except in __beats, every transaction")
		}, "alpha", "__beats")
}
