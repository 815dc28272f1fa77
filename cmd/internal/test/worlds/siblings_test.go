package worlds

import (
	"context"
	"encoding/json"
	"errors"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/cmd/internal/cli"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/estate"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/world"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/test/simnet"
)

// onSiblings calls f with two mirrors of one source. Each has the topic of its name, and the applications whose ids begin so.
func onSiblings(t *testing.T, shape world.Shape, f func(*estate.Deployment)) {
	t.Parallel()
	world.Run(t, world.Options{Main: cli.Execute}, func(w *world.World) {
		f(estate.Start(w, estate.Options{Shape: shape, Topics: []string{"a", "b"}, Mirrors: []estate.Mirror{
			{
				Name: "a",
				Keys: "topics: {include: [a]}, groups: {interval: 2s}",
			}, {Name: "b", Keys: "topics: {include: [b]}, groups: {interval: 2s}"},
		}}))
	})
}

func byInitial(id string) string { return id[:1] }

// pollError returns the first error that a consumer gets within a few seconds.
func pollError(s *estate.Deployment, cl *kgo.Client) error {
	ctx, cancel := context.WithTimeout(s.Context(), 10*time.Second)
	defer cancel()
	for {
		if err := cl.PollFetches(ctx).Err(); err != nil {
			return err
		}
	}
}

func TestW30AMovedTopicIsClosedOnTheSource(t *testing.T) {
	onSiblings(t, world.Alone, func(s *estate.Deployment) {
		write := func(cl *kgo.Client, topic string) error {
			return cl.ProduceSync(s.Context(), &kgo.Record{Topic: topic, Value: []byte("x")}).FirstErr()
		}
		member := s.Connect("a-member", s.Front("a"), kgo.ConsumerGroup("moves"), kgo.ConsumeTopics("b"))
		reader := s.Connect("reader", s.Front("b"), kgo.ConsumeRegex(), kgo.ConsumeTopics("^[ab]$"), kgo.FetchMaxWait(time.Second))
		writer := s.Connect("writer", s.Front("b"))
		require.NoError(s, errors.Join(write(writer, "a"), write(writer, "b"),
			member.PollFetches(s.Context()).Err(), reader.PollFetches(s.Context()).Err()))
		s.ExpectEventually("switch --mirror a --check", exitFailed,
			`because client "reader" at \S+ of mirror b reads topic a of mirror a; client "writer" at \S+ of mirror b writes to topic a`)
		s.ExpectEventually("switch --mirror a --force", 0, "Switched")

		for range 10 {
			require.ErrorIs(s, write(writer, "a"), kerr.PolicyViolation)
		}
		require.NoError(s, write(writer, "b"))
		require.ErrorIs(s, pollError(s, reader), kerr.TopicAuthorizationFailed)
		require.ErrorIs(s, pollError(s, reader), kerr.TopicAuthorizationFailed, "it is told again and again")
		require.ErrorIs(s, pollError(s, s.Connect("late-member", s.Front("b"), kgo.ConsumerGroup("moves"), kgo.ConsumeTopics("b"))),
			kerr.GroupAuthorizationFailed)
		_, err := kadm.NewClient(writer).DeleteTopic(s.Context(), "a")
		require.ErrorIs(s, err, kerr.PolicyViolation)
		require.Contains(s, s.Logged(0)+s.Logged(1), "client=writer")

		s.Kill(0)
		s.Kill(1)
		s.Serve(0)
		require.ErrorIs(s, write(s.Connect("writer", s.Front("b")), "a"),
			kerr.PolicyViolation, "a new process knows it before its front opens")
	})
}

func TestW30AForgottenShareConsumerHearsOfTheMove(t *testing.T) {
	onSiblings(t, world.Alone, func(s *estate.Deployment) {
		s.StartWorkload(byInitial, estate.App{ID: "a-producer", Writes: []string{"a"}})
		forgotten := s.Connect("forgotten", s.Front("b"), kgo.ShareGroup("stays"), kgo.ConsumeTopics("a"))
		moves := s.Connect("a-member", s.Front("a"), kgo.ShareGroup("moves"), kgo.ConsumeTopics("a"))
		require.NoError(s, errors.Join(forgotten.PollFetches(s.Context()).Err(), moves.PollFetches(s.Context()).Err()))
		s.ExpectEventually("switch --mirror a --check", exitFailed, `client "forgotten" at \S+ of mirror b reads topic a of mirror a`)
		s.ExpectEventually("switch --mirror a --force", 0, "Switched")
		for range 3 {
			require.ErrorIs(s, pollError(s, forgotten), kerr.TopicAuthorizationFailed)
		}
		require.ErrorIs(s, pollError(s, s.Connect("late-member", s.Front("b"), kgo.ShareGroup("moves"), kgo.ConsumeTopics("b"))),
			kerr.GroupAuthorizationFailed)
	})
}

func TestW30AForgottenWriterThroughSwitches(t *testing.T) {
	onSiblings(t, world.Alone, func(s *estate.Deployment) {
		// The second instance is far from the source, so its fences meet writes that are on their way.
		s.Net.SetLink("front-1", "old", simnet.Link{Delay: 150 * time.Millisecond})
		c := s.StartWorkload(byInitial, estate.App{
			ID:           "b-forgotten",
			Writes:       []string{"a"},
			WrongCluster: true,
		}, estate.App{ID: "b-other", Writes: []string{"a"}, WrongCluster: true})
		for range 10 {
			time.Sleep(3 * time.Second)
			s.Expect("switch --mirror a --force --max-pause 20s", 0, "Switched.*Nothing is missing")
			time.Sleep(time.Second)
			s.Expect("late list --mirror a", 0, "no diverged records")
			s.Expect("switch --mirror a --force --back", 0, "Switched")
		}
		s.Audit(c)
		require.Positive(s, c.Refused("b-forgotten"))
	})
}

// aheadOfInput switches a mirror while the one with its input, which a producer keeps busy, is some seconds behind.
func aheadOfInput(s *estate.Deployment, mirror, input string) {
	s.ExpectEventually("switch --check --mirror "+mirror, 0, "Ready to switch: yes")
	s.Expect("set --max-bytes-per-second 20 --mirror "+input, 0, "")
	time.Sleep(15 * time.Second)
	var later sync.WaitGroup
	defer later.Wait()
	later.Go(func() {
		time.Sleep(8 * time.Second)
		s.Run("set --max-bytes-per-second 0 --mirror " + input)
	})
	var report switchover.Report
	out, _ := s.Run("switch --max-pause 60s --json --mirror " + mirror)
	require.NoError(s, json.NewDecoder(strings.NewReader(out)).Decode(&report), out)
	require.Equal(s, switchover.Switched, report.Outcome, out)
	require.Greater(s, report.PauseMillis, int64(2000), "the input was behind")
}

func chain() []estate.App {
	return []estate.App{
		{ID: "b-producer", Writes: []string{"b"}},
		{ID: "a-application", Reads: []string{"b"}, Writes: []string{"a"}},
		{ID: "a-sink", Reads: []string{"a", "b"}},
		{ID: "a-queue", Reads: []string{"b"}, Shares: true},
	}
}

func TestW31ReadersMoveAheadOfADelayedInput(t *testing.T) {
	onSiblings(t, world.Alone, func(s *estate.Deployment) {
		c := s.StartWorkload(byInitial, chain()...)
		s.ExpectEventually("switch --mirror b --check",
			exitFailed, `because client "a-application" .* reads topic b of mirror b.*lockstep switch --mirror a`)
		c.Waited("b-producer")
		aheadOfInput(s, "a", "b")
		require.Less(s, c.Waited("b-producer"), 200*time.Millisecond)
		time.Sleep(2 * time.Second)
		require.Less(s, c.Repeats("a-queue"), 20, "its start has moved with it")
		s.Switch("b")
		time.Sleep(5 * time.Second)
		s.Audit(c)
	})
}

func TestW31ReadersGoBackAndForthThroughAPeer(t *testing.T) {
	onSiblings(t, world.WithPeer, func(s *estate.Deployment) {
		c := s.StartWorkload(byInitial, chain()...)
		for _, step := range [][]string{{"a"}, {"a", "--back"}, {"a"}, {"b"}} {
			time.Sleep(5 * time.Second)
			s.Switch(step[0], step[1:]...)
		}
		time.Sleep(5 * time.Second)
		s.ExpectEventually("switch --mirror a --back --check",
			exitFailed, `reads topic b of mirror b.*lockstep switch --mirror b --to source`)
		for _, mirror := range []string{"b", "a"} {
			s.Switch(mirror, "--back")
			time.Sleep(5 * time.Second)
		}
		s.Audit(c)
	})
}

func TestASplitGroupIsRefused(t *testing.T) {
	onSiblings(t, world.Alone, func(s *estate.Deployment) {
		s.Connect("here", s.Front("a"), kgo.ConsumerGroup("both"), kgo.ConsumeTopics("b"))
		s.Connect("there", s.Front("b"), kgo.ConsumerGroup("both"), kgo.ConsumeTopics("b"))
		s.ExpectEventually("switch --mirror a --check",
			exitFailed, `group "both" would be split between client "there" at \S+ of mirror b and client "here"`)
	})
}

func TestAMovedGroupOutlivesItsDeletionOnTheSource(t *testing.T) {
	onSiblings(t, world.Alone, func(s *estate.Deployment) {
		require.NoError(s, s.Connect("writer", s.Front("b")).ProduceSync(s.Context(), &kgo.Record{Topic: "b", Value: []byte("x")}).FirstErr())
		groups := map[string]string{"moves": "a", "stays": "b"}
		for group, mirror := range groups {
			cl := s.Connect(group, s.Front(mirror), kgo.ConsumerGroup(group), kgo.ConsumeTopics("b"))
			require.NoError(s, errors.Join(cl.PollFetches(s.Context()).Err(), cl.CommitUncommittedOffsets(s.Context())))
			cl.Close()
		}
		here := s.Admin(s.Destination)
		has := func(group string) bool {
			offsets, _ := here.FetchOffsets(s.Context(), group)
			return len(offsets) > 0
		}
		require.Eventually(s, func() bool { return has("moves") && has("stays") }, time.Minute, 100*time.Millisecond)
		s.Switch("a")
		for _, group := range []string{"moves", "stays"} {
			_, err := s.Admin(s.Source).DeleteGroup(s.Context(), group)
			require.NoError(s, err)
			time.Sleep(20 * time.Second)
		}
		require.False(s, has("stays"), "the deletion of other groups follows")
		require.True(s, has("moves"))
	})
}
