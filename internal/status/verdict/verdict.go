// Package verdict answers one question: can I fail over now, and what would it cost? It does no I/O and reads no clock.
//
// Each instance measures the partitions that it owns, and sums its [Sample] up as a [Share] (instance_report.go, partition_causes.go,
// progress.go).
// [Judge] joins the shares of all instances with the ledger (judge.go, ledger_counts.go, topic_coverage.go), chooses the headline and the
// next step (situation.go), and words the figures (words.go). The command line, the API, the metrics and the page all show that result as
// it is.
package verdict

import (
	"time"

	"github.com/lockstep-kafka/lockstep/internal/detach/clientnote"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// State is a verdict in one word.
type State string

// These are the states.
const (
	Ready      State = "ready"       // the loss is measured and small
	NotNow     State = "not_now"     // a trouble blocks
	SourceGone State = "source_gone" // no instance hears the source, so waiting makes the copy no better
	FailedOver State = "failed_over" // every partition takes writes here
	Unknown    State = "unknown"     // the ledger can't be read, or nothing is mirrored
)

// States lists the states, the most urgent first.
func States() []State { return []State{SourceGone, NotNow, Unknown, Ready, FailedOver} }

// These limits turn figures into troubles.
const (
	// MaxLoss is the greatest loss with which a mirror is ready.
	MaxLoss = 30 * time.Second
	// MaxGroupsBack is the same for groups. It is higher, because they only read records again.
	MaxGroupsBack = 5 * time.Minute
	// SilentAfter is how long a cluster may be unheard before the headline says so.
	SilentAfter = 3 * time.Second

	groupsWarned = 30 * time.Second
	heldWarned   = 10 * time.Second
)

// Verdict is the answer for one mirror, or for all. Unknown numbers are -1.
type Verdict struct {
	State State  `json:"state"`
	Text  string `json:"text"`
	// Headline is the beginning of Text. Serious says that something is wrong which neither ends by itself nor belongs to the
	// situation. An earlier release gives none of these four.
	Situation Situation `json:"situation"`
	Headline  string    `json:"headline"`
	Serious   bool      `json:"serious"`
	Next      Step      `json:"next,omitzero"`
	// Advice says what the state allows, such as a failover while it is Ready, and Command does it.
	Advice  string          `json:"advice,omitempty"`
	Command problem.Command `json:"command,omitempty"`

	// Topics and Partitions count what is not failed over yet.
	Topics     int `json:"topics"`
	Partitions int `json:"partitions"`
	// LossSeconds is an upper bound: all that the source acknowledged longer ago is here, in every topic that the mirror selects.
	LossSeconds float64 `json:"loss_seconds"`
	// LossRecords counts the offsets that the source has told of and that are not here. LossBytes estimates their size.
	LossRecords int64 `json:"loss_records"`
	LossBytes   int64 `json:"loss_bytes"`
	// AtLeast says that some partitions are not measured now, so more records may be missing.
	AtLeast bool `json:"at_least"`
	// GroupsBackSeconds is an upper bound: all that groups committed longer ago is here.
	GroupsBackSeconds float64 `json:"groups_back_seconds"`
	GroupsOff         bool    `json:"groups_off,omitempty"`
	UnheardSeconds    float64 `json:"source_unheard_seconds"`

	serious []Trouble // those that block and don't pass, by title
	general bool      // the text is about no single mirror
	unheard bool      // the source has fallen silent for all partitions
}

// Mirror is one mirror's verdict with the figures around it.
type Mirror struct {
	Name   string `json:"name"`
	WaveOf string `json:"wave_of,omitempty"` // the mirror, if this is one of its waves
	Verdict
	States         map[string]int `json:"states"`
	StoppedTopics  int            `json:"stopped_topics"`
	BytesPerSecond float64        `json:"bytes_per_second"`
	// Owners maps each ledger partition to the instance that has last reported on it.
	Owners   map[int32]string `json:"-"`
	Backlog  Backlog          `json:"-"`
	Coverage Coverage         `json:"-"`
}

// Result is the verdict on the whole installation.
type Result struct {
	At time.Time `json:"at"`
	Verdict
	Mirrors  []Mirror  `json:"mirrors"`
	Troubles []Trouble `json:"troubles"`            // the most urgent first
	ZeroLoss *ZeroLoss `json:"zero_loss,omitempty"` // absent without that key
	// Commands are those that its sentences name.
	Commands problem.Commands `json:"commands,omitempty"`
	// Clients still come through Lockstep although every topic is detached. Dispensable says that none has for a while.
	Clients     []clientnote.Client `json:"clients,omitempty"`
	Dispensable bool                `json:"can_be_switched_off,omitempty"`
}
