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

// DrillTopic reports whether a topic is a drill's stand-in. Stand-ins are stopped, started and deleted on purpose, so
// whatever judges or changes "all topics" leaves them out.
func DrillTopic(name string) bool { return strings.HasPrefix(name, DrillPrefix) }

// DrillOf returns the id of the drill whose stand-in or group is named anywhere in s, or "".
func DrillOf(s string) string {
	_, rest, _ := strings.Cut(s, DrillPrefix)
	id, _, _ := strings.Cut(rest, "_")
	return id
}

// These notes belong to a drill. The end has a note of its own, so that a late heartbeat can't undo it.
var (
	// DrillNote holds a running drill. Its id is the drill's.
	DrillNote = Declare[Drill]("drill", PerTask, "9fd705b")
	// DrillEndNote holds the request to remove what a drill has created. Its id is the drill's.
	DrillEndNote = Declare[DrillEnd]("drill-end", PerTask, "9fd705b")
	// DrillResultNote holds the result of the latest drill.
	DrillResultNote = Declare[DrillResult]("drill-result", PerMirror, "9fd705b")
)

// Drill announces a drill before it creates anything. The command writes it again as its heartbeat.
type Drill struct {
	ID     string    `json:"id"` // it contains no underscore
	Mirror string    `json:"mirror"`
	By     string    `json:"by"`
	Began  time.Time `json:"began"`
	Topics []string  `json:"topics,omitempty"` // the real topics that the operator named
	Step   string    `json:"step"`
	// Silence is how long the instances wait for a heartbeat before they end the drill.
	Silence time.Duration `json:"silence"`
}

// StandIns returns the names of the drill's topics: one for each named topic, and at least one.
func (d *Drill) StandIns() []string {
	out := make([]string, max(len(d.Topics), 1))
	for i := range out {
		out[i] = fmt.Sprintf("%s%s_%d", DrillPrefix, d.ID, i)
	}
	return out
}

// Group returns the name of the drill's consumer group.
func (d *Drill) Group() string { return DrillPrefix + d.ID + "_group" }

// DrillEnd tells the instances to remove what a drill has created, and holds their answer.
type DrillEnd struct {
	Removed bool   `json:"removed,omitempty"`
	Error   string `json:"error,omitempty"` // why something is still there
}

// DrillResult is the result of a mirror's latest drill.
type DrillResult struct {
	ID     string      `json:"id"`
	Mirror string      `json:"mirror"`
	By     string      `json:"by"`
	At     time.Time   `json:"at"` // when it began
	Passed bool        `json:"passed"`
	Text   string      `json:"text"`             // the result in a sentence, for people
	Topics []string    `json:"topics,omitempty"` // the real topics that the operator named
	Steps  []DrillStep `json:"steps"`
	// LostRecords is the most that a loss of the source would have cost the named topics, or else the stand-in. It is
	// -1 if the drill did not get that far.
	LostRecords int64 `json:"lost_records"`
	// Commands are those that the texts name. They are not stored.
	Commands problem.Commands `json:"-"`
}

// DrillStep is one step that a drill has run.
type DrillStep struct {
	Name    string  `json:"name"`
	Seconds float64 `json:"seconds"`
	Passed  bool    `json:"passed"`
	Text    string  `json:"text"`
}

// RunningDrill returns the drill that a stand-in or group belongs to, or nil if that drill is unknown or has ended.
func (v *View) RunningDrill(name string) *Drill {
	if !DrillTopic(name) {
		return nil
	}
	d, _ := DrillNote.Get(v, DrillOf(name)) // a drill that can't be read gets no stand-ins, and fails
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

// StandInNotes returns the notes, of any subject, whose ids begin with one of a drill's stand-ins.
func (v *View) StandInNotes(id string) (out []*Note) {
	for k, n := range v.notes.Range {
		if about := k.(noteKey).id; DrillTopic(about) && DrillOf(about) == id {
			out = append(out, n.(*Note))
		}
	}
	return out
}

// DeleteTopicConfigs forgets which configs Lockstep has set on a topic that is gone.
func (w *Writer) DeleteTopicConfigs(ctx context.Context, topic string) error {
	return w.putNamed(ctx, ConfigsKey(topic), nil)
}
