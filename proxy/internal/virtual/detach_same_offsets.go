package virtual

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/detach/clientnote"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// A topic that is detached with its offsets has clients here and at the brokers, even within one group. From its level
// on, both see the same offsets. Groups store what a member at the brokers needs: the brokers' offset, and no leader
// epoch, because the epochs of the two sides differ. So the proxy drops the epoch of each offset that it commits or
// fetches, and translates those below the level.
//
// The old offsets end where the log has jumped to its level, so a lag that is reckoned from one would count the jump.
// But the offsets within the jump are free. They are the brokers' too: a group that stands there is shown its offset as it
// is stored, and a reader there gets the older records at the brokers' offsets (H26).

// Translator converts share groups' offsets, and those below a partition's level. That may need the log, which the group's
// coordinator lacks, so it uses Lockstep's own login.
type Translator interface {
	// Go runs work on another goroutine. It returns false if the proxy is ending.
	Go(work func(context.Context)) bool
	Translate(ctx context.Context, k partkey.Key, l *epoch.Log, offset int64, toBrokers bool) (int64, error)
	// End returns the brokers' high watermark.
	End(ctx context.Context, k partkey.Key) (int64, error)
}

// groupWaits is the error for a group's request that must be sent again.
var groupWaits = kerr.CoordinatorLoadInProgress.Code

// anyLeaving reports whether the requests of groups need a handler. They do before the detach too: the command waits for
// the commits in flight, and an instance that is cut off from the ledger doesn't hear of it.
func (h *Handlers) anyLeaving() bool {
	return h.detach != nil && (h.detach.AnyDetached() || h.detach.AnyFilled())
}

// levelling reports whether writes to a partition must wait until every instance knows its level.
func (h *Handlers) levelling(p *ledger.Partition) bool {
	d := h.detachment(p.Topic)
	return d.PauseWrites && d.PausesClients(h.now())
}

// unsure reports whether it is unknown for now whose offsets a topic's groups store.
func (h *Handlers) unsure(topic string) bool {
	if h.view.Fresh() {
		return h.detachment(topic).PausesClients(h.now())
	}
	p := h.view.Partition(topic, 0)
	return h.detach.FilledForDetach(topic) && (!usable(p) || p.Record.State.Writable())
}

// groupOffset points to a mirror partition's entry in a group's request or answer.
type groupOffset struct {
	group, topic  string
	partition     int32
	offset        *int64
	epoch         *int32
	refuse        func(code int16)
	old           bool              // the client needs the old offset, even within the jump
	startIn       *ledger.Partition // set for a share group's new start, which must lie within that log
	log           *epoch.Log
	move          *ledger.Note // may say that the stored offset is still an old one
	given, result int64
}

// groupOffsets collects the entries of mirror partitions.
type groupOffsets struct {
	h   *Handlers
	all []*groupOffset
}

func (g *groupOffsets) add(name string, id [16]byte, o groupOffset) {
	if topic, ok := g.h.mirrorTopic(name, id); ok && o.partition >= 0 {
		o.topic = topic
		g.all = append(g.all, &o)
	}
}

func (g *groupOffsets) unsure() bool {
	return slices.ContainsFunc(g.all, func(o *groupOffset) bool { return g.h.unsure(o.topic) })
}

// convert changes the entries of levelled topics for the brokers, or for the client. It refuses those that it can't.
func (g *groupOffsets) convert(x Exchange, toBrokers bool, done func()) {
	var due []*groupOffset
	topics := map[string]bool{}
	for _, o := range g.all {
		d := g.h.detachment(o.topic)
		if d.SameOffsetsFrom == nil {
			continue
		}
		*o.epoch = -1
		if *o.offset < 0 || *o.offset >= d.SameFrom(o.partition) {
			continue
		}
		p := g.h.snapshot(partkey.Of(o.topic, o.partition), [16]byte{})
		if p == nil {
			o.refuse(groupWaits)
			continue
		}
		if !o.old && d.InJump(o.partition, p.Log, *o.offset) {
			continue
		}
		o.log = p.Log
		o.given = *o.offset
		if !toBrokers {
			o.move = ledger.GroupTranslationNote.Find(g.h.detach, g.h.detach.GroupTranslationID(o.topic, o.group))
		}
		due = append(due, o)
		topics[o.topic] = true
	}
	if len(due) == 0 {
		done()
		return
	}
	if !toBrokers { // the broker has shown the offsets to this client
		g.h.translate(x, due, false, done)
		return
	}
	authorise(x, slices.Collect(maps.Keys(topics)), mayRead, func(denied map[string]int16) {
		due = slices.DeleteFunc(due, func(o *groupOffset) bool {
			code, refused := denied[o.topic]
			if refused {
				o.refuse(code)
			}
			return refused
		})
		g.h.translate(x, due, true, done)
	})
}

var errNoTranslator = errors.New("the proxy is ending, or has no translator")

func (h *Handlers) translate(x Exchange, due []*groupOffset, toBrokers bool, done func()) {
	failures := make([]error, len(due))
	finish := func() {
		for i, o := range due {
			if failures[i] != nil {
				x.Log().Debug("a group's offset can't be translated now",
					"group", o.group, "topic", o.topic, "partition", o.partition, "err", failures[i])
				o.refuse(groupWaits)
			} else {
				*o.offset = o.result
			}
		}
		done()
	}
	poster, ok := x.(Poster)
	if ok && h.translator != nil && h.translator.Go(func(ctx context.Context) {
		var wg sync.WaitGroup
		for i, o := range due {
			wg.Go(func() { o.result, failures[i] = o.translate(ctx, h.translator, toBrokers) })
		}
		wg.Wait()
		poster.Post(finish)
	}) {
		return
	}
	for i := range failures {
		failures[i] = errNoTranslator
	}
	finish()
}

func (o *groupOffset) translate(ctx context.Context, t Translator, toBrokers bool) (int64, error) {
	if o.move != nil { // the command ended before it had committed the new offsets
		m, err := ledger.GroupTranslationNote.Read(o.move)
		if err != nil {
			return 0, err
		}
		if slices.ContainsFunc(m.Offsets, func(at *ledger.TranslatedOffset) bool { return at.Partition == o.partition && at.Old == o.given }) {
			return o.given, nil
		}
	}
	k := partkey.Of(o.topic, o.partition)
	at, err := t.Translate(ctx, k, o.log, o.given, toBrokers)
	if err != nil || o.startIn == nil {
		return at, err
	}
	return o.startWithin(ctx, t, k, at)
}

// inJump reports whether a client's offset is the brokers', although it lies below the level.
func (h *Handlers) inJump(p *ledger.Partition, offset int64) bool {
	return h.detachment(p.Topic).InJump(p.Partition, p.Log, offset)
}

// atBrokers returns the place of a live batch for a reader within the jump. It has the epoch of the jump, so that the
// reader's position is still valid after an election.
func atBrokers(l *epoch.Log, at epoch.Placed) epoch.Placed {
	at.V = at.P
	at.VEnd = at.PEnd
	at.Epoch = max(at.Epoch, l.Chain.At(l.Open().VStart-1))
	return at
}

// stragglerLife is how long a client counts as reading below a level, unless it is seen above. A consumer may pause for
// that long between two polls.
const stragglerLife = 5 * time.Minute

// stragglers remembers who reads below a level. Such a client may store an offset that doesn't hold at the brokers.
type stragglers struct {
	mu   sync.Mutex
	seen map[clientnote.Straggler]time.Time
}

// straggling notes a reader's position, if it is below its partition's level or has just reached that.
func (f *fetch) straggling(p *fetchPart) {
	same := f.h.detachment(p.partKey.Topic).SameFrom(p.partKey.Partition)
	if same == 0 {
		return
	}
	c := f.x.State().cursor(p.partKey, p.log)
	level := p.offset >= same
	if level && c.level {
		return
	}
	c.level = level
	who := clientnote.Straggler{Topic: p.log.Topic, Partition: p.partKey.Partition, Client: clientnote.Name(f.x.Header().ClientID)}
	s := &f.h.stragglers
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.seen == nil {
		s.seen = map[clientnote.Straggler]time.Time{}
	}
	delete(s.seen, who)
	if !level && len(s.seen) < clientnote.Most {
		s.seen[who] = f.h.now()
	}
}

// Stragglers returns the clients that have lately read below a level.
func (h *Handlers) Stragglers() []clientnote.Straggler {
	s := &h.stragglers
	s.mu.Lock()
	defer s.mu.Unlock()
	maps.DeleteFunc(s.seen, func(_ clientnote.Straggler, at time.Time) bool { return h.now().Sub(at) > stragglerLife })
	return slices.Collect(maps.Keys(s.seen))
}
