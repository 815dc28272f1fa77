package cli

import (
	"context"
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/status/monitor"
	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
)

func overviewOf(s verdict.State, troubles ...problem.Problem) *monitor.Overview {
	return &monitor.Overview{Verdict: &verdict.Result{Verdict: verdict.Verdict{State: s, Text: "the verdict"}, Troubles: troubles}}
}

func TestStatusExitCodes(t *testing.T) {
	for state, want := range map[verdict.State]int{
		verdict.Ready:      0,
		verdict.NotNow:     4,
		verdict.SourceGone: 5,
		verdict.FailedOver: 6,
		verdict.Unknown:    7,
		"newer":            7,
	} {
		url, _ := answers(t, overviewOf(state))
		for flags, want := range map[string]int{"": 0, "--json": 0, "--check": want, "--check --json": want} {
			out, code := runCLI(t, strings.Fields("status --admin "+url+" "+flags)...)
			require.Equal(t, want, code, "%s %s", state, flags)
			require.Regexp(t, `^the verdict\n|"text": "the verdict"`, out)
		}
	}
	for _, flags := range []string{"--watch --check", "--watch --interval 0s"} {
		_, code := runCLI(t, strings.Fields("status "+flags)...)
		require.Equal(t, exitUsage, code)
	}
}

func TestStatusOfAnOlderRelease(t *testing.T) {
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == monitor.PathOverview {
			w.WriteHeader(http.StatusNotFound)
		}
		_, _ = w.Write([]byte(`{"partitions": [{}, {}]}`))
	}))
	defer srv.Close()
	out, code := runCLI(t, "status", "--admin", srv.URL)
	require.Zero(t, code)
	require.Regexp(t, `(?s)^Not known: .*older release.*None of the 2 partitions`, out)
}

func TestStatusNamesCauseAndCommand(t *testing.T) {
	url, _ := answers(t, overviewOf(verdict.NotNow, problem.Problem{
		Blocks:  true,
		Title:   "2 partitions FAILED",
		Count:   2,
		Where:   []string{"a-0"},
		Cause:   "no\x1b[2J\nway",
		Command: problem.Run("recover --all"),
	}))
	out, _ := runCLI(t, "status", "--check", "--admin", url)
	require.Contains(t, out,
		"the verdict\n\n✗ 2 partitions FAILED (a-0, …)\n  Cause: no [2J way\n  $ lockstep recover --all --admin "+url+"\n")
}

func TestWatchOutlastsAnOutage(t *testing.T) {
	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	var asked atomic.Int32
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		switch asked.Add(1) {
		case 2:
			w.WriteHeader(http.StatusBadGateway)
		case 4:
			interrupt()
		default:
			_ = json.NewEncoder(w).Encode(overviewOf(verdict.Ready))
		}
	}))
	defer srv.Close()
	var out strings.Builder
	cmd := rootCommand()
	cmd.SetOut(&out)
	cmd.SetArgs([]string{"status", "--watch", "--interval", "100ms", "--admin", srv.URL})
	require.NoError(t, cmd.ExecuteContext(ctx))
	require.Regexp(t, `^\S* the verdict\n\S+ Not known: .*502.*\n\S* the verdict\n$`, out.String())
	require.Equal(t, "\x1b[H\x1b[Jtwo rows\none\n", renderFrame([]string{"two rows", "one", "cut"}, 5, 4))
}

func TestAWavesLineClaimsOnlyWhatIsKnown(t *testing.T) {
	o := overviewOf(verdict.Ready)
	o.Waves = []monitor.Wave{
		{
			Name:        "far",
			Mirror:      "dc1",
			On:          "old",
			To:          "new",
			Copy:        monitor.Copied,
			LossSeconds: 42,
			LossRecords: 7,
			AtLeast:     true,
			CanMove:     monitor.No,
			Why:         "it\nlags",
		},
		{Name: "dc1", Mirror: "dc1", Copy: monitor.Copied, LossSeconds: -1, LossRecords: -1, CanMove: monitor.NotKnown},
	}
	url, _ := answers(t, o)
	out, _ := runCLI(t, "status", "--check", "--admin", url)
	require.Equal(t, `the verdict

WAVE            ON       LAG                       REFUSED  COULD MOVE
far             old      42 s, at least 7 records  -        no: it lags
dc1 (the rest)  unknown  unknown                   -        not known
`, out)
}
