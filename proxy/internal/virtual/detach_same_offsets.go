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

// A topic that is detached with same_offsets has some clients at the proxy and others directly at the brokers, even within one group. The
// detach makes the offsets that the proxy shows jump forward to the brokers' own. After this jump, both kinds of client see the same
// offsets. Groups store what a direct member needs: the brokers' offset, and no leader epoch, because the proxy's epochs differ from the
// brokers'. So the proxy drops the epoch of each offset that it commits or fetches, and translates the offsets from before the jump.
//
// There is one exception, which keeps the jump out of a group's lag (H26). Suppose that the offsets jump from 100 to 500, and a group has
// stored the brokers' offset 490. Translated to 90, that offset would show a lag of 410 instead of 10. So a stored offset within the jump
// is not translated. The proxy has never shown a record at such an offset, so it recognises the offset in a Fetch, and responds with the
// brokers' offsets.

// Translator converts a group's offsets between the numbering that clients see and the brokers' numbering. It is used for share groups, and
// for offsets from before a detach. A conversion may have to read the partition, which the client's connection to the group coordinator
// can't do. So a Translator uses Lockstep's own login.
type Translator interface {
	// Go runs work on another goroutine. It returns false if the proxy is shutting down.
	Go(work func(context.Context)) bool
	Translate(ctx context.Context, k partkey.Key, l *epoch.Log, offset int64, toBrokers bool) (int64, error)
	// End returns the brokers' high watermark.
	End(ctx context.Context, k partkey.Key) (int64, error)
}

// groupRetryLater is the error that makes a client send a group request again.
var groupRetryLater = kerr.CoordinatorLoadInProgress.Code

// anyDetaching reports whether any topic is detached, or was filled for a later detach. If so, the proxy must inspect groups' offset
// requests. It must do so even before the detach, for two reasons. It tracks the commits in flight, so that the detach command can wait for
// them. And it refuses the requests while it can't read the ledger, because it could miss the detach.
func (h *Handlers) anyDetaching() bool {
	return h.detach != nil && (h.detach.AnyDetached() || h.detach.AnyFilled())
}

// writesAwaitDetach reports whether writes to a partition must wait for a detach. The detach makes the offsets that clients see jump
// forward to equal the brokers' offsets. Writes wait until every instance has read that change from the ledger.
func (h *Handlers) writesAwaitDetach(p *ledger.Partition) bool {
	d := h.detachment(p.Topic)
	return d.PauseWrites && d.PausesClients(h.now())
}

// numberingUnknown reports whether a detach may be converting a topic's committed offsets right now. The proxy then can't tell whether a
// group has stored the source's offset or the brokers'.
func (h *Handlers) numberingUnknown(topic string) bool {
	if h.view.Fresh() {
		return h.detachment(topic).PausesClients(h.now())
	}
	p := h.view.Partition(topic, 0)
	return h.detach.FilledForDetach(topic) && (!usable(p) || p.Record.State.Writable())
}

// groupOffset refers to one group's offset for one mirror partition, inside a request or a response. The proxy uses it to translate the
// offset in place, or to refuse it.
type groupOffset struct {
	group, topic string
	partition    int32
	offset       *int64
	epoch        *int32
	refuse       func(code int16)
	// needsOldOffset is set if the client needs the offset as it was before a detach. A detach makes the offsets that clients see jump
	// forward. Without this flag, a stored offset within that jump is returned untranslated.
	needsOldOffset bool
	// startIn is nil unless the offset is a share group's new start. It is then the partition's ledger state, which is used to keep the
	// start within the log.
	startIn *ledger.Partition
	log     *epoch.Log
	// translationNote is the ledger entry in which the detach lists the group's old and new offsets. It may show that the stored offset has
	// not been converted yet.
	translationNote *ledger.Note
	given, result   int64
}

// groupOffsets collects the mirrored partitions' offsets from one offset commit or one OffsetFetch response. For detached topics, the proxy
// converts them all at once between the numbering that clients see and the brokers' numbering.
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

func (g *groupOffsets) numberingUnknown() bool {
	return slices.ContainsFunc(g.all, func(o *groupOffset) bool { return g.h.numberingUnknown(o.topic) })
}

// convert translates the offsets of topics that were detached with same_offsets, either for the brokers or for the client. It refuses the
// offsets that it can't translate.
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
			o.refuse(groupRetryLater)
			continue
		}
		if !o.needsOldOffset && d.InJump(o.partition, p.Log, *o.offset) {
			continue
		}
		o.log = p.Log
		o.given = *o.offset
		if !toBrokers {
			o.translationNote = ledger.GroupTranslationNote.Find(g.h.detach, g.h.detach.GroupTranslationID(o.topic, o.group))
		}
		due = append(due, o)
		topics[o.topic] = true
	}
	if len(due) == 0 {
		done()
		return
	}
	if !toBrokers { // No authorisation is needed, because the broker has already returned the offsets to this client.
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
				o.refuse(groupRetryLater)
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
	if o.translationNote != nil { // The detach command ended before it had committed the converted offsets.
		m, err := ledger.GroupTranslationNote.Read(o.translationNote)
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
	return o.clampStart(ctx, t, k, at)
}

// inJump reports whether a client's offset lies within a detach's jump. A detach makes the offsets that clients see jump forward to equal
// the brokers' offsets. The proxy passes an offset within the jump to the broker untranslated.
func (h *Handlers) inJump(p *ledger.Partition, offset int64) bool {
	return h.detachment(p.Topic).InJump(p.Partition, p.Log, offset)
}

// withBrokerOffsets makes a batch appear at the broker's offsets instead of the translated ones. A detach makes the offsets that clients
// see jump forward, and a consumer whose offset lies within that jump reads by the broker's offsets. The batch gets at least the leader
// epoch of the jump's offsets, so that the consumer's position is still valid after a leader election.
func withBrokerOffsets(l *epoch.Log, at epoch.Placed) epoch.Placed {
	at.V = at.P
	at.VEnd = at.PEnd
	at.Epoch = max(at.Epoch, l.Chain.At(l.Open().VStart-1))
	return at
}

// stragglerTTL is how long the proxy goes on reporting a client that has fetched records from before a detach. A consumer may pause for
// that long between two polls. The report ends earlier if the client reaches the records from after the detach.
const stragglerTTL = 5 * time.Minute

// stragglers is the set of clients that have recently fetched records from before a topic's detach. The proxy shows those records at other
// offsets than the brokers do. It reports these clients, because an offset that they have saved would be wrong once they connect to the
// brokers directly.
type stragglers struct {
	mu   sync.Mutex
	seen map[clientnote.Straggler]time.Time
}

// trackStraggler remembers the client if it fetches records from before the topic's detach. It forgets the client once the client reaches
// the later records, which have the same offsets at the proxy and at the brokers.
func (f *fetch) trackStraggler(p *fetchPart) {
	same := f.h.detachment(p.partKey.Topic).SameFrom(p.partKey.Partition)
	if same == 0 {
		return
	}
	c := f.x.State().cursor(p.partKey, p.log)
	pastJump := p.offset >= same
	if pastJump && c.pastJump {
		return
	}
	c.pastJump = pastJump
	who := clientnote.Straggler{Topic: p.log.Topic, Partition: p.partKey.Partition, Client: clientnote.Name(f.x.Header().ClientID)}
	s := &f.h.stragglers
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.seen == nil {
		s.seen = map[clientnote.Straggler]time.Time{}
	}
	delete(s.seen, who)
	if !pastJump && len(s.seen) < clientnote.MaxListed {
		s.seen[who] = f.h.now()
	}
}

// Stragglers returns the clients that have recently fetched offsets from before a topic's detach.
func (h *Handlers) Stragglers() []clientnote.Straggler {
	s := &h.stragglers
	s.mu.Lock()
	defer s.mu.Unlock()
	maps.DeleteFunc(s.seen, func(_ clientnote.Straggler, at time.Time) bool { return h.now().Sub(at) > stragglerTTL })
	return slices.Collect(maps.Keys(s.seen))
}
