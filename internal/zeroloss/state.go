package zeroloss

import (
	"cmp"
	"math"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
)

// State is what a journal says up to a position. Its zero value is an empty journal. All its numbers but offsets are positions.
type State struct {
	At    int64 `json:"at"`
	Begun int64 `json:"begun,omitempty"` // of the Begin that is in force
	Terms Terms `json:"terms"`
	Ended Lift  `json:"ended,omitzero"` // by that Begin
	Heard Lift  `json:"heard,omitzero"` // of which fronts have told
	// From is since when fronts hold the partitions that are not behind. It is 0 until one has caught up, because new topics
	// must not wait for a mirror that doesn't run.
	From int64 `json:"from,omitempty"`
	// Changed is when fronts last had to hold more.
	Changed int64 `json:"changed,omitempty"`
	// Need is when a front last began to hold all partitions. What it had released lies below any end that is read later.
	Need int64 `json:"need,omitempty"`
	// Forgot is when a witness was last lost: no living process knows all that was released before.
	Forgot int64 `json:"forgot,omitempty"`
	// Weak is when that last was a front which may have answered acks=1 at once. It is never above Forgot, so the owners of any
	// release compare their copies after it.
	Weak int64 `json:"weak,omitempty"`
	// Stirred is when owners last got something to do other than mirroring.
	Stirred int64 `json:"stirred,omitempty"`

	// Thinned is when the writers of all partitions were last counted.
	Thinned int64 `json:"thinned,omitempty"`

	Parts  map[string]map[int32]*Part `json:"parts,omitempty"`
	Fronts map[string]*Word           `json:"fronts,omitempty"`

	Producers map[string]*Producer `json:"producers,omitempty"` // by transactional id
	Groups    map[string][]Offset  `json:"groups,omitempty"`    // as committed transactions have left them
	Forgotten int64                `json:"forgotten,omitempty"` // when a producer that is gone had last changed
	Exact     int64                `json:"exact,omitempty"`     // see [Entry]
	// Sealed is the [Seal].Seq of the failover that has ended the decisions, or 0. Opened is that of the newest [Entry].Open.
	Sealed int64 `json:"sealed,omitempty"`
	Opened int64 `json:"opened,omitempty"`
	// Trusted says that transactions were protected at the seal. Otherwise the failover goes by their markers.
	Trusted bool `json:"trusted,omitempty"`

	selection *Selection
}

// Part is a partition's share of a [State].
type Part struct {
	Token   uint64 `json:"token,omitempty"` // of the claim that counts
	History string `json:"history,omitempty"`
	// Safe and Stable are those of the present owner, and the two others the highest of any owner in this history.
	Safe       int64 `json:"safe,omitempty"`
	Stable     int64 `json:"stable,omitempty"`
	MostSafe   int64 `json:"mostSafe,omitempty"`
	MostStable int64 `json:"mostStable,omitempty"`
	Upto       int64 `json:"upto,omitempty"`
	Moved      int64 `json:"moved,omitempty"` // when Safe last changed
	Asked      int64 `json:"asked,omitempty"`

	Writers *Writers `json:"writers,omitempty"` // in this history

	Behind bool `json:"behind,omitempty"` // see [Begin]
	// From and Need are like those of the state, for a partition that has caught up later than the first.
	From int64 `json:"from,omitempty"`
	Need int64 `json:"need,omitempty"`
}

// Restore makes a state usable that was decoded. An earlier release's snapshot lacks Weak.
func (s *State) Restore() {
	s.selection = Select(s.Terms)
	s.Weak = cmp.Or(s.Weak, s.Forgot)
}

// Covers reports whether the terms in force are about a topic.
func (s *State) Covers(topic string) bool { return s.selection.Covers(topic) }

// Part returns what is known of a partition. It is empty if nothing is.
func (s *State) Part(k partkey.Key) Part {
	if p := s.Parts[k.Topic][k.Partition]; p != nil {
		return *p
	}
	return Part{}
}

// Each yields the known partitions of the topics that the terms cover, in no order.
func (s *State) Each(yield func(partkey.Key, *Part) bool) {
	for topic, parts := range s.Parts {
		if !s.Covers(topic) {
			continue
		}
		for n, p := range parts {
			if !yield(partkey.Of(topic, n), p) {
				return
			}
		}
	}
}

// Wanted reports whether a partition's owner must compare it with the source's end, and tell that in [Mark].Upto.
func (s *State) Wanted(k partkey.Key) bool {
	p := s.Part(k)
	return p.Upto < max(s.Begun, s.Need, s.Forgot, p.Need, p.Asked, 1)
}

// Apply takes in the entries at the next position.
func (s *State) Apply(at int64, entries ...Entry) {
	s.At = at
	if s.Parts == nil {
		s.Parts = map[string]map[int32]*Part{}
	}
	for i := range entries {
		e := &entries[i]
		for _, m := range e.Marks {
			s.mark(m)
		}
		if e.Step != nil {
			s.step(e.Step)
		} else if len(e.Marks) == 0 {
			s.Stirred = at
			s.rare(e)
		}
	}
}

func (s *State) rare(e *Entry) {
	for _, k := range e.Asks {
		s.part(k).Asked = s.At
	}
	for _, topic := range e.Drop {
		delete(s.Parts, topic)
	}
	switch {
	case e.Claim != nil:
		s.claim(e.Claim)
	case e.Word != nil:
		s.word(*e.Word)
	case e.Gone != nil:
		if was := s.Fronts[e.Gone.Front]; was != nil && was.Process == e.Gone.Process {
			s.caughtOn(was, math.MaxInt64)
			s.lose(was)
			delete(s.Fronts, was.Front)
		}
	case e.Begin != nil && e.Begin.After == s.Begun:
		s.begin(e.Begin)
	case e.Forget != nil:
		s.forget(e.Forget)
	case e.Seal != nil:
		s.seal(e.Seal)
	case e.Open > 0:
		s.open(e.Open)
	case e.Exact > 0 && e.Exact < s.At:
		s.Exact = max(s.Exact, e.Exact)
	case e.Close:
		for _, parts := range s.Parts {
			for _, p := range parts {
				p.Token = 0
			}
		}
	}
}

func (s *State) part(k partkey.Key) *Part {
	if s.Parts[k.Topic] == nil {
		s.Parts[k.Topic] = map[int32]*Part{}
	}
	p := s.Parts[k.Topic][k.Partition]
	if p == nil {
		p = &Part{Behind: s.From == 0}
		s.Parts[k.Topic][k.Partition] = p
	}
	return p
}

func (s *State) claim(c *Claim) {
	p := s.part(partkey.Of(c.Topic, c.Partition))
	if p.History != c.History {
		// The log was cut or begun anew, so what was safe before says nothing about it.
		p.History = c.History
		p.MostSafe = 0
		p.MostStable = 0
		p.Upto = 0
		p.Writers = nil
	}
	if p.Token != c.Token {
		// A new owner vouches for nothing until its first mark. A claim that merely lands twice changes nothing.
		p.Token = c.Token
		p.Safe = 0
		p.Stable = 0
		p.Moved = s.At
	}
}

func (s *State) mark(m Mark) {
	p := s.Parts[m.Topic][m.Partition]
	if p != nil && m.Headers != nil {
		s.headers(p, m)
	}

	switch {
	case p == nil:
		return // The partition was never claimed, or has been dropped.
	case p.Token != m.Token:
		return // The mark's claim is void, so the mark could vouch for batches that a new owner hides (Z2).
	case m.Token == 0:
		return // No claim has this token. It only matches a partition that has no valid claim.
	}

	if m.Safe > p.Safe {
		p.Safe = m.Safe
		p.Moved = s.At
	}
	p.Stable = max(p.Stable, m.Stable)
	p.Upto = max(p.Upto, m.Upto)
	p.MostSafe = max(p.MostSafe, p.Safe)
	p.MostStable = max(p.MostStable, p.Stable)

	if p.Behind && p.Upto >= s.Begun && s.Covers(m.Topic) {
		// The copy has reached an end that the source had after the Begin, so fronts must hold the partition from now on (Z6).
		p.Behind = false
		p.From = s.At
		s.Changed = s.At
		if s.From == 0 {
			s.From = s.At
		}
	}
}

func (s *State) word(w Word) {
	was := s.Fronts[w.Front]
	if was == nil || was.Process != w.Process {
		s.lose(was)
		if w.Owes {
			s.Need = s.At // The front has released records that are not safe yet, so the copies must catch up with those (Z6).
		}
	}
	if was != nil {
		s.caughtOn(was, w.Seen)
	}
	s.Heard = s.Heard.Join(w.Lift)
	if s.Fronts == nil {
		s.Fronts = map[string]*Word{}
	}
	s.Fronts[w.Front] = &w
}

// caughtOn notes the partitions that a front holds now, and may have let pass when it gave its last word.
func (s *State) caughtOn(was *Word, seen int64) {
	news := func(at int64) bool { return was.Seen < at && at <= seen }
	if was.Loose || news(s.From) {
		s.Need = s.At
	}
	if was.Seen >= s.Changed {
		return
	}
	for _, p := range s.Each {
		if news(p.From) {
			p.Need = s.At
		}
	}
}

func (s *State) begin(b *Begin) {
	before := s.selection
	anew := b.Anew || s.Terms.None()
	if !b.Terms.Equal(s.Terms) {
		s.Forgot = s.At
	}
	s.Begun = s.At
	s.Changed = s.At
	s.Terms = b.Terms
	s.Ended = s.Ended.Join(b.Lift)
	s.beginTxns()
	s.Restore()

	if b.Terms.None() {
		s.From = 0
		s.Parts = map[string]map[int32]*Part{}
		s.Fronts = nil
		return
	}

	// For a topic whose hold begins here, only this entry says which partitions must catch up first.
	for k, p := range s.Each {
		if anew || !before.Covers(k.Topic) {
			p.Behind = false
		}
	}
	if anew || s.From > 0 {
		s.From = s.At
	}
	for topic, n := range b.Behind {
		for i := int32(0); i < n && (anew || !before.Covers(topic)); i++ {
			s.part(partkey.Of(topic, i)).Behind = true
			if anew {
				s.From = 0
			}
		}
	}

	// A front that has given no word gets an empty one, so that no partition counts as protected before that front confirms.
	for _, id := range b.Fronts {
		if s.Fronts[id] == nil {
			s.word(Word{Front: id})
		}
	}
}
