package switchover

import (
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/switchover/sites"
	"github.com/lockstep-kafka/lockstep/internal/waves"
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
	// PathLogins takes a [Request] by POST. It has the clients' logins tried, and then answers with the [Check].
	PathLogins = "/v1/switch/logins"
	// PathCancel takes a [Cancel] by POST, and answers with the [Report].
	PathCancel = "/v1/switch/cancel"
	// PathClusters answers a GET with the [Sites]. Only an installation at two sites has it.
	PathClusters = "/v1/clusters"
	// PathWaves answers a GET with the [Proposals]. The parameter mirror leaves out all others.
	PathWaves = "/v1/waves"
	// PathWatch takes a [Watch] by POST, and answers likewise.
	PathWatch = "/v1/waves/watch"
	// PathFollow is where the Lockstep that decides talks to the one in front of its source.
	PathFollow = "/v1/switch/follow"
)

// DefaultMaxPause is below the time after which the first stock clients give up or fill their queues.
const DefaultMaxPause = 5 * time.Second

// Request asks for a switch.
type Request struct {
	Mirror string `json:"mirror"`
	// To names the cluster that clients go to, and SourceLost then means the other one. Without To they go to the second cluster,
	// or with Back to the first. DestinationLost is the older spelling of the first cluster together with SourceLost.
	To              string `json:"to,omitempty"`
	Back            bool   `json:"back,omitempty"`
	SourceLost      bool   `json:"source_lost,omitempty"`
	DestinationLost bool   `json:"destination_lost,omitempty"`
	// Force goes on despite writers past the front, groups that are not in step, and gates that are not Firm.
	Force bool `json:"force,omitempty"`
	// AbortTransactions goes on without the transactions that don't end in time.
	AbortTransactions bool `json:"abort_transactions,omitempty"`
	// DiscardLocal goes back without the records that were written here.
	DiscardLocal   bool   `json:"discard_local,omitempty"`
	MaxPauseMillis int64  `json:"max_pause_ms,omitempty"` // 0 means DefaultMaxPause; SourceLost ignores it
	By             string `json:"by,omitempty"`
}

// Move is what a [Request] means, in whichever spelling it came.
type Move struct {
	Mirror, By                             string
	To                                     sites.Cluster
	Lost                                   bool // the other cluster is gone
	Force, AbortTransactions, DiscardLocal bool
	MaxPause                               time.Duration // for which the fronts may be shut
}

// Cancel gives an attempt up, unless it has been decided.
type Cancel struct {
	Mirror  string `json:"mirror"`
	Attempt int64  `json:"attempt"`
	To      string `json:"to,omitempty"` // as in [Request]
	By      string `json:"by,omitempty"`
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
	Verdict     string `json:"verdict"`        // it begins with [Yes], or with "Ready to switch: no, because …"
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
	// Commands are those that its sentences name. They are not stored.
	Commands problem.Commands `json:"commands,omitempty"`
	// ZeroLoss is what Data says about protected topics. Only the instance that drove a switch from a lost source has it.
	ZeroLoss *zeroloss.Report `json:"zero_loss,omitempty"`
	// Refused names the clients that the new side refuses, and Awaited counts the logins that have yet to come there. Both are as of
	// the question, and are never stored.
	Refused []problem.Problem `json:"refused_clients,omitempty"`
	Awaited int               `json:"awaited_logins,omitempty"`

	ZeroLossText string `json:"-"` // its part of Data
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

// Waits estimates how long clients with stock settings would get nothing done.
type Waits struct {
	ProducersMillis     int64 `json:"producers_ms"`
	ConsumersMillis     int64 `json:"consumers_ms"`               // members of groups
	TransactionalMillis int64 `json:"transactional_ms,omitempty"` // absent if no transactional id is known
}

// Watch begins or ends the watch of a mirror's fronts, or of all if it names none. A source with several mirrors or waves is
// always watched.
type Watch struct {
	Mirror string `json:"mirror"`
	On     bool   `json:"on"`
}

// Proposals has one entry for each mirror that has a front.
type Proposals struct {
	Mirrors []Proposal `json:"mirrors"`
}

// Proposal says in which waves a mirror's clients could move. It has no plan unless Watching is set.
type Proposal struct {
	Mirror   string    `json:"mirror"`
	Watching bool      `json:"watching"`
	Since    time.Time `json:"since,omitzero"`
	At       time.Time `json:"at"`
	Warnings []string  `json:"warnings,omitempty"` // what the plan may lack
	waves.Plan
}

// Sites describes both clusters as one instance sees them.
type Sites struct {
	Clusters [2]Site  `json:"clusters"`
	InUse    string   `json:"in_use"`
	Apart    []string `json:"apart,omitempty"` // the waves whose clients are on the other cluster
	// Disputed says that each cluster was put in use without the other's knowledge. No front moves until an operator decides.
	Disputed bool   `json:"disputed"`
	Shut     string `json:"shut,omitempty"` // why this instance's front shows neither
}

// Other returns the name of the cluster that is not InUse.
func (s Sites) Other() string {
	if s.Clusters[0].Name == s.InUse {
		return s.Clusters[1].Name
	}
	return s.Clusters[0].Name
}

// On returns the name of the cluster that has the clients of the mirror, or of a wave.
func (s Sites) On(mirror string) string {
	if slices.Contains(s.Apart, mirror) {
		return s.Other()
	}
	return s.InUse
}

// Site is one cluster's part of [Sites].
type Site struct {
	Name     string    `json:"name"`
	Readable bool      `json:"readable"`        // this instance reads its ledger
	Served   time.Time `json:"served,omitzero"` // a front showed it then, and at most a few seconds longer
	// Claimed is when it was put in use with --lost, unless the other cluster's ledger has heard of that.
	Claimed time.Time `json:"claimed,omitzero"`
	// FailedOver says that this claim, or one just before it, is what brought the clients here.
	FailedOver bool `json:"failed_over,omitempty"`
	// Silent are the instances whose fronts have not followed since clients were last moved to it with --lost.
	Silent []string `json:"silent,omitempty"`
	// Emptied says that its ledger lacks what the other one has heard from it, so the ledger or the whole cluster was replaced.
	Emptied bool `json:"emptied,omitempty"`
	// Unfenced says that the clients have left it without a fence, and that nobody has asked for a failback since.
	Unfenced bool `json:"unfenced"`
}
