//go:build long

//test:part status

package e2e_test

import (
	"context"
	"fmt"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/await"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
)

// TestWhatPeopleDoBesideTheVerbs: the verdict notices what people break, and no verb is held up by what they do to
// other topics.
func TestWhatPeopleDoBesideTheVerbs(t *testing.T) {
	s := stopSite{
		t:   t,
		ctx: withTimeout(t, 4*time.Minute),
		src: testkafka.Start(t, testkafka.Options{Name: "source"}),
		dst: destination(t, 1),
	}
	for _, topic := range []string{"s-direct", "s-gone", "s-plain", "s-wide", "payments-eu"} {
		s.create(topic, 1, 10, nil)
	}
	s.create("s-compacted", 1, 10, map[string]string{"cleanup.policy": "compact"})
	s.Lockstep = e2e.Start(t, &binary, e2e.Setup{
		Older:       e2e.BareSource,
		Source:      s.src,
		Destination: s.dst,
		Include:     []string{"s-.*"},
		Front:       true,
	})
	there := kadm.NewClient(s.producer())
	here := kadm.NewClient(groupClient(t, s.dst.Bootstrap()))
	// comesTo repeats a command until its output matches.
	comesTo := func(pattern string, args ...string) {
		t.Helper()
		require.NoError(t, await.Poll{Every: time.Second}.For(s.ctx, func(ctx context.Context) error {
			out, _ := s.VerbCmd(ctx, args...).CombinedOutput()
			return await.Unless(regexp.MustCompile("(?s)"+pattern).Match(out), "%v never matched %s; it said:\n%s", args, pattern, out)
		}))
	}
	judged := func(pattern string) { t.Helper(); comesTo(pattern, "status", "--check", "--admin", s.Admin()) }
	judged("^Ready to fail over: [^\n]* s\n")
	slowStart := regexp.MustCompile(`level=WARN msg="(the ledger's topic is not ready: .* err="not within |the front is shut until the ledger on the destination is read)`)
	for line := range strings.Lines(s.Log()) {
		if !slow.MatchString(line) && !slowStart.MatchString(line) {
			require.NotRegexp(t, "level=(WARN|ERROR)", line, "an ordinary first start has nothing to warn of")
		}
	}

	s.Reconfigure(func(c *e2e.Setup) { c.Include = []string{"s-.*", "paymnets-.*"} })
	judged("^Not ready to fail over: 1 expression of topics.include that may be misspelt.*payments-eu")
	s.Reconfigure(func(c *e2e.Setup) { c.Include, c.Mirror = []string{"s-.*"}, []string{"no_such_key: 1"} })
	until(s.ctx, t, "the broken file is named", func() bool {
		_, body, _ := s.Get(s.ctx, "/v1/verdict")
		return strings.Contains(body, "1 instance with a broken configuration")
	})
	s.Reconfigure(func(c *e2e.Setup) { c.Mirror = nil })

	_, err := here.AlterTopicConfigs(s.ctx, []kadm.AlterConfig{{Name: "cleanup.policy", Value: new("delete")}}, ledger.Topic)
	require.NoError(t, err)
	judged("somebody set cleanup.policy=delete.*has set that back")
	s.Stop()
	_, err = here.AlterTopicConfigs(s.ctx, []kadm.AlterConfig{{Name: "cleanup.policy", Value: new("delete")}}, ledger.Topic)
	require.NoError(t, err)
	s.Launch()
	judged("^Ready to fail over.*has set that back")

	s.send(groupClient(t, s.dst.Bootstrap(), kgo.RecordPartitioner(kgo.ManualPartitioner())), "s-direct", 0, "direct", 2)
	judged("^Not ready to fail over: 1 partition written to past the proxy.*lockstep diverged list --topic s-direct")
	comesTo("2 │ past the proxy", "diverged", "list", "--topic", "s-direct")

	s.WaitSwitchable(s.ctx)
	made := makeTopics(s.ctx, t, s.Front())
	for range 6 {
		s.says("switch", "--mirror", "dc1", "--check", "--max-pause", "60s")
		backoff.Sleep(s.ctx, 300*time.Millisecond) // so that the checks meet topics of different ages
	}
	s.says("switch", "--mirror", "dc1", "--max-pause", "60s")
	for _, topic := range made() {
		require.NotEmpty(t, s.dump(s.Bootstrap(), topic, 0), topic)
	}

	s.Stop() // or it would mirror the new topic
	_, err = there.DeleteTopic(s.ctx, "s-gone")
	require.NoError(t, err)
	_, err = there.CreatePartitions(s.ctx, 1, "s-wide")
	require.NoError(t, err)
	s.create("s-new", 1, 5, nil) // the broker has grown s-wide by the time that it takes these
	s.send(s.producer(), "s-wide", 1, "late", 9)
	s.send(s.producer(), "s-plain", 0, "late", 7)
	s.send(s.producer(), "s-compacted", 0, "late", 1)
	all, _ := s.says("late", "list")
	require.Regexp(t, "(?s)^The source has 22 records.*s-gone-0: the topic was deleted", all)
	_, err = here.CreatePartitions(s.ctx, 1, "s-wide")
	require.NoError(t, err)
	until(s.ctx, t, "the new partition", func() bool {
		ends, err := here.ListEndOffsets(s.ctx, "s-wide")
		return err == nil && ends.Error() == nil && len(ends["s-wide"]) == 2
	})
	out, err := s.VerbCmd(s.ctx, "late", "append", "--all").CombinedOutput()
	require.Error(t, err)
	require.Regexp(t, "(?s)Appended 16 records.*s-compacted-0: the topic is compacted.*s-new-0: this cluster has no such topic",
		string(out))
	s.Launch()
	awaitMarkers(s.ctx, t, s.Bootstrap(), "s-plain")
	require.Len(t, s.dump(s.Bootstrap(), "s-plain", 0), 17)
	comesTo("Earlier runs have appended 16 records", "late", "list", "--regex", "s-(wide|plain)")
}

// makeTopics makes a topic with a record twice a second. end returns those whose record was acknowledged.
func makeTopics(ctx context.Context, t *testing.T, bootstrap string) (end func() []string) {
	cl := groupClient(t, bootstrap, kgo.UnknownTopicRetries(-1))
	going, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	var made []string
	wg.Go(func() {
		for i := 0; backoff.Sleep(going, 500*time.Millisecond); i++ {
			topic := fmt.Sprint("s-made-", i)
			if _, err := kadm.NewClient(cl).CreateTopic(ctx, 1, 1, nil, topic); err != nil {
				t.Log(topic, err)
			} else if err := cl.ProduceSync(ctx, &kgo.Record{Topic: topic, Value: []byte("x")}).FirstErr(); err != nil {
				t.Error(topic, err)
			} else {
				made = append(made, topic)
			}
		}
	})
	t.Cleanup(func() { cancel(); wg.Wait() })
	return func() []string { cancel(); wg.Wait(); require.NotEmpty(t, made); return made }
}
