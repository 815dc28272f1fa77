package cli

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
)

type switchRun struct {
	out, progress string
	code          int
	requests      []string
}

// runSwitch runs the verb against an admin API that responds from a list, the last entry for ever. nil drops the connection. If interrupt
// is set, Ctrl-C comes before the first response.
func runSwitch(t *testing.T, flags string, interrupt bool, list ...any) (r switchRun) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var mu sync.Mutex // each connection has its own goroutine
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		mu.Lock()
		defer mu.Unlock()
		body, _ := io.ReadAll(req.Body)
		r.requests = append(r.requests, req.Method+" "+req.URL.String()+" "+string(body))
		if interrupt {
			cancel()
		}
		answer := list[min(len(r.requests), len(list))-1]
		if answer == nil {
			panic(http.ErrAbortHandler)
		}
		_ = json.NewEncoder(w).Encode(answer)
	}))
	var out, progress bytes.Buffer
	cmd := rootCommand()
	cmd.SetOut(&out)
	cmd.SetErr(&progress)
	cmd.SetArgs(strings.Fields("switch --mirror dc1 --admin " + srv.URL + " " + flags))
	r.code = exitCode(cmd.ExecuteContext(ctx))
	srv.Close()
	r.out, r.progress = strings.ReplaceAll(out.String(), srv.URL, "URL"), progress.String()
	return r
}

func attemptIn(state string, outcome switchover.Outcome, why string) switchover.Report {
	return switchover.Report{Mirror: "dc1", Attempt: 4, State: state, Outcome: outcome, Why: why}
}

func TestSwitchCheck(t *testing.T) {
	check := switchover.Check{Verdict: "Ready to switch: no, because it is paused.", Gates: []switchover.Gate{
		{Name: "source", Level: switchover.OK, Text: "it\x1b\nanswers"},
		{
			Name:     "partitions",
			Level:    switchover.No,
			Text:     "it is paused",
			Remedy:   "run `lockstep resume --all`",
			Commands: problem.Commands{problem.Run("resume --all")},
		},
	}}
	r := runSwitch(t, "--check --back --discard-local", false, check)
	require.Equal(t, exitFailed, r.code)
	require.Equal(t, []string{"GET /v1/switch/check?back=true&discard_local=true&max_pause_ms=5000&mirror=dc1 "}, r.requests)
	const objection = "Ready to switch: no, because it is paused.\n✗ partitions: it is paused. To do: run `lockstep resume --all --admin URL`.\n"
	require.Equal(t, objection+"--wide shows the checks that have passed.\n", r.out)
	require.Equal(t, objection+"✓ source: it  answers.\n", runSwitch(t, "--check --wide", false, check).out)
	require.Equal(t, exitFailed, runSwitch(t, "--check --json", false, check).code)
	require.Zero(t, runSwitch(t, "--check", false, switchover.Check{Ready: true}).code)
}

func TestSwitchReport(t *testing.T) {
	fenced := attemptIn("FENCED", switchover.Running, "")
	done := attemptIn("FREE", switchover.Switched, "")
	fenced.CurrentStep = "stop"
	done.Back = true
	done.PauseMillis = 1200
	done.Monitoring = "The ends are watched"
	done.Steps = []switchover.Step{{Name: "fence", Millis: 200}, {Name: "stop", Millis: 1000}}
	done.Clients = &switchover.ClientStats{Connections: 9, Moved: 8, LongestWaitMillis: 1100}
	r := runSwitch(t, "--back --max-pause 2s", false, fenced, nil, nil, fenced, done)
	require.Zero(t, r.code)
	require.Contains(t, r.requests[0], `POST /v1/switch {"mirror":"dc1","back":true,"max_pause_ms":2000,`)
	require.Equal(t, "Waiting until every copy is complete\n", r.progress)
	require.Equal(t, `Switched: the clients of dc1 are on the source.
Clients were held back for 1.2s. 8 of 9 connections moved, and the longest wait was 1.1s. The rest had not reached a broker yet, so they did not have to move.
The ends are watched.
`, r.out)
	require.Equal(t, r.out+"Steps: fence 200ms, failover 1s.\n", runSwitch(t, "--wide", false, done).out)

	var decoded switchover.Report
	require.NoError(t, json.Unmarshal([]byte(runSwitch(t, "--json", false, fenced, done).out), &decoded))
	require.Equal(t, done, decoded)
}

func TestSwitchOutcomes(t *testing.T) {
	running := attemptIn("HELD", switchover.Running, "")
	done := attemptIn("POINTED", switchover.Switched, "")
	later, writer := done, attemptIn("FREE", switchover.GivenUp, "somebody writes")
	later.Attempt++
	writer.Writers = []switchover.DirectWrites{{Topic: "orders", Offsets: 3, Rate: 30}}
	for _, c := range []struct {
		flags   string
		answers []any
		code    int
		want    string
	}{
		{"", []any{done}, 0, "because an instance did not report it"},
		{"", []any{attemptIn("FREE", switchover.Refused, "it lags")}, exitFailed, "Refused: it lags. Nothing was changed."},
		{
			"",
			[]any{running, writer},
			exitFailed,
			"Given up: somebody writes. The clients of dc1 stay on the source.\n✗ Topic orders grew by 3 offsets (30.0 a second) past the front.",
		},
		{"", []any{nil}, exitTimedOut, "not known"},
		{"", []any{running, later}, exitTimedOut, "another attempt has begun"},
		{"--timeout 200ms", []any{running}, exitTimedOut, "not known"},
	} {
		r := runSwitch(t, c.flags, false, c.answers...)
		require.Equal(t, c.code, r.code, c.want)
		require.Contains(t, r.out+r.progress, c.want)
	}
	for _, flags := range []string{"--mirror=", "--back --source-lost", "--discard-local", "--max-pause 0", "--timeout -1s"} {
		r := runSwitch(t, flags, false, done)
		require.Equal(t, exitUsage, r.code, flags)
		require.Empty(t, r.requests)
	}
}

func TestSwitchInterrupted(t *testing.T) {
	running := attemptIn("FENCED", switchover.Running, "")
	r := runSwitch(t, "", true, running, running, attemptIn("FREE", switchover.GivenUp, "cancelled"))
	require.Equal(t, exitFailed, r.code)
	require.Contains(t, r.requests[1], `POST /v1/switch/cancel {"mirror":"dc1","attempt":4,`)
	require.Contains(t, r.out, "stay on the source")

	r = runSwitch(t, "", true, running, attemptIn("POINTED", switchover.Switched, ""))
	require.Zero(t, r.code)
	require.Contains(t, r.progress, "too late")
}
