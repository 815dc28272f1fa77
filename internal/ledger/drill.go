package ledger

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// DrillPrefix begins the name of every topic and consumer group that a drill creates.
const DrillPrefix = "__lockstep_drill_"

// IsDrillTopic reports whether a topic is a drill's stand-in topic. A drill fails such topics over and back, and deletes them, on purpose.
// So code that checks or changes "all topics" must skip them.
func IsDrillTopic(name string) bool { return strings.HasPrefix(name, DrillPrefix) }

// DrillOf returns the id of the drill whose stand-in topic or group is named anywhere in s, or "".
func DrillOf(s string) string {
	_, rest, _ := strings.Cut(s, DrillPrefix)
	id, _, _ := strings.Cut(rest, "_")
	return id
}

// These ledger entries describe a drill. The drill command rewrites DrillNote as its heartbeat. The end of a drill has a separate entry, so
// that a delayed heartbeat can't undo the end.
var (
	// DrillNote holds a running drill. Its id is the drill's.
	DrillNote = Declare[Drill]("drill", PerTask, "9fd705b")
	// DrillEndNote holds the request to remove what a drill has created. Its id is the drill's.
	DrillEndNote = Declare[DrillEnd]("drill-end", PerTask, "9fd705b")
	// DrillResultNote holds the result of the latest drill.
	DrillResultNote = Declare[DrillResult]("drill-result", PerMirror, "9fd705b")
)

// Drill is the ledger note that announces a running drill. The drill command stores the note before it creates anything, and rewrites it
// regularly as a heartbeat.
type Drill struct {
	ID     string    `json:"id"` // it contains no underscore
	Mirror string    `json:"mirror"`
	By     string    `json:"by"`
	Began  time.Time `json:"began"`
	Topics []string  `json:"topics,omitempty"` // the real topics that the operator named
	Step   string    `json:"step"`
	// HeartbeatTimeout is how long the instances wait for a heartbeat before they end the drill.
	HeartbeatTimeout time.Duration `json:"silence"`
}

// StandIns returns the names of the drill's stand-in topics. There is one for each real topic that the operator named, and at least one.
func (d *Drill) StandIns() []string {
	out := make([]string, max(len(d.Topics), 1))
	for i := range out {
		out[i] = fmt.Sprintf("%s%s_%d", DrillPrefix, d.ID, i)
	}
	return out
}

// Group returns the name of the drill's consumer group.
func (d *Drill) Group() string { return DrillPrefix + d.ID + "_group" }

// DrillEnd is the ledger entry that requests the removal of the topics and the group that a drill has created. The instances remove them,
// and store the result in the same entry.
type DrillEnd struct {
	Removed bool   `json:"removed,omitempty"`
	Error   string `json:"error,omitempty"` // why something could not be removed
}

// DrillResult is the ledger note with the result of a mirror's latest drill: whether the drill passed, and how each step went.
type DrillResult struct {
	ID     string      `json:"id"`
	Mirror string      `json:"mirror"`
	By     string      `json:"by"`
	At     time.Time   `json:"at"` // when the drill began
	Passed bool        `json:"passed"`
	Text   string      `json:"text"`             // the result in a sentence, for people
	Topics []string    `json:"topics,omitempty"` // the real topics that the operator named
	Steps  []DrillStep `json:"steps"`
	// LostRecords is the highest number of records that a loss of the source would have cost during the drill. It covers the topics that
	// the operator named, or the stand-in topic if none was named. It is -1 if the drill ended before measuring this.
	LostRecords int64 `json:"lost_records"`
	// Commands are the command lines that the result's texts suggest. They are not stored in the ledger.
	Commands problem.Commands `json:"-"`
}

// DrillStep is the result of one step of a drill, with its name and duration, for the drill's report.
type DrillStep struct {
	Name    string  `json:"name"`
	Seconds float64 `json:"seconds"`
	Passed  bool    `json:"passed"`
	Text    string  `json:"text"`
}

// RunningDrill returns the drill that a stand-in topic or a group belongs to. It returns nil if that drill is unknown or has ended.
func (v *View) RunningDrill(name string) *Drill {
	if !IsDrillTopic(name) {
		return nil
	}
	// If the drill's entry is unreadable, d is nil. The drill then gets no stand-in topics, and fails.
	d, _ := DrillNote.Get(v, DrillOf(name))
	if DrillEndNote.Find(v, DrillOf(name)) != nil {
		return nil
	}
	return d
}

// LastDrill returns the result of a mirror's latest drill, or nil if none has run.
func (v *View) LastDrill(mirror string) *DrillResult {
	r, err := DrillResultNote.Get(v, mirror)
	if err != nil {
		return &DrillResult{Mirror: mirror, Text: "The drill's result can't be read: " + err.Error(), LostRecords: -1}
	}
	return r
}

// StandInNotes returns all ledger notes about the stand-in topics of the drill with the given id. A note is about a topic if its own id
// begins with the topic's name.
func (v *View) StandInNotes(id string) (out []*Note) {
	for k, n := range v.notes.Range {
		if about := k.(noteKey).id; IsDrillTopic(about) && DrillOf(about) == id {
			out = append(out, n.(*Note))
		}
	}
	return out
}

// DeleteTopicConfigs removes the ledger entry that lists the configs which Lockstep has set on a topic. It is for a topic that no longer
// exists.
func (w *Writer) DeleteTopicConfigs(ctx context.Context, topic string) error {
	return w.putGlobal(ctx, ConfigsKey(topic), nil)
}
