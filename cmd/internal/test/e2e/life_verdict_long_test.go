//go:build long

package e2e_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/operator"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
)

// These limit how long after an event the standby may be other than ready.
const (
	afterFront = 5 * time.Second
	// afterOther is the default of metadata_refresh, and the time that the refresh gets for its work.
	afterOther = time.Minute + afterFront
	// afterKill is the time after which nobody waits for a killed instance.
	afterKill = 2 * time.Minute
)

// lifeEvent describes what a step of a story has done.
type lifeEvent struct {
	kind   string // the events of a kind share a line of the report
	detail string
	limit  time.Duration
	// copied, if set, looks for the change at the brokers of the cluster that holds the copy. Without it, a verdict that is ready only
	// because Lockstep has not noticed the change would pass.
	copied lifeFact
	// warnings lists parts of the messages that Lockstep has reason to log until it is ready again.
	warnings []string
	// interruptions is how often the event may give a partition a new leader or owner.
	interruptions int
}

// lifeFact returns an error unless a client finds what it should.
type lifeFact func(ctx context.Context, cl *kgo.Client) error

// playedEvent is a lifeEvent with its times.
type playedEvent struct {
	lifeEvent
	from, to time.Time
	wait     time.Duration // from the end of the step to the last look that found something wrong
}

// play takes a step, and watches until the standby is ready again.
func (s *standbyLife) play(step lifeStep) {
	from := time.Now()
	event := step()
	took := time.Since(from)
	wait, complaint := s.watch(event)
	s.played = append(s.played, playedEvent{lifeEvent: event, from: from, to: time.Now(), wait: wait})
	line := fmt.Sprintf("%s on %s: %s, %s: took %.1f s, ready after %.1f s, load %.1f",
		from.Format(time.TimeOnly), s.inUse.name, event.kind, event.detail, took.Seconds(), wait.Seconds(), machineLoad())
	if wait > event.limit {
		s.Errorf("%s, which is later than %v: %v", line, event.limit, complaint)
		return
	}
	if complaint != nil {
		line += fmt.Sprintf(" (%.160s)", strings.ReplaceAll(complaint.Error(), "\n", "; "))
	}
	s.Log(line)
}

// watch asks every instance for its verdict four times a second. It returns how long something was wrong, and what that was at last. It
// looks beyond afterFront in any case, because a verdict may turn red late.
func (s *standbyLife) watch(event lifeEvent) (wait time.Duration, complaint error) {
	const staysReady = time.Second
	began := time.Now()
	cl := s.clientOf(s.following().kafka.Seeds())
	defer cl.Close()
	missing := event.copied
	for time.Since(began) < max(afterFront, wait)+staysReady {
		looked := time.Since(began)
		err := s.verdicts()
		if missing != nil {
			notYet := missing(s.ctx, cl)
			if notYet == nil {
				missing = nil
			}
			err = errors.Join(err, notYet)
		}
		if err != nil {
			wait, complaint = looked, err
		}
		require.Less(s, wait, event.limit+2*time.Minute, "the standby needs a person after %s, %s: %v", event.kind, event.detail, err)
		require.True(s, backoff.Sleep(s.ctx, 250*time.Millisecond), "the test's time is over")
	}
	return wait, complaint
}

// verdicts returns an error unless every instance says that the standby is ready, and lists no problem, not even a warning.
func (s *standbyLife) verdicts() error {
	for _, in := range s.instances {
		body, err := in.get(s.ctx, "/v1/verdict")
		if err != nil {
			return fmt.Errorf("%s: %w", in.id, err)
		}
		var v operator.Verdict
		require.NoError(s, json.Unmarshal(body, &v))
		if len(v.Troubles) > 0 {
			return fmt.Errorf("%s: %s, %s: %s", in.id, v.State, v.Troubles[0].Kind, v.Troubles[0].Message())
		}
		if v.State != "ready" {
			return fmt.Errorf("%s: %s", in.id, v.Text)
		}
	}
	return nil
}

// clientOf returns a client that the caller closes. Clients that stayed until the test's end would make the instances grow.
func (s *standbyLife) clientOf(seeds []string, opts ...kgo.Opt) *kgo.Client {
	cl, err := kgo.NewClient(append(opts, kgo.SeedBrokers(seeds...), kgo.MetadataMinAge(50*time.Millisecond))...)
	require.NoError(s, err)
	return cl
}

// atFront returns such a client at either site, which comes through the fronts.
func (s *standbyLife) atFront(opts ...kgo.Opt) *kgo.Client {
	return s.clientOf([]string{s.address()}, append(opts, s.dialerAt(s.anySite()))...)
}

// change lets an administrator change something on the cluster in use, two times in three through a front.
func (s *standbyLife) change(event lifeEvent, do func(adm *kadm.Client, throughFront bool) error) lifeEvent {
	throughFront := s.random.IntN(3) > 0
	var cl *kgo.Client
	if throughFront {
		cl = s.atFront()
		event.kind += " through a front"
		event.limit = afterFront
	} else {
		cl = s.clientOf(s.inUse.kafka.Seeds())
		event.kind += " past the fronts"
		event.limit = afterOther
	}
	defer cl.Close()
	require.NoError(s, do(kadm.NewClient(cl), throughFront), "%s, %s", event.kind, event.detail)
	return event
}

// reportWaits prints how long the standby took to be ready again, for each kind of event.
func (s *standbyLife) reportWaits() {
	waits := map[string][]float64{}
	for _, event := range s.played {
		waits[event.kind] = append(waits[event.kind], event.wait.Seconds())
	}
	report := fmt.Sprintf("%d events in %v; seconds until the change was copied and all were ready:\n%-45s %5s %7s %7s",
		len(s.played), time.Since(s.began).Round(time.Second), "event", "count", "median", "longest")
	for _, kind := range slices.Sorted(maps.Keys(waits)) {
		report += fmt.Sprintf("\n%-45s %5d %7.1f %7.1f", kind, len(waits[kind]), medianOf(waits[kind]), slices.Max(waits[kind]))
	}
	s.Log(report)
}

func medianOf(values []float64) float64 { return slices.Sorted(slices.Values(values))[len(values)/2] }
