package ledger

import (
	"encoding/json"
	"regexp"
	"slices"
	"time"
)

// These ledger notes coordinate a failover.
var (
	// FailoverOrderNote holds a request to extend a failover to source partitions that are not mirrored yet.
	FailoverOrderNote = Declare[FailoverOrder]("stop-order", PerTask, "9fd705b")
	// FailoverTopicsNote holds the new topics that were found for a failover order. Its id is the order's id.
	FailoverTopicsNote = Declare[FailoverTopics]("stop-topics", PerTask, "9fd705b")
	// FailoverProgressNote holds how far an instance has caught up with the source for a failover.
	FailoverProgressNote = Declare[FailoverProgress]("stop-progress", PerTask, "9fd705b")
)

// FailoverOrderTTL limits how long a [FailoverOrder] is carried out and waited for, so that a forgotten order can't fail over a topic that
// is created later.
const FailoverOrderTTL = 90 * time.Second

// FailoverOrder is the ledger entry that extends a failover to source partitions that are not in the ledger yet. It is needed because a
// failover is normally requested with one [Command] for each partition, and no Command can be written for an unknown partition.
type FailoverOrder struct {
	Mirror string   `json:"mirror"`
	Topics []string `json:"topics,omitempty"`
	Regex  string   `json:"regex,omitempty"` // If Topics and Regex are both empty, the order covers all topics.
	// LedgerPartition selects who carries the order out: the instance that is assigned this ledger partition.
	LedgerPartition int32 `json:"home"`
	// DiscoverOnly means that the new partitions are mirrored, but not failed over.
	DiscoverOnly bool      `json:"lookOnly,omitempty"`
	By           Origin    `json:"by,omitempty"`
	At           time.Time `json:"at"`
}

// MarshalJSON omits an empty By, which omitempty does not do for a struct. At is declared again so that it stays the last field in the
// JSON.
func (o FailoverOrder) MarshalJSON() ([]byte, error) {
	type fields FailoverOrder
	return json.Marshal(struct {
		fields
		By string    `json:"by,omitempty"`
		At time.Time `json:"at"`
	}{fields(o), o.By.String(), o.At})
}

// AtFence reports whether o is the search for new source partitions that a switch requests while the fronts make requests wait (FENCED).
func (o *FailoverOrder) AtFence() bool { return o.DiscoverOnly && o.By.Verb == VerbFence }

// Matcher returns a function that reports whether o selects a topic. o selects topics by a list of names or by a regular expression.
func (o *FailoverOrder) Matcher() (func(topic string) bool, error) {
	if o.Regex == "" {
		return func(t string) bool {
			if len(o.Topics) == 0 && !IsDrillTopic(t) {
				// An order that lists no topic covers all topics except drills' stand-in topics, which must be listed explicitly.
				return true
			}
			return slices.Contains(o.Topics, t)
		}, nil
	}
	re, err := regexp.Compile("^(?:" + o.Regex + ")$")
	if err != nil {
		return nil, err
	}
	return func(t string) bool { return re.MatchString(t) && !IsDrillTopic(t) }, nil
}

// FailoverTopics is the ledger entry with the result of a search for new source partitions during a failover ([FailoverOrder]). It lists
// the topics in which new partitions were found, and the topics that could not be mirrored.
type FailoverTopics struct {
	OrderAt time.Time `json:"order"` // OrderAt is the [FailoverOrder.At] of the order that this result belongs to.
	Done    bool      `json:"done"`
	Error   string    `json:"error,omitempty"` // why the source's topics could not be listed
	// New lists the topics in which new partitions were found. The value is the topic's total number of partitions.
	New map[string]int32 `json:"new,omitempty"`
	// LeftOut are the topics that could not be mirrored, each with the reason.
	LeftOut map[string]string `json:"leftOut,omitempty"`
}

// FailoverProgress is the ledger note in which one instance reports, for each topic, how much it must still copy from the source before a
// failover.
type FailoverProgress struct {
	At      time.Time                `json:"at"` // when the failover's commands were given
	Written time.Time                `json:"written"`
	Topics  map[string]TopicProgress `json:"topics"`
}

// TopicProgress is one topic's part of a report on how far a failover has caught up with the source ([FailoverProgress]). It says how many
// offsets must still be copied, and who is still writing to the topic on the source.
type TopicProgress struct {
	Behind int64 `json:"behind"` // offsets that are still to be mirrored
	WriteActivity
}

// maxProducers limits how many producer ids a [WriteActivity] lists.
const maxProducers = 5

// Add adds another partition's write rate and producer ids to w.
func (w *WriteActivity) Add(o WriteActivity) {
	w.Rate += o.Rate
	ids := slices.Concat(w.Producers, o.Producers)
	slices.Sort(ids)
	ids = slices.Compact(ids)
	w.Producers = ids[:min(len(ids), maxProducers)]
}

// FailoverOrder looks up a request to extend a failover to new source partitions. It returns the request and its result so far. The request
// is nil if none has the given id.
//
// If the request is still unfinished after [FailoverOrderTTL], the result reports a timeout. If the request can't be decoded, it is
// returned empty, and the result reports the error.
func (v *View) FailoverOrder(id string, now time.Time) (*FailoverOrder, FailoverTopics) {
	o, err := FailoverOrderNote.Get(v, id)
	if err != nil {
		return &FailoverOrder{}, FailoverTopics{Done: true, Error: err.Error()}
	} else if o == nil {
		return nil, FailoverTopics{}
	}
	result, err := FailoverTopicsNote.Value(v, id)
	if err != nil || !result.OrderAt.Equal(o.At) {
		// The result is unreadable or is for another order. An instance will store a new result, or the order will time out.
		result = FailoverTopics{OrderAt: o.At}
	}
	if !result.Done && now.Sub(o.At) > FailoverOrderTTL {
		result = FailoverTopics{OrderAt: o.At, Done: true, Error: "no instance did it within " + FailoverOrderTTL.String()}
	}
	return o, result
}
