package keeper

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
)

const (
	// requestLimit bounds what is tried again anyway.
	requestLimit = 3 * time.Second
	// dropEvery is how often the journal is searched for deleted topics.
	dropEvery = 10 * time.Second
)

// upkeep belongs to the goroutine of [Keeper.keepJournal].
type upkeep struct {
	*Keeper
	missed  map[string]time.Time // since when the ledgers lack a front that has given its word
	dropped time.Time
}

// keepJournal takes the steps that need the destination, until ctx ends.
func (k *Keeper) keepJournal(ctx context.Context) {
	u := &upkeep{Keeper: k, dropped: time.Now()}
	for ctx.Err() == nil {
		stirred := k.journal.Stirred()
		there := k.o.Destination.SwitchChanged()
		for _, step := range []func(context.Context) error{
			u.giveWord, u.promiseAndBegin, u.callRoll, u.dropCopied, u.dropDeleted, u.dropBounds,
		} {
			if k.journal.Err() != nil {
				break
			}
			limit, cancel := context.WithTimeout(ctx, requestLimit)
			err := step(limit)
			cancel()
			if err != nil {
				k.o.Logger.Debug("a step of zero_loss will be tried again", "err", err)
				stirred = nil
				break
			}
		}
		select {
		case <-stirred:
		case <-there:
		case <-time.After(pace):
		case <-ctx.Done():
		}
	}
}

// giveWord waits until the front is registered, because others remove the word of one that is not.
func (u *upkeep) giveWord(ctx context.Context) error {
	switch _, member := u.o.Destination.SwitchAcks(u.o.Mirror)[u.o.ID]; {
	case !member:
		return nil // The destination's ledger doesn't list this front yet.
	case u.file.Load().terms.None():
		return nil // A front whose file lacks zero_loss gives no word. Other instances tell the journal that it may hold nothing.
	case !u.registered()[u.o.ID]:
		return nil // The ledgers don't say yet that its file has zero_loss, so other instances would overrule its word.
	}

	var w zeroloss.Word
	var due bool
	acks0 := u.ownAcks0()
	u.journal.Read(func(s *zeroloss.State) {
		u.mu.Lock()
		defer u.mu.Unlock()
		_, final := u.leaving()
		if u.blind {
			final = 0 // The front has released records without knowing their offsets, so it can't give a complete account.
		}
		f := u.front(s)
		f.Acks0 = acks0
		w, due = f.Word(u.released, final, slices.Sorted(maps.Keys(u.knows)))
	})
	if !due {
		return nil
	}
	return u.journal.Append(ctx, zeroloss.Entry{Word: &w})
}

// agreed returns the file's terms if every living instance has the same, and otherwise nil.
func (k *Keeper) agreed() *zeroloss.Terms {
	f := k.file.Load()
	for _, i := range slices.Concat(k.o.Source.Instances(), k.o.Destination.Instances()) {
		for _, key := range []string{Key, "topics.include", "topics.exclude"} {
			if time.Now().Before(i.Lease) && i.Mirrors[k.o.Mirror][key] != f.digest[key] {
				return nil
			}
		}
	}
	return &f.terms
}

// judge calls f with all that the instance knows, unless that may be old, or a switch is under way. Callers change the zero_loss settings
// in force by it, or end lifts, which they must not do on outdated facts.
func (u *upkeep) judge(f func(zeroloss.Upkeep)) {
	st := u.o.Source.Switch(u.o.Mirror)
	if !u.o.Source.Fresh() || !u.o.Destination.Fresh() {
		return // One of the ledgers has not lately been read to its end, so a lift or a switch may be missing.
	}
	if st.Seq == 0 || st.Err != nil {
		return // The source's ledger doesn't say yet where the clients are (Seq counts from 1), or that entry can't be read.
	}

	known := zeroloss.Upkeep{Agreed: u.agreed(), Registered: u.registered()}
	for s := range u.o.States {
		own := s[u.o.Cluster]
		known.InUse = known.InUse || own.Side == epoch.SideDestination
		if !own.Settled() {
			return
		}
	}
	u.journal.Read(func(s *zeroloss.State) {
		known.Front = u.front(s)
		// The claims differ if the other cluster has been declared lost since the switch was read above.
		if known.Lift.Claim == st.Claim {
			if l := u.lasts(); l != nil {
				known.Lasting = l.Lift
			}
			f(known)
		}
	})
}

// promiseAndBegin puts terms into force, and ends lifts.
func (u *upkeep) promiseAndBegin(ctx context.Context) error {
	var note *ledger.Note
	var b *zeroloss.Begin
	var inUse bool
	u.judge(func(known zeroloss.Upkeep) {
		switch due := known.Due(); {
		case due.Equal(known.Promise):
			b = known.Begin()
			inUse = known.InUse
		case due == nil:
			note = promiseNote.Tombstone(u.o.Mirror)
		default:
			note = promiseNote.New(u.o.Mirror, *due)
		}
	})
	if note != nil {
		if err := u.o.Writer.PutNotes(ctx, note); err != nil {
			return err
		}
		return u.promiseAndBegin(ctx)
	}
	if b == nil {
		return nil
	}
	if inUse {
		var err error
		covered := zeroloss.Select(b.Terms)
		b.Behind, err = u.list(ctx, func(topic string) bool { return covered.Covers(topic) && !u.copied(topic) })
		if err != nil {
			return err
		}
	}
	return u.journal.Append(ctx, zeroloss.Entry{Begin: b})
}

// list returns the number of partitions of some of the source's topics.
func (k *Keeper) list(ctx context.Context, wanted func(topic string) bool) (map[string]int32, error) {
	p, err := ask.All(ctx, k.o.Client)
	if err != nil {
		return nil, err
	}
	found := map[string]int32{}
	for name, t := range p.Topics {
		if wanted(name) {
			found[name] = int32(len(t.Partitions))
		}
	}
	return found, nil
}

// callRoll speaks for the fronts that can't. One has left only if both ledgers have been read since it was first missed.
func (u *upkeep) callRoll(ctx context.Context) error {
	var entries, gone []zeroloss.Entry
	u.judge(func(known zeroloss.Upkeep) { entries, gone = known.Roll() })
	missed := map[string]time.Time{}
	for _, e := range gone {
		since, ok := u.missed[e.Gone.Front]
		if !ok {
			since = time.Now()
		}
		source, there := u.o.Source.SyncedSince(since)
		destination, here := u.o.Destination.SyncedSince(since)
		missed[e.Gone.Front] = since
		if there && here && u.hasLeft(source, destination, e.Gone.Front) {
			entries = append(entries, e)
		}
	}
	u.missed = missed
	if len(entries) == 0 {
		return nil
	}
	return u.journal.Append(ctx, entries...)
}

// hasLeft looks again, because a front's registration may have been read since the roll was made.
func (k *Keeper) hasLeft(source, destination ledger.SyncedView, front string) bool {
	_, registered := k.registeredIn(source.View(), destination.View())[front]
	return !registered
}

// dropCopied removes the topics that have left with a wave, because no owner would vouch for them again.
func (u *upkeep) dropCopied(ctx context.Context) error {
	var topics []string
	if u.apart() {
		u.judge(func(known zeroloss.Upkeep) {
			topics = slices.DeleteFunc(slices.Collect(maps.Keys(known.Journal.Parts)), func(topic string) bool { return !u.copied(topic) })
		})
	}
	if len(topics) == 0 {
		return nil
	}
	return u.journal.Append(ctx, zeroloss.Entry{Drop: topics})
}

// dropDeleted removes the topics that the source lacks, and of which the destination has no copy.
func (u *upkeep) dropDeleted(ctx context.Context) error {
	if time.Since(u.dropped) < dropEvery {
		return nil
	}
	u.dropped = time.Now()
	var topics []string
	u.judge(func(known zeroloss.Upkeep) {
		topics = slices.DeleteFunc(slices.Collect(maps.Keys(known.Journal.Parts)), u.o.Destination.HasTopic)
	})
	if len(topics) == 0 {
		return nil
	}
	found, err := u.list(ctx, func(string) bool { return true })
	topics = slices.DeleteFunc(topics, func(name string) bool {
		_, ok := found[name]
		return ok
	})
	if err != nil || len(topics) == 0 {
		return err
	}
	topics, err = u.uncopied(ctx, topics)
	if err != nil || len(topics) == 0 {
		return err
	}
	return u.journal.Append(ctx, zeroloss.Entry{Drop: topics})
}

// uncopied returns the topics of which the destination has no copy now. The records of a short-lived topic may be unread still.
func (k *Keeper) uncopied(ctx context.Context, topics []string) ([]string, error) {
	now, err := k.o.Destination.Sync(ctx, time.Now())
	if err != nil {
		return nil, err
	}
	return slices.DeleteFunc(topics, now.HasTopic), nil
}
