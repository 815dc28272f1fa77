package cutover

import (
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/sites"
	"github.com/lockstep-kafka/lockstep/internal/verdict"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
)

// These are the paths of the admin API.
const (
	// PathSwitch takes a [Request] by POST, and answers with the [Report] once the attempt has begun or was refused. A
	// GET with the parameter mirror returns the [Report] of the newest attempt.
	PathSwitch = "/v1/switch"
	// PathCheck answers a GET with a [Check]. Its parameters are mirror, to, max_pause_ms, and back, source_lost or
	// discard_local set to true.
	PathCheck = "/v1/switch/check"
	// PathCancel takes a [Cancel] by POST, and answers with the [Report].
	PathCancel = "/v1/switch/cancel"
	// PathClusters answers a GET with the [Standing]. Only an installation at two sites has it.
	PathClusters = "/v1/clusters"
	// PathFollow is where the Lockstep that decides talks to the one in front of its source.
	PathFollow = "/v1/switch/follow"
)

// DefaultMaxPause is below the time after which the first stock clients give up or fill their queues.
const DefaultMaxPause = 5 * time.Second

// Request asks for a switch.
type Request struct {
	Mirror string `json:"mirror"`
	// To names the cluster that clients go to, in an installation at two sites. SourceLost then means the other one.
	To         string `json:"to,omitempty"`
	Back       bool   `json:"back,omitempty"`
	SourceLost bool   `json:"source_lost,omitempty"`
	// DestinationLost opens the front of an instance that can't read the ledger since its start, to the source.
	DestinationLost bool `json:"destination_lost,omitempty"`
	// Force goes on despite writers past the front, groups that are not in step, and gates that are not Firm.
	Force bool `json:"force,omitempty"`
	// AbortTransactions goes on without the transactions that don't end in time.
	AbortTransactions bool `json:"abort_transactions,omitempty"`
	// DiscardLocal goes back without the records that were written here.
	DiscardLocal   bool   `json:"discard_local,omitempty"`
	MaxPauseMillis int64  `json:"max_pause_ms,omitempty"` // 0 means DefaultMaxPause; SourceLost ignores it
	By             string `json:"by,omitempty"`

	along bool  // the switch of another wave takes this one along
	joint joint // at two sites
}

// Cancel gives an attempt up, unless it has been decided.
type Cancel struct {
	Mirror  string `json:"mirror"`
	Attempt int64  `json:"attempt"`
	To      string `json:"to,omitempty"` // as in [Request]
	By      string `json:"by,omitempty"`
}

// Level is a gate's result.
type Level string

// These are the levels.
const (
	OK      Level = "ok"
	Warning Level = "warning"
	No      Level = "no"
)

// Gate is one condition for a switch. One that is not OK comes from [GateOf].
type Gate struct {
	Name   string `json:"name"`
	Level  Level  `json:"level"`
	Text   string `json:"text"`
	Remedy string `json:"remedy,omitempty"`
	Firm   bool   `json:"firm,omitempty"` // Force doesn't pass this No
	// Passing says that this No ends by itself, so a switch waits for that.
	Passing bool `json:"passing,omitempty"`
	// Broken are the partitions without which a forced switch goes on.
	Broken []string `json:"broken,omitempty"`
	Measures
}

// GateOf tells the problems of one kind, which names the gate. Those that block must come first.
func GateOf(found ...problem.Problem) Gate {
	var causes, remedies []string
	for _, p := range found {
		causes, remedies = append(causes, p.Cause), append(remedies, p.ToDo())
	}
	g := Gate{Name: found[0].Kind, Level: Warning, Text: strings.Join(causes, "; "), Remedy: strings.Join(slices.Compact(remedies), "; ")}
	if found[0].Blocks {
		g.Level = No
	}
	return g
}

// Check says whether a switch would work now.
type Check struct {
	Mirror string `json:"mirror"`
	State  string `json:"state"` // FREE, ARMED, FENCED, HELD or POINTED
	Back   bool   `json:"back"`
	sites.Way
	At    time.Time `json:"at"`
	Gates []Gate    `json:"gates"`
	Ready bool      `json:"ready"`
	// PauseMillis estimates how long the fronts would be shut. It is absent unless Ready is set.
	PauseMillis int64  `json:"pause_ms,omitempty"`
	Waits       Waits  `json:"waits,omitzero"` // absent unless Ready is set
	Verdict     string `json:"verdict"`        // "Ready to switch: yes. …" or "Ready to switch: no, because …"
}

// Outcome says how an attempt has ended.
type Outcome string

// These are the outcomes.
const (
	Running  Outcome = "running"
	Switched Outcome = "switched"
	GivenUp  Outcome = "given_up"
	Refused  Outcome = "refused" // a gate said no, and nothing was changed
)

// Report describes one attempt.
type Report struct {
	Mirror  string `json:"mirror"`
	Attempt int64  `json:"attempt"`
	State   string `json:"state"`
	Back    bool   `json:"back"`
	sites.Way
	By      string    `json:"by,omitempty"`
	At      time.Time `json:"at"`
	Outcome Outcome   `json:"outcome"`
	// Why says why the attempt was given up or refused. While it runs, Why may say what keeps it from ending.
	Why   string `json:"why,omitempty"`
	Check *Check `json:"check,omitempty"`
	Steps []Step `json:"steps,omitempty"` // those that are done
	Doing string `json:"doing,omitempty"` // the step that is under way
	// PauseMillis is the time from the fence to the decision. It is absent if there was no fence or the time is unknown.
	PauseMillis int64    `json:"pause_ms,omitempty"`
	Clients     *Clients `json:"clients,omitempty"` // absent unless every front has reported
	Writers     []Writer `json:"writers,omitempty"`
	Data        string   `json:"data,omitempty"`  // a sentence about the records and groups that the new side has
	Watch       string   `json:"watch,omitempty"` // a sentence about what is watched from now on
	Warnings    []string `json:"warnings,omitempty"`
	Aborted     []string `json:"aborted,omitempty"` // the transactions that were left open
	Silent      []string `json:"silent,omitempty"`  // the instances whose fronts a switch from a lost source has not reached
	// ZeroLoss is what Data says about protected topics. Only the instance that drove a switch from a lost source has it.
	ZeroLoss *zeroloss.Report `json:"zero_loss,omitempty"`

	zeroLossText string // its part of Data
}

// Step is a step of an attempt with its duration.
type Step struct {
	Name   string `json:"name"`
	Millis int64  `json:"ms"`
}

// Clients says what the fronts' clients saw.
type Clients struct {
	Connections       int   `json:"connections"`
	Moved             int   `json:"moved"`
	LongestWaitMillis int64 `json:"longest_wait_ms"`
	Unread            int   `json:"unread_answers"`
}

// Writer describes the writes to one topic that went past the fronts.
type Writer struct {
	Topic     string  `json:"topic"`
	Offsets   int64   `json:"offsets"`
	Rate      float64 `json:"rate"`                // offsets a second
	Producers []int64 `json:"producers,omitempty"` // only idempotent producers have an id
}

// Clusters gives access to a mirror's two clusters, with Lockstep's own logins.
type Clusters struct {
	Mirror              string
	Source, Destination *kgo.Client
	// Topic and Group report whether the mirror selects a name. Group is nil if the mirror leaves groups alone.
	Topic, Group func(name string) bool
	// Whole is Topic for the mirror together with its waves.
	Whole func(topic string) bool
	// Progress measures how the mirror gets on. [Service.SetMirrors] sets it.
	Progress func() verdict.Progress
	// Restarts reports whether a STOPPED partition starts again by itself. [Service.SetMirrors] sets it too.
	Restarts func(*ledger.Partition) bool
}
