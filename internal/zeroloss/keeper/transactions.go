package keeper

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/lockstep-kafka/lockstep/internal/groups/groupmove"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
)

// txnUpkeep belongs to the goroutine of [Keeper.keepTransactions].
type txnUpkeep struct {
	upkeep
	earlier earlier
	// offsets and producers are when those were last looked at.
	offsets, producers look
	old                int64 // a position that is older than producersEvery
}

type look struct {
	when time.Time
	at   int64 // the journal's position then
}

// earlier is what must arrive before transactions are protected. The journal knows too little of those that began before every
// front held every topic (Z15).
type earlier struct {
	at    int64                      // the position from which on they did; 0 until then
	open  kadm.DescribedTransactions // those that were open then, and still are
	ends  map[partkey.Key]int64      // what was safe when the last had ended, where that is not stable yet
	ended time.Time                  // when that was; zero until then
	asked time.Time                  // when the groups were last looked at
}

const (
	// groupsEvery spaces a question that goes over all partitions.
	groupsEvery = 500 * time.Millisecond
	// offsetsEvery bounds how long a failover could undo the reset of a group.
	offsetsEvery = 2 * time.Second
	// producersEvery is the least time for which the journal remembers a producer's last transaction.
	producersEvery = time.Minute
)

// keepTransactions takes the steps that only transactions need, until ctx ends. They maintain the journal, the topic on the destination in
// which fronts record the outcomes of transactions. A position is an entry's place in the journal.
func (k *Keeper) keepTransactions(ctx context.Context) {
	u := &txnUpkeep{upkeep: upkeep{Keeper: k}}
	for ctx.Err() == nil {
		here := k.o.Source.SwitchChanged()
		there := k.o.Destination.SwitchChanged()
		var needed bool
		k.journal.Read(func(s *zeroloss.State) { needed = s.Terms.Transactions || s.Sealed > 0 })
		for _, step := range []func(context.Context) error{u.open, u.awaitEarlier, u.forgetOffsets, u.forgetProducers} {
			if !needed || k.journal.Err() != nil {
				break
			}
			limit, cancel := context.WithTimeout(ctx, requestLimit)
			if err := step(limit); err != nil {
				k.o.Logger.Debug("a step of zero_loss will be tried again", "err", err)
			}
			cancel()
		}
		select {
		case <-here:
		case <-there:
		case <-time.After(pace):
		case <-ctx.Done():
		}
	}
}

// open ends a seal when the clients are back on the source. A failover seals the journal, which then ignores all entries about
// transactions. Sealed is the sequence number that the switch's state had at that failover, or 0 without a seal.
func (u *txnUpkeep) open(ctx context.Context) error {
	var seq int64
	settled, due := true, false
	for s := range u.o.States {
		st := s[u.o.Cluster.Other()]
		seq = max(seq, st.Seq)
		settled = settled && st.Settled()
	}
	leaving, _ := u.leaving()
	u.judge(func(known zeroloss.Upkeep) {
		// The clients use the source, no failover is taking them away, and no switch is under way.
		clientsBack := known.InUse && !leaving && settled
		// A state that is no newer than the seal may be from before the failover. It must not end the seal that the failover relies on.
		due = clientsBack && known.Journal.Sealed > 0 && seq > known.Journal.Sealed
	})
	if !due {
		return nil
	}
	return u.journal.Append(ctx, zeroloss.Entry{Open: seq})
}

// awaitEarlier takes the next step towards the entry from which on transactions are protected. That entry must wait until the destination
// has the transactions that began before the fronts held responses (Z15).
func (u *txnUpkeep) awaitEarlier(ctx context.Context) (err error) {
	e := &u.earlier
	var due, idle bool
	var held int64
	u.judge(func(known zeroloss.Upkeep) {
		s := known.Journal
		// The entry is due if transactions are to be protected and are not yet. This instance must also know of every lift that the journal
		// has ended, or its knowledge is outdated.
		due = s.ExactDue() && !s.Ended.After(known.Lift)
		switch {
		case !due || !known.InUse:
			*e = earlier{} // The entry is not due, or the source has no clients whose transactions could be open.
		case e.at < max(s.Begun, s.Need, s.Forgot):
			// Since the wait began, the hold has begun again, or a front has joined it or was lost. More transactions may have begun
			// without the hold, so the wait starts over.
			*e = earlier{}
		case e.at > s.At:
			*e = earlier{} // The wait began at a position that the journal doesn't have, as when the journal was lost.
		}

		idle = !known.InUse
		if !due || e.at != 0 {
			return // No wait is needed, or it has already begun.
		}
		// The wait begins once every front holds every topic (Z15). A source without clients needs no such hold, because only a
		// planned switch brings clients without a lift, and that leaves nothing behind.
		if idle || s.AllHeld(zeroloss.Others{Lift: known.Lift, Registered: known.Registered}, u.deleted) {
			held = s.At
		}
	})
	switch {
	case !due || max(held, e.at) == 0:
		return nil
	case idle:
		return u.journal.Append(ctx, zeroloss.Entry{Exact: held})
	case e.ended.IsZero():
		if err := u.awaitEnded(ctx, held); err != nil || e.ended.IsZero() {
			return err
		}
	}
	u.journal.Read(func(s *zeroloss.State) {
		maps.DeleteFunc(e.ends, func(k partkey.Key, end int64) bool {
			p := s.Part(k)
			return p.MostStable >= min(end, p.MostSafe) || u.deleted(k.Topic)
		})
	})
	if len(e.ends) > 0 || time.Since(e.asked) < groupsEvery {
		return nil
	}
	e.asked = time.Now()
	if !u.o.GroupsCarried().After(e.ended) {
		return nil
	}
	return u.journal.Append(ctx, zeroloss.Entry{Exact: e.at})
}

// awaitEnded asks the coordinators. held is the position at which the wait begins, or 0 if it has begun before.
func (u *txnUpkeep) awaitEnded(ctx context.Context, held int64) error {
	e := &u.earlier
	adm := kadm.NewClient(u.o.Client)
	listed, err := adm.ListTransactions(ctx, nil, []string{"Ongoing", "PrepareCommit"})
	if err != nil {
		return err
	}
	ids := slices.DeleteFunc(listed.TransactionalIDs(), func(id string) bool {
		_, was := e.open[id]
		if held == 0 && !was {
			return true // Drop it from the list: it has begun after the wait did, so the hold covers it.
		}
		return strings.HasPrefix(id, ledger.TransactionalIDPrefix) // Drop Lockstep's own writes to the ledger too.
	})
	open, err := u.describe(ctx, ids)
	if err != nil {
		return err
	}
	maps.DeleteFunc(open, func(id string, t kadm.DescribedTransaction) bool {
		was := e.open[id]
		return held == 0 && (t.ProducerID != was.ProducerID || t.StartTimestamp != was.StartTimestamp)
	})
	e.at = max(e.at, held)
	e.open = open
	if len(open) > 0 {
		return nil
	}
	if lingers, err := u.membersLinger(ctx); lingers || err != nil {
		return err
	}
	e.ended = time.Now()
	e.ends = map[partkey.Key]int64{}
	u.journal.Read(func(s *zeroloss.State) {
		for k, p := range s.Each {
			e.ends[k] = p.MostSafe
		}
	})
	return nil
}

// membersLinger reports whether one of the source's groups has members on the destination, where it gets no offsets then. A
// cluster that was lost remembers them until their sessions end.
func (u *txnUpkeep) membersLinger(ctx context.Context) (bool, error) {
	listed, err := kadm.NewClient(u.o.Client).ListGroups(ctx)
	if err != nil {
		return false, err
	}
	apart := u.apart() // the groups that have moved with a wave are empty here
	own := func(name string) bool {
		g, ok := listed[name]
		return ok && (!apart || g.State != "Empty")
	}
	found, err := groupmove.ActiveReaders(ctx, u.o.DestinationClient, own, u.Protects)
	return slices.ContainsFunc(found, func(g groupmove.Group) bool { return g.Kind != groupmove.Share }), err
}

// describe returns those of some transactional ids whose transaction may still commit, or lacks markers.
func (u *txnUpkeep) describe(ctx context.Context, ids []string) (kadm.DescribedTransactions, error) {
	if len(ids) == 0 {
		return nil, nil
	}
	all, err := kadm.NewClient(u.o.Client).DescribeTransactions(ctx, ids...)
	maps.DeleteFunc(all, func(_ string, t kadm.DescribedTransaction) bool {
		if !errors.Is(t.Err, kerr.TransactionalIDNotFound) {
			err = errors.Join(err, t.Err)
		}
		return t.State != "Ongoing" && t.State != "PrepareCommit"
	})
	return all, err
}

// since calls f with the position of the last look, if the next one is due and the clients are on the source.
func (u *txnUpkeep) since(l *look, every time.Duration, f func(s *zeroloss.State, at int64)) {
	if time.Since(l.when) < every {
		return
	}
	u.judge(func(known zeroloss.Upkeep) {
		if s := known.Journal; known.InUse && s.Sealed == 0 {
			f(s, l.at)
			*l = look{time.Now(), s.At}
		}
	})
}

// forgetOffsets removes the offsets that something other than a transaction has replaced. A failover would otherwise undo a reset.
func (u *txnUpkeep) forgetOffsets(ctx context.Context) error {
	var offsets []zeroloss.Offset
	u.since(&u.offsets, offsetsEvery, func(s *zeroloss.State, at int64) {
		for _, list := range s.Groups {
			offsets = append(offsets, slices.DeleteFunc(slices.Clone(list), func(o zeroloss.Offset) bool { return o.Intent > at })...)
		}
	})
	// An offset is stable only when its marker has been written. But until then a group's first one looks like none.
	there := fetchOffsets(kadm.RequireStable(ctx), kadm.NewClient(u.o.Client), offsets)
	passed := []zeroloss.Offset{}
	offsets = slices.DeleteFunc(offsets, func(o zeroloss.Offset) bool {
		at, known := there(o)
		if known && at > o.Offset {
			passed = append(passed, o)
		}
		// The journal forgets the offsets that stay in the list, which are those of groups that were reset or deleted. Returning true takes
		// an offset off the list, so that the journal keeps it.
		switch {
		case !known:
			return true // The source has not said where the group stands.
		case at >= o.Offset:
			return true // The group has not been reset. If it has gone further, the destination is asked below.
		}
		// A group without an offset may still be waiting for the commit marker of a recent transaction. Intent is the position at which
		// that transaction asked to commit.
		return at < 0 && o.Intent > u.old
	})
	here := fetchOffsets(ctx, kadm.NewClient(u.o.DestinationClient), passed)
	offsets = append(offsets, slices.DeleteFunc(passed, func(o zeroloss.Offset) bool {
		at, _ := here(o)
		return at <= o.Offset
	})...)
	if len(offsets) == 0 {
		return nil
	}
	return u.journal.Append(ctx, zeroloss.Entry{Forget: &zeroloss.Forget{Offsets: offsets}})
}

// fetchOffsets reads the groups of some offsets. The result tells where a group stands, which is -1 if it has no offset.
func fetchOffsets(ctx context.Context, adm *kadm.Client, offsets []zeroloss.Offset) func(zeroloss.Offset) (at int64, known bool) {
	groups := map[string]bool{}
	for _, o := range offsets {
		groups[o.Group] = true
	}
	found := adm.FetchManyOffsets(ctx, slices.Collect(maps.Keys(groups))...)
	return func(o zeroloss.Offset) (int64, bool) {
		g, answered := found[o.Group]
		if r, ok := g.Fetched.Lookup(o.Topic, o.Partition); ok && g.Err == nil {
			return r.At, r.Err == nil
		}
		return -1, answered && (g.Err == nil || errors.Is(g.Err, kerr.GroupIDNotFound))
	}
}

// forgetProducers keeps the journal small. Some applications take a new transactional id for each transaction.
func (u *txnUpkeep) forgetProducers(ctx context.Context) error {
	var f zeroloss.Forget
	u.since(&u.producers, producersEvery, func(s *zeroloss.State, at int64) {
		f.Producers = s.Idle(at)
		f.Since = at
		u.old = at
	})
	open, err := u.describe(ctx, f.Producers)
	f.Producers = slices.DeleteFunc(f.Producers, func(id string) bool {
		_, ok := open[id]
		return ok
	})
	if err != nil || len(f.Producers) == 0 {
		return err
	}
	return u.journal.Append(ctx, zeroloss.Entry{Forget: &f})
}
