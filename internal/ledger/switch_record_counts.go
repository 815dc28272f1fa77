package ledger

import (
	"net/url"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
)

var (
	// passedAskedNote holds an instance's question of what the others have passed on. Its subject is passed-asked.INSTANCE.
	passedAskedNote = Declare[PassedAsked]("passed-asked.*", PerInstance, "94692f31")
	// passedNote holds how many records an instance has passed on for each topic. Its subject is passed.INSTANCE.
	passedNote = Declare[PassedAnswer]("passed.*", PerInstance, "94692f31")
)

// Passed counts what the clients of one process have sent to a cluster.
type Passed struct {
	// Run changes whenever the counts begin again at 0.
	Run    string              `json:"run"`
	Topics map[TopicHash]Count `json:"topics,omitempty"`
	// Unsettled names the topics of counted records that the brokers may not have handled yet.
	Unsettled Touched `json:"unsettled,omitzero"`
}

// Count is the part of one topic.
type Count struct {
	// Offsets is how far the logs may have grown by that. It has each record, and a marker for each batch of a transaction.
	Offsets int64 `json:"n,omitempty"`
	// Uncounted is the number of writes in a format from before Kafka 0.11, which doesn't tell the number of its records.
	Uncounted int64 `json:"uncounted,omitempty"`
}

// Plus returns the sum of two counts.
func (c Count) Plus(o Count) Count {
	return Count{Offsets: c.Offsets + o.Offsets, Uncounted: c.Uncounted + o.Uncounted}
}

// Question identifies one question of a process. Its later questions have higher numbers.
type Question struct {
	Process string `json:"process"`
	Number  int64  `json:"number"`
}

// Covers reports whether an answer to q was given after another question had been asked.
func (q Question) Covers(o Question) bool { return q.Process == o.Process && q.Number >= o.Number }

// PassedAsked asks all other instances for their [Passed].
type PassedAsked struct {
	Instance string   `json:"instance"`
	Question Question `json:"question"`
}

// PassedAnswer answers the newest questions of all instances at once.
type PassedAnswer struct {
	To     map[string]Question `json:"to"`               // by the instance that has asked
	Passed *Passed             `json:"passed,omitempty"` // nil if the instance can't tell
}

// Note makes the note that asks about one side of the fronts.
func (a PassedAsked) Note(side epoch.Side) *Note {
	return passedAskedNote.With(url.PathEscape(a.Instance)).New(side.String(), a)
}

// Note makes an instance's note. It leaves the counts out if they don't fit.
func (a PassedAnswer) Note(side epoch.Side, instance string) *Note {
	subject := passedNote.With(url.PathEscape(instance))
	n := subject.New(side.String(), a)
	if len(n.Value) > MaxNoteBytes {
		return subject.New(side.String(), PassedAnswer{To: a.To})
	}
	return n
}

// PassedAsked returns the newest question of each instance.
func (v *View) PassedAsked(side epoch.Side) map[string]Question {
	all := map[string]Question{}
	for _, n := range passedAskedNote.All(v) {
		asked, _ := passedAskedNote.Read(n) // whoever gets no answer says so
		if asked != nil && n.ID == side.String() {
			all[asked.Instance] = asked.Question
		}
	}
	return all
}

// PassedAnswer returns an instance's newest answer, which the caller must not change.
func (v *View) PassedAnswer(side epoch.Side, instance string) PassedAnswer {
	a, _ := passedNote.With(url.PathEscape(instance)).Shared(v, side.String()) // one that can't be read answers nothing
	if a == nil {
		return PassedAnswer{}
	}
	return *a
}

// FrontLeft returns when this view last saw a front of a mirror end its registration.
func (v *View) FrontLeft(mirror string) time.Time {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.switches.frontLeft[mirror]
}

func isAboutPassed(subject string) bool {
	_, asks := partOf(passedAskedNote.name, subject)
	_, answers := partOf(passedNote.name, subject)
	return asks || answers
}

// passedOf returns tombstones for an instance's questions and answers.
func (v *View) passedOf(instance string) (es []entry) {
	part := url.PathEscape(instance)
	for _, side := range []epoch.Side{epoch.SideSource, epoch.SideDestination} {
		for _, n := range []*Note{passedAskedNote.With(part).Find(v, side.String()), passedNote.With(part).Find(v, side.String())} {
			if n != nil {
				es = append(es, entry{key: n.Key()})
			}
		}
	}
	return es
}
