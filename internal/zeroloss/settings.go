package zeroloss

import (
	"encoding/json"
	"regexp"
	"slices"
	"strings"
	"sync"
)

// Settings is a mirror's zero_loss configuration, which says which topics are protected, and how. The zero value protects no topic.
type Settings struct {
	// Topics, Include and Exclude are RE2 expressions that must match a whole topic name. Include and Exclude repeat the mirror's topic
	// filter, so that only mirrored topics are protected. Otherwise fronts would wait for ever for the copy of a topic that is not
	// mirrored.
	Topics  []string `json:"topics,omitempty"`
	Include []string `json:"include,omitempty"`
	Exclude []string `json:"exclude,omitempty"`
	// GoOn lets a front lift the hold by itself when responses have waited for a long time.
	GoOn bool `json:"goOn,omitempty"`
	// Transactions makes a failover keep each transaction completely, with its consumer offsets, or not at all. Topics must then select all
	// topics.
	Transactions bool `json:"transactions,omitempty"`
}

// None reports whether the settings protect no topic.
func (t Settings) None() bool { return len(t.Topics) == 0 }

// Equal reports whether t and o have the same effect.
func (t Settings) Equal(o Settings) bool {
	if t.None() && o.None() {
		return true // Settings without topics protect nothing, whatever their other fields contain.
	}
	return slices.Equal(t.Topics, o.Topics) && slices.Equal(t.Include, o.Include) && slices.Equal(t.Exclude, o.Exclude) &&
		t.GoOn == o.GoOn && t.Transactions == o.Transactions
}

// Selection is a matcher for topic names, compiled from one or more zero_loss [Settings]. It reports whether the settings select a topic
// for protection. It is safe for concurrent use, and a nil Selection selects no topic.
type Selection struct {
	each  [][3][]*regexp.Regexp
	cache sync.Map // earlier results, by topic
}

// Select returns a matcher for the topics that any of the given settings select. An expression that can't be compiled matches nothing.
func Select(all ...Settings) *Selection {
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

// Coverable reports whether zero_loss settings can select a topic at all. They can't if the name begins with "__", even if the topic
// belongs to an application. The rule can't be relaxed, because all releases must interpret stored settings alike. Otherwise a new release
// could report a topic as protected while older fronts don't hold responses for that topic.
func Coverable(topic string) bool { return !strings.HasPrefix(topic, "__") }

// Covers reports whether a topic is selected.
func (s *Selection) Covers(topic string) bool {
	if s == nil {
		return false
	}
	if covered, ok := s.cache.Load(topic); ok {
		return covered.(bool)
	}
	matches := func(list []*regexp.Regexp) bool {
		return slices.ContainsFunc(list, func(re *regexp.Regexp) bool { return re.MatchString(topic) })
	}
	covered := Coverable(topic) && slices.ContainsFunc(s.each, func(t [3][]*regexp.Regexp) bool {
		return matches(t[0]) && matches(t[1]) && !matches(t[2])
	})
	s.cache.Store(topic, covered)
	return covered
}

// Lift numbers the lifts of the hold, with one counter for each kind of lift. A value stands for all lifts up to its numbers, which only
// grow. Lockstep keeps one value for the lifts that were ordered, and another for those that have ended. The hold is suspended while the
// first value is ahead of the second.
type Lift struct {
	// Claim is the sequence number of the last `switch --lost`, by which an operator declared the other cluster lost.
	Claim int64 `json:"claim,omitempty"`
	// Auto is the number of the last lift that didn't come from a switch. Such a lift comes from `lockstep lift`, or from a front whose
	// responses have waited too long for the destination ([Settings].GoOn).
	Auto int64 `json:"auto,omitempty"`
}

// After reports whether either counter of l is higher than in o, which means that l has a newer lift.
func (l Lift) After(o Lift) bool { return l.Claim > o.Claim || l.Auto > o.Auto }

// Join returns a Lift that has, for each counter, the higher value of l and o.
func (l Lift) Join(o Lift) Lift { return Lift{max(l.Claim, o.Claim), max(l.Auto, o.Auto)} }

// LedgerSettings is a copy of the zero_loss settings that is stored in the source's ledger. It also says which lifts have ended. The
// settings in force are stored on the destination, so a front that starts while the destination is unreachable uses this copy. The copy
// always protects at least as much as the settings in force.
type LedgerSettings struct {
	Settings   []Settings `json:"terms"` // both the old and the new settings while they are being changed
	EndedLifts Lift       `json:"ended"`

	selection *Selection
}

// UnmarshalJSON decodes p, and compiles the topic expressions of its settings.
func (p *LedgerSettings) UnmarshalJSON(text []byte) error {
	type plain LedgerSettings
	err := json.Unmarshal(text, (*plain)(p))
	p.selection = Select(p.Settings...)
	return err
}

// NewLedgerSettings returns a LedgerSettings that protects every topic which any of the given settings select.
func NewLedgerSettings(ended Lift, settings ...Settings) *LedgerSettings {
	return &LedgerSettings{Settings: settings, EndedLifts: ended, selection: Select(settings...)}
}

// Covers reports whether any of p's settings select a topic. p may be nil.
func (p *LedgerSettings) Covers(topic string) bool { return p != nil && p.selection.Covers(topic) }

// Equal reports whether the fields Settings and EndedLifts are the same in p and o. Either argument may be nil.
func (p *LedgerSettings) Equal(o *LedgerSettings) bool {
	if p == nil || o == nil {
		return p == o
	}
	return p.EndedLifts == o.EndedLifts && slices.EqualFunc(p.Settings, o.Settings, Settings.Equal)
}
