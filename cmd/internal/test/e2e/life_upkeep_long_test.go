//go:build long

package e2e_test

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/test/await"
)

func (s *standbyLife) anyLastingTopic() string {
	topics := lastingTopics()
	return topics[s.random.IntN(len(topics))]
}

func brokerEvent(kind, detail string, interruptions int) lifeEvent {
	return lifeEvent{kind: kind, detail: detail, limit: afterOther, warnings: brokerWarnings(), interruptions: interruptions}
}

func (s *standbyLife) elect(site *lifeSite) lifeStep {
	return func() lifeEvent {
		topic := s.anyLastingTopic()
		require.NoError(s, moveLeaders(s.ctx, site.kafka, topic))
		return brokerEvent("election", topic+" on "+site.name, 1)
	}
}

// reassign takes a partition away from its preferred leader, and then lets that broker replicate it anew.
func (s *standbyLife) reassign(site *lifeSite) lifeStep {
	return func() lifeEvent {
		topic := s.anyLastingTopic()
		cl := s.clientOf(site.kafka.Seeds())
		defer cl.Close()
		adm := kadm.NewClient(cl)
		topics, err := adm.ListTopics(s.ctx, topic)
		require.NoError(s, cmp.Or(err, topics.Error()))
		all := topics[topic].Partitions[0].Replicas
		for _, replicas := range [][]int32{all[1:], {all[1], all[2], all[0]}} {
			var req kadm.AlterPartitionAssignmentsReq
			req.Assign(topic, 0, replicas)
			resp, err := adm.AlterPartitionAssignments(s.ctx, req)
			require.NoError(s, cmp.Or(err, resp.Error()))
			await.Poll{Every: 200 * time.Millisecond, Limit: 2 * time.Minute}.Until(s.ctx, s, "the reassignment", func() bool {
				topics, err := adm.ListTopics(s.ctx, topic)
				return err == nil && len(topics[topic].Partitions[0].ISR) == len(replicas)
			})
		}
		event := brokerEvent("reassignment", topic+" on "+site.name, 2)
		// With three brokers, a replica can move only by way of two replicas. A sync at that moment is right to warn.
		event.warnings = append(event.warnings, "the replication factor is 3 on the source and 2 on the destination")
		return event
	}
}

func (s *standbyLife) rollBrokers(site *lifeSite) lifeStep {
	return func() lifeEvent {
		for id := 1; id <= site.kafka.Brokers(); id++ {
			require.NoError(s, site.kafka.Stop(id))
			require.NoError(s, site.kafka.StartBroker(s.ctx, id))
			require.NoError(s, waitInSync(s.ctx, site.kafka))
		}
		// Each broker may hand a partition over when it stops, and get it back when it is the preferred leader again.
		return brokerEvent("rolling restart", site.name, 2*site.kafka.Brokers())
	}
}

func (s *standbyLife) restartInstance(site *lifeSite) lifeStep {
	return func() lifeEvent {
		in := site.changing
		require.NoError(s, in.process.Stop(2*time.Minute))
		require.NoError(s, in.process.Err(), "%s has not ended in order", in.id)
		s.launch(in)
		in.awaitReady()
		return lifeEvent{kind: "instance restarted", detail: in.id, limit: afterOther, interruptions: 2}
	}
}

// replaceInstance kills an instance, whose successor has another id. The sites take turns.
func (s *standbyLife) replaceInstance(round int) lifeStep {
	return func() lifeEvent {
		in := s.sites()[round%2].changing
		killed := in.id
		require.NoError(s, in.process.Kill())
		in.id = fmt.Sprint(in.site, "-", 2+round)
		s.launch(in)
		in.awaitReady()
		return lifeEvent{
			kind:          "instance killed and replaced",
			detail:        killed + " by " + in.id,
			limit:         afterKill,
			copied:        s.isForgotten(killed),
			warnings:      killWarnings(),
			interruptions: 2,
		}
	}
}

// isForgotten returns the fact that an instance has left the ledgers. Until then, a planned switch is refused.
func (s *standbyLife) isForgotten(id string) lifeFact {
	return func(ctx context.Context, _ *kgo.Client) error {
		listed, err := s.inUse.lasting.get(ctx, "/v1/instances")
		if bytes.Contains(listed, []byte(strconv.Quote(id))) {
			return fmt.Errorf("instance %s is still listed", id)
		}
		return err
	}
}

func (s *standbyLife) switchOver() lifeEvent {
	event, _ := s.timedSwitch()
	return event
}

// switchTimes holds how long a switch took, in milliseconds: the whole command, and the clients' pause.
type switchTimes struct{ command, pause float64 }

// timedSwitch moves the clients to the other cluster, with one command and its defaults. There they must find what they had.
func (s *standbyLife) timedSwitch() (lifeEvent, switchTimes) {
	if n := len(s.switches); n >= 2 {
		// Prometheus sees only samples, 15 s apart. If three in a row each fell into another switch's pause, LockstepFrontShut would take
		// them for one pause of 30 s. Nobody switches three times in half a minute.
		backoff.Sleep(s.ctx, time.Until(s.switches[n-2].Add(31*time.Second)))
	}
	to := s.following()
	began := time.Now()
	cmd := s.anySite().lasting.shell("lockstep switch --json --to " + to.name)
	var progress strings.Builder
	cmd.Stderr = &progress
	out, err := cmd.Output()
	took := time.Since(began)
	require.NoError(s, err, "the switch to %s:\n%s%s", to.name, &progress, strings.Join(strings.Fields(string(out)), " "))
	var report switchover.Report
	require.NoError(s, json.Unmarshal(out, &report))
	assert.Empty(s, report.Warnings, "the switch to %s", to.name)
	s.inUse = to
	s.switches = append(s.switches, time.Now())

	cl := s.atFront()
	defer cl.Close()
	ctx, cancel := context.WithTimeout(s.ctx, time.Minute)
	defer cancel()
	for _, subject := range slices.Sorted(maps.Keys(s.facts)) {
		assert.NoError(s, s.facts[subject](ctx, cl), "after the switch to %s", to.name)
	}
	detail := fmt.Sprintf("to %s in %d ms, with a pause of %d ms", to.name, took.Milliseconds(), report.PauseMillis)
	event := lifeEvent{kind: "switch", detail: detail, limit: afterOther, warnings: []string{reordering}, interruptions: 1}
	return event, switchTimes{float64(took.Milliseconds()), float64(report.PauseMillis)}
}
