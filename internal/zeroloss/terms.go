package zeroloss

import (
	"encoding/json"
	"regexp"
	"slices"
	"strings"
	"sync"
)

// Terms are the zero_loss settings, which say which topics are protected, and how. The zero value protects none.
type Terms struct {
	// Topics, Include and Exclude are RE2 expressions for whole names. The last two are the mirror's, because nobody would
	// ever release an answer about a topic that is not mirrored.
	Topics  []string `json:"topics,omitempty"`
	Include []string `json:"include,omitempty"`
	Exclude []string `json:"exclude,omitempty"`
	// GoOn lets a front lift the hold by itself when answers have waited for long.
	GoOn bool `json:"goOn,omitempty"`
	// Transactions keeps each one whole with its offsets. Topics must then cover all.
	Transactions bool `json:"transactions,omitempty"`
}

// None reports whether the terms ask for nothing.
func (t Terms) None() bool { return len(t.Topics) == 0 }

// Equal reports whether two terms say the same.
func (t Terms) Equal(o Terms) bool {
	if t.None() && o.None() {
		return true // Terms without topics ask for nothing, whatever their other fields say.
	}
	return slices.Equal(t.Topics, o.Topics) && slices.Equal(t.Include, o.Include) && slices.Equal(t.Exclude, o.Exclude) &&
		t.GoOn == o.GoOn && t.Transactions == o.Transactions
}

// Selection answers which topics some terms cover. It is safe for concurrent use, and nil covers none.
type Selection struct {
	each  [][3][]*regexp.Regexp
	known sync.Map // answers by topic
}

// Select returns the topics that any of the terms covers. An expression that can't be compiled matches nothing.
func Select(all ...Terms) *Selection {
	s := &Selection{}
	for _, t := range all {
		var compiled [3][]*regexp.Regexp
		for i, list := range [][]string{t.Topics, t.Include, t.Exclude} {
			for _, x := range list {
				if re, err := regexp.Compile(`\A(?s:` + x + `)\z`); err == nil {
					compiled[i] = append(compiled[i], re)
				}
			}
		}
		s.each = append(s.each, compiled)
	}
	return s
}

// Coverable reports whether any terms can cover a topic. It leaves out more than the topics of Kafka and Lockstep, because
// all releases must read the same from stored terms. Otherwise a report would vouch for answers that an older front never held.
func Coverable(topic string) bool { return !strings.HasPrefix(topic, "__") }

// Covers reports whether a topic is selected.
func (s *Selection) Covers(topic string) bool {
	if s == nil {
		return false
	}
	if covered, ok := s.known.Load(topic); ok {
		return covered.(bool)
	}
	matches := func(list []*regexp.Regexp) bool {
		return slices.ContainsFunc(list, func(re *regexp.Regexp) bool { return re.MatchString(topic) })
	}
	covered := Coverable(topic) && slices.ContainsFunc(s.each, func(t [3][]*regexp.Regexp) bool {
		return matches(t[0]) && matches(t[1]) && !matches(t[2])
	})
	s.known.Store(topic, covered)
	return covered
}

// Lift counts the occasions on which the hold was lifted for the clients of one cluster. Both numbers only grow.
type Lift struct {
	// Claim is the state of the switch in which an operator last declared the other cluster lost.
	Claim int64 `json:"claim,omitempty"`
	// Auto grows with each lift that claims nothing: an operator's, or that of a front which gives up waiting, as [Terms].GoOn allows.
	Auto int64 `json:"auto,omitempty"`
}

// After reports whether l has a lift that o lacks.
func (l Lift) After(o Lift) bool { return l.Claim > o.Claim || l.Auto > o.Auto }

// Join returns the lifts of both.
func (l Lift) Join(o Lift) Lift { return Lift{max(l.Claim, o.Claim), max(l.Auto, o.Auto)} }

// Promise stands in the source's ledger, for fronts that start while the journal can't be read. It always asks for as much
// as the journal does, or for more.
type Promise struct {
	Terms []Terms `json:"terms"` // two while they are being changed
	Ended Lift    `json:"ended"` // the lifts that are over

	selection *Selection
}

// UnmarshalJSON also compiles the terms.
func (p *Promise) UnmarshalJSON(text []byte) error {
	type plain Promise
	err := json.Unmarshal(text, (*plain)(p))
	p.selection = Select(p.Terms...)
	return err
}

// NewPromise returns a promise of some terms.
func NewPromise(ended Lift, terms ...Terms) *Promise {
	return &Promise{Terms: terms, Ended: ended, selection: Select(terms...)}
}

// Covers reports whether the promise is about a topic. It accepts nil.
func (p *Promise) Covers(topic string) bool { return p != nil && p.selection.Covers(topic) }

// Equal reports whether two promises say the same. It accepts nil.
func (p *Promise) Equal(o *Promise) bool {
	if p == nil || o == nil {
		return p == o
	}
	return p.Ended == o.Ended && slices.EqualFunc(p.Terms, o.Terms, Terms.Equal)
}
