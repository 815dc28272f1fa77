// Package verdict decides whether a failover is possible now, and what it would lose. The package does no I/O and reads no clock.
//
// Each instance measures the partitions that it mirrors, and sums up its [Sample] as a [Share] (instance_report.go, partition_causes.go,
// progress.go). [Judge] combines the shares of all instances with the ledger (judge.go, ledger_counts.go, topic_coverage.go). It then
// chooses the headline and the next step (situation.go), and formats the figures (format.go). The command line, the API, the metrics and
// the status page all show that result unchanged.
package verdict

import (
	"time"

	"github.com/lockstep-kafka/lockstep/internal/detach/clientnote"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// State is the verdict as a one-word code for scripts and alerts, such as "ready" or "source_gone". It says whether a failover is possible
// now.
type State string

// These are the states.
const (
	Ready      State = "ready"       // the loss is measured and small
	NotNow     State = "not_now"     // a problem stands in the way of a failover
	SourceGone State = "source_gone" // the source responds to no instance, so waiting won't improve the copy
	FailedOver State = "failed_over" // every partition accepts writes on the destination
	Unknown    State = "unknown"     // the ledger can't be read, or nothing is mirrored
)

// States lists the states, the most urgent first.
func States() []State { return []State{SourceGone, NotNow, Unknown, Ready, FailedOver} }

// If a measured time exceeds its limit among these constants, the verdict reports a problem.
const (
	// MaxLoss limits how many seconds of writes a failover may lose. A mirror that could lose more doesn't count as ready.
	MaxLoss = 30 * time.Second
	// MaxGroupsBack is how far the copied group offsets may lag while a mirror still counts as ready. It is higher than MaxLoss, because
	// old offsets only make consumers read records again.
	MaxGroupsBack = 5 * time.Minute
	// SilentAfter is how long a cluster may fail to respond before the headline says so.
	SilentAfter = 3 * time.Second

	groupsWarnAfter  = 30 * time.Second
	openTxnWarnAfter = 10 * time.Second
)

// Verdict says whether one mirror, or all mirrors together, can fail over now, what a failover would lose, and what the operator should do
// next. Unknown numbers are -1.
type Verdict struct {
	State State  `json:"state"`
	Text  string `json:"text"`
	// Situation is a one-word code for the circumstances, such as "starting" or "copying". Headline describes them for the operator, and is
	// the beginning of Text. Serious is set if some problem won't end by itself, and is not to be expected in these circumstances. Earlier
	// releases don't send Situation, Headline, Serious and Next.
	Situation Situation `json:"situation"`
	Headline  string    `json:"headline"`
	Serious   bool      `json:"serious"`
	Next      Step      `json:"next,omitzero"`
	// Advice describes the action that the state allows, such as a failover in the state Ready. Command carries that action out.
	Advice  string          `json:"advice,omitempty"`
	Command problem.Command `json:"command,omitempty"`

	// Topics and Partitions count what is not failed over yet.
	Topics     int `json:"topics"`
	Partitions int `json:"partitions"`
	// LossSeconds is an upper bound on the loss. Every record that the source acknowledged more than LossSeconds ago is on the destination,
	// in every topic that the mirror selects.
	LossSeconds float64 `json:"loss_seconds"`
	// LossRecords counts the offsets that the source has reported and that the destination lacks. LossBytes estimates their size.
	LossRecords int64 `json:"loss_records"`
	LossBytes   int64 `json:"loss_bytes"`
	// AtLeast says that some partitions are not measured now, so more records may be missing.
	AtLeast bool `json:"at_least"`
	// GroupsBackSeconds is an upper bound on the lag of group offsets. Every offset that a group committed longer ago is on the
	// destination.
	GroupsBackSeconds   float64 `json:"groups_back_seconds"`
	GroupsOff           bool    `json:"groups_off,omitempty"`
	SourceSilentSeconds float64 `json:"source_unheard_seconds"`

	serious      []problem.Problem // the blocking troubles that won't end by themselves, merged by title
	general      bool              // the text is about no single mirror
	sourceSilent bool              // the source has stopped responding for all partitions
}

// Mirror is the verdict for one mirror or wave, together with its statistics, such as its throughput and the number of partitions in each
// state.
type Mirror struct {
	Name   string `json:"name"`
	WaveOf string `json:"wave_of,omitempty"` // the name of the wave's mirror, if this is a wave
	Verdict
	States         map[string]int `json:"states"`
	StoppedTopics  int            `json:"stopped_topics"`
	BytesPerSecond float64        `json:"bytes_per_second"`
	// HiddenTopics counts the deleted topics whose copies topics.undo_for keeps.
	HiddenTopics int `json:"hidden_topics,omitempty"`
	// Owners says which instance mirrors which partitions, according to the newest status reports. The mirrored partitions are assigned in
	// sets, one set for each partition of the ledger topic. The key is the number of that ledger partition.
	Owners   map[int32]string `json:"-"`
	Backlog  Backlog          `json:"-"`
	Coverage Coverage         `json:"-"`
}

// Result is the verdict for the whole installation, as `lockstep status` shows it. It also contains each mirror's verdict and the list of
// problems.
type Result struct {
	At time.Time `json:"at"`
	Verdict
	Mirrors  []Mirror          `json:"mirrors"`
	Troubles []problem.Problem `json:"troubles"`            // the most urgent first
	ZeroLoss *ZeroLoss         `json:"zero_loss,omitempty"` // absent unless zero_loss is configured
	// Commands lists the commands that appear in the result's sentences.
	Commands problem.Commands `json:"commands,omitempty"`
	// Clients lists the clients that still connect through Lockstep although every topic is detached. Dispensable is set if no client has
	// connected for a while.
	Clients     []clientnote.Client `json:"clients,omitempty"`
	Dispensable bool                `json:"can_be_switched_off,omitempty"`
}
