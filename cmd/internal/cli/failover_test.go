package cli

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/control"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/repair/latenote"
)

// Whatever keeps a partition from being complete is named in the verdict.
func TestLeftBehind(t *testing.T) {
	for want, change := range map[string]func(*control.Partition){
		"Nothing is missing: the source was asked at 2023-11-14T22:13:20Z": func(*control.Partition) {},
		"Not here: at least 2 offsets of the source.":                      func(p *control.Partition) { p.LastFailover.SourceEnd = 9 },
		"Not here: at least 5 offsets of the source.": func(p *control.Partition) {
			p.Diverged = &latenote.Count{Offsets: 5}
		},
		"Not here: old records that the destination's retention has deleted": func(p *control.Partition) { p.LastFailover.Trimmed = true },
		"Not here: 1 open transaction.": func(p *control.Partition) {
			p.LastFailover.Open = []epoch.Txn{{}}
		},
		"This may be missing: what the source acknowledged after 2023-11-14T22:13:20Z": func(p *control.Partition) {
			p.LastFailover.Asked = false
		},
		"This may be missing: parts of the last transactions in 1 partition.": func(p *control.Partition) {
			p.LastFailover.Part = true
		},
		"This may be missing: values of keys in 1 compacted partition.": func(p *control.Partition) {
			p.MayLackValues = true
		},
		"This may be missing: records of 1 partition that could not be compared": func(p *control.Partition) {
			p.LastFailover.Why = "FAILED"
		},
		"This may be missing: the newest records of 1 partition,": func(p *control.Partition) { p.LastFailover = nil },
	} {
		r := result(true, false)
		o := &r.Partitions[0]
		o.LastFailover = &ledger.Left{Offset: 7, SourceEnd: 7, Asked: true, Heard: time.Unix(1_700_000_000, 0)}
		change(&o.Partition)
		r.FailoverReport = &control.FailoverReport{Complete: o.CheckCompleteness().Complete}
		got := summariseFailover(r).describeLoss()
		require.True(t, strings.HasPrefix(got, want), "want %q, got %q", want, got)
		require.Equal(t, r.Complete, failoverRow(*o)[9] == "0", "left behind is 0 only when that is known: %s", want)
	}
}

// A partition that never caught up has no time, although the source responded during the failover.
func TestLeftBehindWithoutATime(t *testing.T) {
	r := result(true, false)
	r.Partitions[0].LastFailover = &ledger.Left{Offset: 7, SourceEnd: 9, Asked: true}
	r.FailoverReport = &control.FailoverReport{Writers: map[string]ledger.WriteActivity{"orders": {}}}
	require.Equal(t, "Not here: at least 2 offsets of the source; what was written to orders on the source after the failover.",
		summariseFailover(r).describeLoss())
}

func TestFailoverShowsProgress(t *testing.T) {
	behind := func(n int64) *control.Result {
		r := result(false, false)
		r.Partitions[0].Outcome, r.Partitions[0].CatchingUp = control.OutcomeWaiting, true
		r.FailoverReport = &control.FailoverReport{
			Behind:  n,
			Writers: map[string]ledger.WriteActivity{"orders": {Rate: 250.2, Producers: []int64{7}}},
		}
		return r
	}
	url, got := answers(t, behind(3000), behind(12), result(true, false))
	out, code := runCLI(t, "failover", "--regex", "o.*", "--admin", url)
	require.Zero(t, code, out)
	require.Contains(t, out, "run `lockstep failover --regex 'o.*' --now --admin "+url+"`.\n"+
		"Topic orders is still being written to on the source, at about 250 records a second, by producer id 7.\n"+
		"0 of 1 partition failed over; 3000 offsets to go\n0 of 1 partition failed over; 12 offsets to go\n")
	require.False(t, (*got)[0].Now)
}

func TestWhatPeopleType(t *testing.T) {
	for typed, verb := range map[string]control.Verb{
		"failover": control.Failover,
		"stop":     control.Failover,
		"promote":  control.Failover,
		"failback": control.Failback,
		"start":    control.Failback,
	} {
		url, got := answers(t, result(true, false))
		out, code := runCLI(t, typed, "--all", "--admin", url)
		require.Zero(t, code, out)
		require.Equal(t, verb, (*got)[0].Verb)
	}
	want, _ := runCLI(t, "version")
	out, code := runCLI(t, "--version")
	require.Zero(t, code)
	require.Equal(t, want, out)
	for _, line := range []string{"diverged --config none.yaml", "diverged --config none.yaml list", "late -c none.yaml export --all"} {
		out, code := runCLI(t, strings.Fields(line)...)
		require.Equal(t, exitFailed, code, line)
		require.Contains(t, out, "none.yaml", line)
	}
	for _, line := range []string{"late append", "late apend --all", "late --regex ("} {
		_, code := runCLI(t, strings.Fields(line)...)
		require.Equal(t, exitUsage, code, line)
	}
}

func TestHintsAreCompleteCommands(t *testing.T) {
	for _, c := range []struct {
		flags      []string
		hint, want string
	}{
		{nil, "list", "list --config lockstep.yaml"},
		{[]string{"-c", "it's here.yaml"}, "recover --topic t", `recover --topic t --config 'it'\''s here.yaml'`},
		{[]string{"--admin", "a:1", "--token-file", "k"}, "list", "list --admin a:1 --token-file k"},
		{[]string{"--admin", "a:1", "-c", "x"}, "late list --all", "late list --all --config x"},
		{[]string{"-c", "x"}, "check --config y", "check --config y"},
		{[]string{"-c", "x"}, "version", "version"},
	} {
		cmd, _, err := rootCommand().Find([]string{"status"})
		require.NoError(t, err)
		require.NoError(t, cmd.ParseFlags(c.flags))
		require.Equal(t, "run `lockstep "+c.want+"`", withFlags(cmd, problem.Say("run %s", problem.Run(c.hint))))
	}
	url, _ := answers(t, control.Error{Kind: control.NotFound, Cause: "no"}.Advise("%s shows them", problem.Run("list")))
	out, _ := runCLI(t, "stop", "--all", "--admin", url)
	require.Contains(t, out, "`lockstep list --admin "+url+"`")
}

func TestVerdictMindsTheGroups(t *testing.T) {
	r := result(true, false)
	r.FailoverReport = &control.FailoverReport{Complete: true}
	r.Groups = &control.GroupReport{NotInSync: 1}
	require.Regexp(t, "^No record is missing: .* Some groups may read records again", summariseFailover(r).describeLoss())
}
