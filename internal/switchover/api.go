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
	// PathSwitch accepts a [Request] by POST, and responds with the [Report] once the switch has begun or was refused. A GET with the
	// parameter mirror returns the [Report] of the newest attempt to switch.
	PathSwitch = "/v1/switch"
	// PathCheck responds to a GET with a [Check]. The parameters are mirror, to and max_pause_ms, and the booleans back, source_lost and
	// discard_local.
	PathCheck = "/v1/switch/check"
	// PathLogins accepts a [Request] by POST. Lockstep tries the clients' logins at the destination, and then responds with the [Check].
	PathLogins = "/v1/switch/logins"
	// PathCancel accepts a [CancelRequest] by POST, and responds with the [Report].
	PathCancel = "/v1/switch/cancel"
	// PathClusters responds to a GET with the [Sites]. The path exists only in an installation at two sites.
	PathClusters = "/v1/clusters"
	// PathWaves responds to a GET with the [Proposals]. The parameter mirror limits the response to one mirror.
	PathWaves = "/v1/waves"
	// PathWatch accepts a [WatchRequest] by POST, and responds with the [Proposals].
	PathWatch = "/v1/waves/watch"
	// PathFollow is for requests between two Lockstep installations, one for each cluster. The installation that runs a switch posts to
	// this path of the other installation, so that both take part in the switch.
	PathFollow = "/v1/switch/follow"
)

// DefaultMaxPause is how long a switch may make clients wait by default. The limit is short enough that no client with default settings
// gives up or fills its queue.
const DefaultMaxPause = 5 * time.Second

// Request is the body of the admin API's request to switch a mirror's clients to the other cluster.
type Request struct {
	Mirror string `json:"mirror"`
	// To names the cluster that the clients move to. SourceLost then means that the cluster which they leave is lost.
	//
	// If To is empty, the clients move to the second cluster in the configuration. Either Back or the older flag DestinationLost moves them
	// to the first cluster instead. DestinationLost also declares the second cluster lost.
	To              string `json:"to,omitempty"`
	Back            bool   `json:"back,omitempty"`
	SourceLost      bool   `json:"source_lost,omitempty"`
	DestinationLost bool   `json:"destination_lost,omitempty"`
	// Force lets the switch continue despite producers that bypass the fronts, groups whose offsets are not in sync, and failed gates that
	// are not Unforceable.
	Force bool `json:"force,omitempty"`
	// AbortTransactions lets the switch continue without the transactions that don't end in time.
	AbortTransactions bool `json:"abort_transactions,omitempty"`
	// DiscardLocal lets the clients switch back to the source without the records that were written to the destination.
	DiscardLocal   bool   `json:"discard_local,omitempty"`
	MaxPauseMillis int64  `json:"max_pause_ms,omitempty"` // 0 means DefaultMaxPause; SourceLost ignores it
	By             string `json:"by,omitempty"`
}

// Move is an operator's [Request] for a switch in normalised form. A Request can name the target cluster in several ways, whereas a Move
// has only one field for that cluster.
type Move struct {
	Mirror, By                             string
	To                                     sites.Cluster
	Lost                                   bool // the cluster that the clients leave is lost
	Force, AbortTransactions, DiscardLocal bool
	MaxPause                               time.Duration // how long the fronts may make requests wait
}

// CancelRequest is the body of the admin API's request to give up a running switch. A switch that has already decided to move the clients
// can't be given up.
type CancelRequest struct {
	Mirror  string `json:"mirror"`
	Attempt int64  `json:"attempt"`
	To      string `json:"to,omitempty"` // as in [Request]
	By      string `json:"by,omitempty"`
}

// Check is the result of the checks before a switch. It says whether a switch would work now, and has the result of each gate.
type Check struct {
	Mirror string `json:"mirror"`
	State  string `json:"state"` // FREE, ARMED, FENCED, HELD or POINTED
	Back   bool   `json:"back"`
	sites.Direction
	At    time.Time `json:"at"`
	Gates []Gate    `json:"gates"`
	Ready bool      `json:"ready"`
	// PauseMillis estimates how long the fronts would make requests wait. It is absent unless Ready is set.
	PauseMillis int64        `json:"pause_ms,omitempty"`
	Waits       WaitEstimate `json:"waits,omitzero"` // absent unless Ready is set
	// Verdict begins with the result of [ReadySentence], or with "Ready to switch: no, because …".
	Verdict string `json:"verdict"`
}

// Outcome says whether an attempt to switch is still running, has moved the clients, was given up, or was refused.
type Outcome string

// These are the outcomes.
const (
	Running  Outcome = "running"
	Switched Outcome = "switched"
	GivenUp  Outcome = "given_up"
	Refused  Outcome = "refused" // a gate has failed, and nothing was changed
)

// Report is the admin API's description of one attempt to switch: its progress or outcome, its steps, and its effect on clients and
// records.
type Report struct {
	Mirror  string `json:"mirror"`
	Attempt int64  `json:"attempt"`
	State   string `json:"state"`
	Back    bool   `json:"back"`
	sites.Direction
	By      string    `json:"by,omitempty"`
	At      time.Time `json:"at"`
	Outcome Outcome   `json:"outcome"`
	// Why is the reason for which the attempt was given up or refused. While the attempt runs, Why may say what delays its end.
	Why         string `json:"why,omitempty"`
	Check       *Check `json:"check,omitempty"`
	Steps       []Step `json:"steps,omitempty"` // the finished steps
	CurrentStep string `json:"doing,omitempty"` // the step that is under way
	// PauseMillis is the time from the state FENCED to the decision to move the clients. It is absent if the switch had no state FENCED, or
	// if the time is unknown.
	PauseMillis int64          `json:"pause_ms,omitempty"`
	Clients     *ClientStats   `json:"clients,omitempty"` // absent unless every front has reported
	Writers     []DirectWrites `json:"writers,omitempty"`
	Data        string         `json:"data,omitempty"`  // a sentence about the records and groups that the clients' new cluster has
	Monitoring  string         `json:"watch,omitempty"` // a sentence about what Lockstep monitors after the switch
	Warnings    []string       `json:"warnings,omitempty"`
	Aborted     []string       `json:"aborted,omitempty"` // the transactions that were left open
	// After a switch with --lost, Silent lists the instances whose fronts have not acknowledged the switch.
	Silent []string `json:"silent,omitempty"`
	// Commands lists the commands that the report's sentences suggest. They are not stored in the ledger.
	Commands problem.Commands `json:"commands,omitempty"`
	// ZeroLoss reports which records were lost in the topics that zero_loss protects. The field Data says the same in words. ZeroLoss is
	// set only after a switch with --lost, and only on the instance that ran that switch.
	ZeroLoss *zeroloss.Report `json:"zero_loss,omitempty"`
	// RefusedClients lists the moved clients that the new cluster has refused. AwaitedLogins counts the clients' logins that the new
	// cluster has neither accepted nor refused yet. Both fields are computed whenever the admin API returns the report, and are never
	// stored.
	RefusedClients []problem.Problem `json:"refused_clients,omitempty"`
	AwaitedLogins  int               `json:"awaited_logins,omitempty"`

	ZeroLossText string `json:"-"` // the part of Data that describes ZeroLoss
}

// Step is a finished step of a switch, with its duration, as the switch's [Report] lists it.
type Step struct {
	Name   string `json:"name"`
	Millis int64  `json:"ms"`
}

// ClientStats has figures on how a switch affected the fronts' clients, such as the number of moved connections and the longest wait.
type ClientStats struct {
	Connections       int   `json:"connections"`
	Moved             int   `json:"moved"`
	LongestWaitMillis int64 `json:"longest_wait_ms"`
	UnreadResponses   int   `json:"unread_answers"`
}

// DirectWrites describes the writes to one topic that bypassed the fronts and went directly to the brokers. A switch lists such writes in
// its [Report].
type DirectWrites struct {
	Topic     string  `json:"topic"`
	Offsets   int64   `json:"offsets"`
	Rate      float64 `json:"rate"`                // offsets a second
	Producers []int64 `json:"producers,omitempty"` // only idempotent producers have an id
}

// WaitEstimate is an estimate of how long a switch would stall producers and consumers that have default settings.
type WaitEstimate struct {
	ProducersMillis     int64 `json:"producers_ms"`
	ConsumersMillis     int64 `json:"consumers_ms"`               // for consumers in groups
	TransactionalMillis int64 `json:"transactional_ms,omitempty"` // absent if no transactional id is known
}

// WatchRequest is the body of the admin API's request to begin or end recording which topics and groups the fronts' clients use. Lockstep
// proposes waves from that recording. An empty Mirror means all mirrors. Recording is always on for a source with several mirrors or waves.
type WatchRequest struct {
	Mirror string `json:"mirror"`
	On     bool   `json:"on"`
}

// Proposals is the admin API's response that suggests how to divide clients into waves. It has one entry for each mirror that has a front.
type Proposals struct {
	Mirrors []Proposal `json:"mirrors"`
}

// Proposal is Lockstep's suggestion for dividing one mirror's clients into waves. It has a plan only while Lockstep records what the
// clients use (Watching).
type Proposal struct {
	Mirror   string    `json:"mirror"`
	Watching bool      `json:"watching"`
	Since    time.Time `json:"since,omitzero"`
	At       time.Time `json:"at"`
	Warnings []string  `json:"warnings,omitempty"` // reasons why the plan may be incomplete
	waves.Plan
}

// Sites is the admin API's description of an installation at two sites, from one instance's point of view. It has the status of both
// clusters, and says which cluster the clients use.
type Sites struct {
	Clusters       [2]Site  `json:"clusters"`
	InUse          string   `json:"in_use"`
	WavesElsewhere []string `json:"apart,omitempty"` // the waves whose clients are not on the cluster InUse
	// Disputed means that each cluster was put in use with `switch --lost`, and neither switch knew of the other. No front moves its
	// clients until an operator decides.
	Disputed bool   `json:"disputed"`
	Shut     string `json:"shut,omitempty"` // why this instance's front passes clients to neither cluster
}

// Other returns the name of the cluster that is not InUse.
func (s Sites) Other() string {
	if s.Clusters[0].Name == s.InUse {
		return s.Clusters[1].Name
	}
	return s.Clusters[0].Name
}

// ClusterOf returns the name of the cluster that the clients of a mirror or a wave use.
func (s Sites) ClusterOf(mirror string) string {
	if slices.Contains(s.WavesElsewhere, mirror) {
		return s.Other()
	}
	return s.InUse
}

// Site is the status of one of the two clusters in the admin API's [Sites], such as whether its ledger is readable and when it last had
// clients.
type Site struct {
	Name     string `json:"name"`
	Readable bool   `json:"readable"` // this instance can read the cluster's ledger
	// Served is when a front last passed clients to the cluster. It may be a few seconds too early.
	Served time.Time `json:"served,omitzero"`
	// ForcedInUseAt is the time at which `switch --lost` put this cluster in use. The field is set only until that switch has been copied
	// to the other cluster's ledger.
	ForcedInUseAt time.Time `json:"claimed,omitzero"`
	// FailedOver means that a recent `switch --lost` has really moved the clients to this cluster. If the operator has repeated the command
	// since, ForcedInUseAt is the time of the repetition, not of the move.
	FailedOver bool `json:"failed_over,omitempty"`
	// Silent lists the instances whose fronts have not acknowledged the last `switch --lost` that moved clients to this cluster.
	Silent []string `json:"silent,omitempty"`
	// LedgerReplaced means that this cluster's ledger has no switch state, although the other cluster's ledger shows that it once had one.
	// So the ledger or the whole cluster was replaced.
	LedgerReplaced bool `json:"emptied,omitempty"`
	// Unfenced means that the clients have left this cluster without a planned switch, and that nobody has requested a failback since.
	Unfenced bool `json:"unfenced"`
}
