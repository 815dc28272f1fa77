package ledger

import (
	"encoding/json"
	"regexp"
	"slices"
	"time"
)

// These notes belong to a stop.
var (
	// StopOrderNote holds the order to stop the source's new partitions too.
	StopOrderNote = Declare[StopOrder]("stop-order", PerTask, "9fd705b")
	// StopTopicsNote holds the topics that a stop's order has found. Its id is the order's.
	StopTopicsNote = Declare[StopTopics]("stop-topics", PerTask, "9fd705b")
	// StopProgressNote holds how far an instance has caught up for a stop.
	StopProgressNote = Declare[StopProgress]("stop-progress", PerTask, "9fd705b")
)

// StopOrderLife bounds how long an order is acted on and waited for, so that a
// forgotten one can't stop a topic that is created later.
const StopOrderLife = 90 * time.Second

// StopOrder extends a stop to the source's partitions that the ledger doesn't
// know yet, for which no [Command] can be written.
type StopOrder struct {
	Mirror string   `json:"mirror"`
	Topics []string `json:"topics,omitempty"`
	Regex  string   `json:"regex,omitempty"` // without topics and expression, all topics are meant
	// Home is the ledger partition whose owner answers the order.
	Home int32 `json:"home"`
	// LookOnly has new partitions mirrored, but not stopped.
	LookOnly bool      `json:"lookOnly,omitempty"`
	By       Origin    `json:"by,omitempty"`
	At       time.Time `json:"at"`
}

// MarshalJSON leaves an empty By out, which omitempty does not do for a struct. At is repeated so that it stays the last field.
func (o StopOrder) MarshalJSON() ([]byte, error) {
	type fields StopOrder
	return json.Marshal(struct {
		fields
		By string    `json:"by,omitempty"`
		At time.Time `json:"at"`
	}{fields(o), o.By.String(), o.At})
}

// AtFence reports whether a switch has given the order behind its fence.
func (o *StopOrder) AtFence() bool { return o.LookOnly && o.By.Verb == VerbFence }

// Matcher returns a function that reports whether the order means a topic.
func (o *StopOrder) Matcher() (func(topic string) bool, error) {
	if o.Regex == "" {
		return func(t string) bool {
			if len(o.Topics) == 0 && !DrillTopic(t) {
				// An order that names no topic means all, except for the stand-in topics of drills, which must be named.
				return true
			}
			return slices.Contains(o.Topics, t)
		}, nil
	}
	re, err := regexp.Compile("^(?:" + o.Regex + ")$")
	if err != nil {
		return nil, err
	}
	return func(t string) bool { return re.MatchString(t) && !DrillTopic(t) }, nil
}

// StopTopics answers a [StopOrder].
type StopTopics struct {
	Order time.Time `json:"order"` // the order's At
	Done  bool      `json:"done"`
	Error string    `json:"error,omitempty"` // why the source's topics could not be listed
	// New are the topics with partitions that the ledger didn't know, each with
	// its number of partitions.
	New map[string]int32 `json:"new,omitempty"`
	// LeftOut are the topics that could not be mirrored, each with the reason.
	LeftOut map[string]string `json:"leftOut,omitempty"`
}

// StopProgress is how far one instance has caught up for one stop.
type StopProgress struct {
	At      time.Time                `json:"at"` // of the stop's commands
	Written time.Time                `json:"written"`
	Topics  map[string]TopicProgress `json:"topics"`
}

// TopicProgress is a topic's share of a [StopProgress].
type TopicProgress struct {
	Behind int64 `json:"behind"` // offsets that are still to be mirrored
	Writing
}

// maxProducers bounds how many writers are named.
const maxProducers = 5

// Add counts the writers of another partition in.
func (w *Writing) Add(o Writing) {
	w.Rate += o.Rate
	ids := slices.Concat(w.Producers, o.Producers)
	slices.Sort(ids)
	ids = slices.Compact(ids)
	w.Producers = ids[:min(len(ids), maxProducers)]
}

// StopOrder returns an order, or nil, and its answer so far. An order that has
// outlived [StopOrderLife] without an answer gets one that says so. One that can't be read is empty, and has failed.
func (v *View) StopOrder(id string, now time.Time) (*StopOrder, StopTopics) {
	o, err := StopOrderNote.Get(v, id)
	if err != nil {
		return &StopOrder{}, StopTopics{Done: true, Error: err.Error()}
	} else if o == nil {
		return nil, StopTopics{}
	}
	a, err := StopTopicsNote.Value(v, id)
	if err != nil || !a.Order.Equal(o.At) { // it is answered anew, or fails in time
		a = StopTopics{Order: o.At}
	}
	if !a.Done && now.Sub(o.At) > StopOrderLife {
		a = StopTopics{Order: o.At, Done: true, Error: "no instance did it within " + StopOrderLife.String()}
	}
	return o, a
}
