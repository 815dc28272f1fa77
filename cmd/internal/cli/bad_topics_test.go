package cli

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/world"
	"github.com/lockstep-kafka/lockstep/internal/control"
)

func TestAVerbWaitsForTheOthersAfterAFailure(t *testing.T) {
	with := func(outcome string) *control.Result {
		r := result(false, true)
		r.Partitions[0].Outcome = outcome
		r.Partitions = append(r.Partitions, control.Outcome{
			Partition: control.Partition{Topic: "bad", State: "FAILED"},
			Outcome:   control.OutcomeFailed,
			Text:      "no way",
		})
		return r
	}
	url, got := answers(t, with(control.OutcomeWaiting), with(control.OutcomeWaiting), with(control.OutcomeDone))
	out, code := runCLI(t, "stop", "--all", "--admin", url)
	require.Equal(t, exitFailed, code)
	require.Len(t, *got, 3)
	require.Regexp(t, `(?s)^The failover is done for 1 of 2 partitions, but not for topic bad\.\nNot failed over, and so not writable: bad-0\. Not here: at least 3 .*\n✗ bad-0: no way \(FAILED\)`, out)
}

func TestStartAndVerifyBesideADeletedTopic(t *testing.T) {
	onSite(t, func(t *world.World, s *site) {
		s.src.create("t-gone", 3)
		s.src.create("t-plain", 3)
		s.start()
		s.ready(2)
		s.says("stop --all", 0, "Nothing is missing")
		_, err := s.src.adm.DeleteTopic(t.Context(), "t-gone")
		require.NoError(t, err)
		s.says("start --all --wide", exitFailed,
			`done for 1 of 2 partitions, but not for topic t-gone\..*t-plain +│ +0 │ MIRRORING +│ done`)
		s.says("stop --topic t-gone", 0, "Failed over: clients can write to 1 partition")
		s.says("verify --topic t-gone --topic t-plain --wide", exitNotCompared, `t-gone .*the source: .*t-plain +│ 0 +│ equal`)
	})
}

func TestSwitchWhileTopicsAreMade(t *testing.T) {
	onSite(t, func(t *world.World, s *site) {
		s.src.create("t-first", 3)
		s.saveWithFront("200ms", "1h")
		s.start()
		s.comesTo("switch --mirror dc1 --check", 0, "Ready to switch: yes")
		for i := range 3 {
			s.src.create(fmt.Sprint("t-", i), 5)
			s.says("switch --mirror dc1 --check", 0, "Ready to switch: yes")
		}
		s.src.create("t-3", 5)
		s.says("switch --mirror dc1 --max-pause 60s", 0, "Nothing is missing")
		s.says("verify --caught-up --regex t-[0-3]", 0, "equal: 20 records of 4 partitions")
	})
}

func TestSwitchBesideABadTopic(t *testing.T) {
	onSite(t, func(t *world.World, s *site) {
		s.src.create("t-bad", 3)
		s.src.create("t-plain", 3)
		s.saveWithFront()
		s.start()
		s.ready(2)
		bad := s.dst.TopicInfo("t-bad").TopicID
		s.dst.ControlKey(int16(kmsg.Produce), func(r kmsg.Request) (kmsg.Response, error, bool) {
			s.dst.KeepControl()
			topic := r.(*kmsg.ProduceRequest).Topics[0]
			resp := r.ResponseKind().(*kmsg.ProduceResponse)
			resp.Topics = []kmsg.ProduceResponseTopic{{
				Topic:      topic.Topic,
				TopicID:    topic.TopicID,
				Partitions: []kmsg.ProduceResponseTopicPartition{{ErrorCode: kerr.InvalidRecord.Code}},
			}}
			return resp, nil, topic.Topic == "t-bad" || topic.TopicID == bad
		})
		s.src.write("t-bad", 0, 2)
		s.comesTo("switch --mirror dc1 --check", exitFailed, `partition t-bad-0 is FAILED.*--force`)
		s.says("switch --mirror dc1 --max-pause 60s --force", 0, `Switched.*t-bad-0 may lack records`)
		s.says("verify --caught-up --topic t-plain", 0, "equal: 3 records")
		s.says("describe --topic t-plain", 0, "STOPPED")
	})
}
