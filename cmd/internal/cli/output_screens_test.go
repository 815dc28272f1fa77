package cli

import (
	"errors"
	"fmt"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/jedib0t/go-pretty/v6/text"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/world"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
)

// A command's output fits a terminal of 80 columns. It needs a few lines if all is well, and little more than a screen otherwise.
const (
	columnsOfScreen = 80
	linesIfWell     = 8
	linesInTrouble  = 30
)

// onScreen runs a command line at a terminal. It returns what a person sees after the progress.
func onScreen(t testing.TB, width int, args ...string) (out string, code int) {
	t.Helper()
	cmd := rootCommand()
	answer := &screen{width: width}
	progress := &screen{width: width}
	cmd.SetOut(answer)
	cmd.SetErr(progress)
	cmd.SetArgs(args)
	err := cmd.ExecuteContext(t.Context())
	if err != nil && !errors.As(err, new(*reportedError)) {
		answer.WriteString(wrapLines("lockstep: "+err.Error(), width) + "\n")
	}
	requireFits(t, progress.String(), width)
	return answer.String(), exitCode(err)
}

var (
	// loneCommand matches a line that has nothing but a command, which may be of any length.
	loneCommand = regexp.MustCompile("^ *(\\$ .*|\\(?`[^`]*`\\S*)$")
	// privateWords are for Lockstep's code, and mean nothing to an operator.
	privateWords = regexp.MustCompile(`(?i)\b(spans?|generations?|shadows?|pairs?|LM[EO]|stamp(s|ed)?|bump|gates?|context deadline|lockstep (stop|start))\b`)
)

func requireFits(t testing.TB, out string, width int) {
	t.Helper()
	require.NotRegexp(t, privateWords, out)
	for line := range strings.SplitSeq(strings.ReplaceAll(out, "\r", "\n"), "\n") {
		require.True(t, text.StringWidth(line) <= width || loneCommand.MatchString(line), "too wide: %s\n%s", line, out)
		require.Zero(t, strings.Count(line, "`")%2, "a command is broken: %s\n%s", line, out)
	}
}

// shows runs a command line at a terminal. The output must begin with result, and have at most so many lines.
func (s *site) shows(line string, code, lines int, result string) {
	s.t.Helper()
	out, got := onScreen(s.t, columnsOfScreen, append(strings.Fields(line), "--config", s.path)...)
	s.t.Logf("$ lockstep %s\n%s", line, out)
	require.Regexp(s.t, "^"+result, strings.Join(strings.Fields(out), " "), line)
	require.Equal(s.t, code, got, line)
	require.LessOrEqual(s.t, strings.Count(out, "\n"), lines, line)
	requireFits(s.t, out, columnsOfScreen)
}

// crowd makes topics of 3 records each, and a group for each topic.
func (s *site) crowd(n int) (topics []string) {
	for i := range n {
		topics = append(topics, fmt.Sprintf("t-orders.%02d", i))
		s.src.create(topics[i], 3)
		var offsets kadm.Offsets
		offsets.AddOffset(topics[i], 0, 2, -1)
		require.NoError(s.t, s.src.adm.CommitAllOffsets(s.t.Context(), fmt.Sprint("billing-", i), offsets))
	}
	return topics
}

func TestEveryOutputFitsAScreen(t *testing.T) {
	t.Parallel()
	for _, n := range []int{6, 36} {
		t.Run(fmt.Sprint("a good day with ", n), func(t *testing.T) {
			onSite(t, func(t *world.World, s *site) { aGoodDay(t, s, n) })
		})
		t.Run(fmt.Sprint("a bad day with ", n), func(t *testing.T) {
			onSite(t, func(t *world.World, s *site) { aBadDay(t, s, n) })
		})
	}
}

func aGoodDay(t *world.World, s *site, n int) {
	s.crowd(n)
	all := fmt.Sprintf("%d partitions of %[1]d topics", n)
	s.shows("check --offline", 0, linesIfWell, "The file is valid")
	s.shows("check", 0, linesIfWell, "Ready to serve")
	s.start()
	s.ready(n)
	s.comesTo("describe --groups", 0, fmt.Sprintf("^%d groups are in step", n))
	for line, result := range map[string]string{
		"status":                       "Ready to fail over",
		"list":                         "Lockstep has 1 mirror, with " + all,
		"instances":                    "Lockstep has 1 instance: 1 live",
		"describe":                     all + " are MIRRORING",
		"describe --topic t-orders.01": "Partition t-orders.01-0 is MIRRORING",
		"describe --groups":            fmt.Sprint(n, " groups are in step"),
		"groups sync --all":            fmt.Sprint(n, " groups are in step"),
		"verify":                       "Both sides are equal",
		"acls --mirror dc1":            "The destination has the ACLs",
		"diverged":                     "Lockstep hides no diverged",
		"recover --all":                "Recovered",
	} {
		s.shows(line, 0, linesIfWell, result)
	}
	s.shows("set --mirror dc1 --unclean-leader-election false", 0, 1, "The support for unclean leader elections is off")
	s.shows("ledger export --output "+filepath.Join(t.TempDir(), "l"), 0, linesIfWell, "Exported the ledger")
	s.shows("ledger rebuild", 0, 1, "No partition is lost")
	s.shows("pause --all", 0, linesIfWell, "Paused: .* "+all)
	s.shows("resume --all", 0, linesIfWell, "Resumed: .* "+all)
	s.shows("failover --all", 0, linesIfWell, "Failed over: clients can write to "+all+` through Lockstep\. Nothing is missing`)
	s.shows("late", 0, linesIfWell, "The source has no diverged records")
	s.shows("failback --all --dry-run", 0, linesIfWell, "A failback here hides nothing")
	s.shows("failback --all", 0, linesIfWell, "Mirroring again: .* No record had diverged")

	s.end()
	s.saveWithFront()
	s.start()
	s.comesTo("switch --mirror dc1 --check", 0, "^Ready to switch: yes")
	s.shows("switch --mirror dc1 --check", 0, linesInTrouble, "Ready to switch: yes")
	s.shows("switch --mirror dc1 --max-pause 60s", 0, linesInTrouble, "Switched: ")
	s.shows("delete --mirror dc1", 0, linesIfWell, "Deleted: ")
}

func aBadDay(t *world.World, s *site, n int) {
	topics := s.crowd(n)
	all := fmt.Sprintf("%d partitions of %[1]d topics", n)
	s.start()
	s.ready(n)
	s.shows("resume --all --timeout 0s", exitFailed, linesInTrouble, "lockstep: resume is refused")

	// A failover leaves records behind, and a failback hides the records that clients have written since.
	s.says("pause --all", 0, "^Paused")
	for _, topic := range topics {
		s.src.write(topic, 0, 2)
	}
	s.comesTo("describe", 0, fmt.Sprintf("The lag is %d offsets", 2*n))
	s.shows("describe", 0, linesInTrouble, all+" are PAUSED")
	s.shows("status", 0, linesInTrouble, "Not ready to fail over: ")
	s.shows("verify --caught-up", exitFailed, linesInTrouble, "The two sides differ in t-orders.00-0")
	s.shows("failover --all --now", 0, linesInTrouble, fmt.Sprintf("Failed over: .* Not here: at least %d offsets", 2*n))
	s.shows("late", 0, linesInTrouble, fmt.Sprintf("The source has %d records", 2*n))
	s.shows("late export --all --output "+filepath.Join(t.TempDir(), "l"), 0, linesIfWell, fmt.Sprintf("Exported %d records", 2*n))
	client := fakekafka.ClientAt(t, []string{siteListener}, kgo.DisableIdempotentWrite())
	var records []*kgo.Record
	for _, topic := range topics {
		records = append(records, &kgo.Record{Topic: topic, Value: []byte("only here")})
	}
	require.NoError(t, client.ProduceSync(t.Context(), records...).FirstErr())
	s.shows("failback --all --dry-run",
		0, linesInTrouble, fmt.Sprintf(`A failback here hides %d offsets .* \$ lockstep failover --all$`, n))
	s.shows("failback --all", 0, linesInTrouble, fmt.Sprintf("Mirroring again: .* %d offsets that the source does not have were hidden", n))
	s.shows("diverged", 0, linesInTrouble, fmt.Sprintf("Lockstep hides %d diverged records", n))

	// The destination refuses all records.
	s.comesTo("status --check", 0, `^Ready to fail over: [^\n]*\(0 records\)`)
	ids := map[[16]byte]bool{}
	for _, topic := range topics {
		ids[s.dst.TopicInfo(topic).TopicID] = true
	}
	s.dst.ControlKey(int16(kmsg.Produce), func(r kmsg.Request) (kmsg.Response, error, bool) {
		s.dst.KeepControl()
		resp, mirrored := r.ResponseKind().(*kmsg.ProduceResponse), false
		for _, topic := range r.(*kmsg.ProduceRequest).Topics {
			mirrored = ids[topic.TopicID] || strings.HasPrefix(topic.Topic, "t-")
			resp.Topics = append(resp.Topics, kmsg.ProduceResponseTopic{
				Topic:      topic.Topic,
				TopicID:    topic.TopicID,
				Partitions: []kmsg.ProduceResponseTopicPartition{{ErrorCode: kerr.InvalidRecord.Code}},
			})
		}
		return resp, nil, mirrored
	})
	for _, topic := range topics {
		s.src.write(topic, 0, 1)
	}
	s.comesTo("status --check", exitNotNow, fmt.Sprintf("^Not ready to fail over: %d partitions FAILED", n))
	s.shows("status", 0, linesInTrouble, "Not ready to fail over: ")
	s.shows("describe", 0, linesInTrouble, "("+all+` are FAILED|\d+ partitions of \d+ topics: .*FAILED)`) // each retry is MIRRORING
	s.shows("list", 0, linesInTrouble, "Lockstep has 1 mirror")
	s.shows("switch --mirror dc1 --check", exitFailed, linesInTrouble, "Ready to switch: no")

	s.src.Close()
	s.comesTo("status --check", exitSourceGone, "^Source unreachable")
	s.shows("status", 0, linesInTrouble, "Source unreachable")
	out, _ := s.run("status")
	require.Contains(t, out, "compare the destination topic's configs",
		"a partition has the same advice when it is FAILED and when it is tried again")
	s.shows("describe --groups", 0, linesInTrouble, `When the source was last heard, \d+ .*in step`)
	s.shows("check", exitFailed, linesInTrouble, "Not ready to serve")
	s.dst.ControlKey(int16(kmsg.OffsetForLeaderEpoch), func(r kmsg.Request) (kmsg.Response, error, bool) { // a failover writes nothing, but it asks
		s.dst.KeepControl()
		resp := r.ResponseKind().(*kmsg.OffsetForLeaderEpochResponse)
		for _, topic := range r.(*kmsg.OffsetForLeaderEpochRequest).Topics {
			resp.Topics = append(resp.Topics, kmsg.OffsetForLeaderEpochResponseTopic{
				Topic:      topic.Topic,
				Partitions: []kmsg.OffsetForLeaderEpochResponseTopicPartition{{ErrorCode: kerr.TopicAuthorizationFailed.Code}},
			})
		}
		return resp, nil, true
	})
	s.shows("failover --all", exitFailed, linesInTrouble, "The failover has failed for all selected partitions")
}
