package enforcer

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

// txnUpkeep is the state of the goroutine that maintains the transactions in the zero-loss journal. The goroutine determines from when
// transactions count as protected, and removes the producers and offsets that no failover needs any more.
type txnUpkeep struct {
	journalUpkeep
	earlier earlierTxns
	// offsets and producers say when the journal's group offsets and producers were last checked for removal.
	offsets, producers checkTime
	oldPosition        int64 // a journal position that was reached at least producersEvery ago
}

// checkTime is the moment at which a periodic clean-up of the zero-loss journal last ran, both by the clock and as a position in the
// journal. The next run is scheduled from it, and removes only entries from before that position.
type checkTime struct {
	when time.Time
	at   int64 // the journal's position at that time
}

// earlierTxns tracks the transactions that began before every front held every topic. The zero-loss journal has incomplete entries for
// them. So transactions count as protected only after these have ended, and the destination has their markers and offsets (Z15).
type earlierTxns struct {
	at   int64                      // the journal position from which every front held every topic; 0 until then
	open kadm.DescribedTransactions // the transactions that were open at that position, and still are
	// ends has how far each partition was copied when the last of these transactions had ended. A partition is removed once all
	// transactions below that offset have their markers copied.
	ends            map[partkey.Key]int64
	ended           time.Time // when the last of these transactions was found to have ended; zero until then
	groupsCheckedAt time.Time // when the copy of the groups' offsets was last checked
}

const (
	// groupsEvery is the least time between two checks of whether the groups' offsets are copied, because each check goes over all
	// partitions.
	groupsEvery = 500 * time.Millisecond
	// offsetsEvery is how often the journal's group offsets are compared with the source. It limits the time in which a failover could undo
	// the reset of a group's offsets.
	offsetsEvery = 2 * time.Second
	// producersEvery is the least time for which the journal remembers a producer's last transaction.
	producersEvery = time.Minute
)

// maintainTransactions repeats the maintenance of the zero-loss journal that only zero_loss.transactions needs, until ctx ends.
func (k *Enforcer) maintainTransactions(ctx context.Context) {
	u := &txnUpkeep{journalUpkeep: journalUpkeep{Enforcer: k}}
	for ctx.Err() == nil {
		sourceChanged := k.o.Source.SwitchChanged()
		destinationChanged := k.o.Destination.SwitchChanged()
		var needed bool
		k.journal.Read(func(s *zeroloss.State) { needed = s.Settings.Transactions || s.Sealed > 0 })
		for _, step := range []func(context.Context) error{u.unseal, u.awaitEarlierTxns, u.forgetOffsets, u.forgetProducers} {
			if !needed || k.journal.Err() != nil {
				break
			}
			limit, cancel := context.WithTimeout(ctx, requestTimeout)
			if err := step(limit); err != nil {
				k.o.Logger.Debug("a step of zero_loss will be tried again", "err", err)
			}
			cancel()
		}
		select {
		case <-sourceChanged:
		case <-destinationChanged:
		case <-time.After(pollInterval):
		case <-ctx.Done():
		}
	}
}

// unseal makes the journal accept entries about transactions again, once the clients are back on the source. A failover seals the journal,
// which then ignores all such entries.
func (u *txnUpkeep) unseal(ctx context.Context) error {
	var seq int64
	settled, due := true, false
	for s := range u.o.States {
		st := s[u.o.Cluster.Other()]
		seq = max(seq, st.Seq)
		settled = settled && st.Settled()
	}
	leaving, _ := u.clientsLeaving()
	u.withPlanner(func(known zeroloss.UpkeepPlanner) {
		// The clients use the source, no failover is taking them away, and no switch is under way.
		clientsBack := known.ClientsOnSource && !leaving && settled
		// A switch state that is no newer than the seal may be from before the failover. It must not end the seal, on which the failover
		// relies.
		due = clientsBack && known.Journal.Sealed > 0 && seq > known.Journal.Sealed
	})
	if !due {
		return nil
	}
	return u.journal.Append(ctx, zeroloss.Entry{Unseal: seq})
}

// awaitEarlierTxns does the next step towards the journal entry that declares transactions protected. That entry must wait until the
// destination has the transactions that began before the fronts held responses (Z15).
func (u *txnUpkeep) awaitEarlierTxns(ctx context.Context) (err error) {
	e := &u.earlier
	var due, idle bool
	var held int64
	u.withPlanner(func(known zeroloss.UpkeepPlanner) {
		s := known.Journal
		// The entry is due if transactions should be protected but are not yet. This instance's copy of the ledger must also contain every
		// lift that the journal lists as ended. Otherwise that copy is outdated.
		due = s.TxnProtectionDue() && !s.EndedLifts.After(known.Lift)
		switch {
		case !due || !known.ClientsOnSource:
			*e = earlierTxns{} // The entry is not due, or the source has no clients whose transactions could be open.
		case e.at < max(s.ActivatedAt, s.CatchUpAfter, s.ForgotAt):
			// Since the wait began, the hold has restarted, another front has begun to hold responses, or a front was lost. More
			// transactions may have begun without the hold, so the wait starts over.
			*e = earlierTxns{}
		case e.at > s.At:
			*e = earlierTxns{} // The wait began at a position that the journal doesn't have, as when the journal was lost.
		}

		idle = !known.ClientsOnSource
		if !due || e.at != 0 {
			return // No wait is needed, or it has already begun.
		}
		// The wait begins once every front holds every topic (Z15). A source without clients needs no such hold. Clients can get there
		// without a lift only by a planned switch, which leaves no records uncopied.
		if idle || s.AllHeld(zeroloss.LedgerFacts{Lift: known.Lift, Registered: known.Registered}, u.deletedOnSource) {
			held = s.At
		}
	})
	switch {
	case !due || max(held, e.at) == 0:
		return nil
	case idle:
		return u.journal.Append(ctx, zeroloss.Entry{TxnsProtectedFrom: held})
	case e.ended.IsZero():
		if err := u.checkEarlierTxnsEnded(ctx, held); err != nil || e.ended.IsZero() {
			return err
		}
	}
	u.journal.Read(func(s *zeroloss.State) {
		maps.DeleteFunc(e.ends, func(k partkey.Key, end int64) bool {
			p := s.Part(k)
			return p.MaxStable >= min(end, p.MaxSafe) || u.deletedOnSource(k.Topic)
		})
	})
	if len(e.ends) > 0 || time.Since(e.groupsCheckedAt) < groupsEvery {
		return nil
	}
	e.groupsCheckedAt = time.Now()
	if !u.o.GroupsCopiedUntil().After(e.ended) {
		return nil
	}
	return u.journal.Append(ctx, zeroloss.Entry{TxnsProtectedFrom: e.at})
}

// checkEarlierTxnsEnded queries the source's coordinators for the transactions that began before the hold, and sets u.earlier.ended once
// all of them have ended. On the first call of a wait, held is the journal position at which the wait begins. On later calls it is 0.
func (u *txnUpkeep) checkEarlierTxnsEnded(ctx context.Context, held int64) error {
	e := &u.earlier
	adm := kadm.NewClient(u.o.Client)
	listed, err := adm.ListTransactions(ctx, nil, []string{"Ongoing", "PrepareCommit"})
	if err != nil {
		return err
	}
	ids := slices.DeleteFunc(listed.TransactionalIDs(), func(id string) bool {
		_, was := e.open[id]
		if held == 0 && !was {
			return true // Drop the transaction from the list. It has begun after the wait did, so the hold protects it.
		}
		// Also drop the transactions with which Lockstep writes the ledger.
		return strings.HasPrefix(id, ledger.TransactionalIDPrefix)
	})
	open, err := u.describeOpenTxns(ctx, ids)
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
	if lingers, err := u.hasMembersOnDestination(ctx); lingers || err != nil {
		return err
	}
	e.ended = time.Now()
	e.ends = map[partkey.Key]int64{}
	u.journal.Read(func(s *zeroloss.State) {
		for k, p := range s.Each {
			e.ends[k] = p.MaxSafe
		}
	})
	return nil
}

// hasMembersOnDestination reports whether any of the source's groups has members on the destination. Offsets can't be copied to such a
// group. A cluster that comes back after it was lost keeps its former members until their sessions time out.
func (u *txnUpkeep) hasMembersOnDestination(ctx context.Context) (bool, error) {
	listed, err := kadm.NewClient(u.o.Client).ListGroups(ctx)
	if err != nil {
		return false, err
	}
	bothInUse := u.bothHaveClients() // Groups that have moved with a wave are empty on the source, and are skipped.
	own := func(name string) bool {
		g, ok := listed[name]
		return ok && (!bothInUse || g.State != "Empty")
	}
	found, err := groupmove.ActiveReaders(ctx, u.o.DestinationClient, own, u.Protects)
	return slices.ContainsFunc(found, func(g groupmove.Group) bool { return g.Kind != groupmove.Share }), err
}

// describeOpenTxns describes the given transactional ids on the source. It returns only those whose transaction may still commit, or whose
// commit markers are not all written yet.
func (u *txnUpkeep) describeOpenTxns(ctx context.Context, ids []string) (kadm.DescribedTransactions, error) {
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

// runIfDue calls f for a periodic clean-up whose last run is recorded in l, and then updates l. f gets the journal position of that last
// run. A run is due when the interval every has passed. It is skipped unless the clients use the source and no failover has sealed the
// journal.
func (u *txnUpkeep) runIfDue(l *checkTime, every time.Duration, f func(s *zeroloss.State, at int64)) {
	if time.Since(l.when) < every {
		return
	}
	u.withPlanner(func(known zeroloss.UpkeepPlanner) {
		if s := known.Journal; known.ClientsOnSource && s.Sealed == 0 {
			f(s, l.at)
			*l = checkTime{time.Now(), s.At}
		}
	})
}

// forgetOffsets removes from the journal the group offsets that were replaced outside of a transaction. Otherwise a failover would undo the
// reset of a group's offsets.
func (u *txnUpkeep) forgetOffsets(ctx context.Context) error {
	var offsets []zeroloss.GroupOffset
	u.runIfDue(&u.offsets, offsetsEvery, func(s *zeroloss.State, at int64) {
		for _, list := range s.Groups {
			offsets = append(offsets, slices.DeleteFunc(slices.Clone(list), func(o zeroloss.GroupOffset) bool { return o.Intent > at })...)
		}
	})
	// An offset is stable only once its transaction's marker has been written. Until then, a group's first offset appears to be missing.
	onSource := fetchOffsets(kadm.RequireStable(ctx), kadm.NewClient(u.o.Client), offsets)
	passed := []zeroloss.GroupOffset{}
	offsets = slices.DeleteFunc(offsets, func(o zeroloss.GroupOffset) bool {
		at, known := onSource(o)
		if known && at > o.Offset {
			passed = append(passed, o)
		}
		// The journal forgets the offsets that stay in the list, which are those of groups that were reset or deleted. Returning true
		// removes an offset from the list, so that the journal keeps it.
		switch {
		case !known:
			return true // The source has not returned the group's offset.
		case at >= o.Offset:
			return true // The group has not been reset. If it has committed a higher offset, the destination is checked below.
		}
		// A group without an offset may still be waiting for the commit marker of a recent transaction. o.Intent is the journal position at
		// which that transaction's EndTxn was announced.
		return at < 0 && o.Intent > u.oldPosition
	})
	onDestination := fetchOffsets(ctx, kadm.NewClient(u.o.DestinationClient), passed)
	offsets = append(offsets, slices.DeleteFunc(passed, func(o zeroloss.GroupOffset) bool {
		at, _ := onDestination(o)
		return at <= o.Offset
	})...)
	if len(offsets) == 0 {
		return nil
	}
	return u.journal.Append(ctx, zeroloss.Entry{Forget: &zeroloss.Forget{Offsets: offsets}})
}

// fetchOffsets fetches the committed offsets of all groups that appear in offsets. The returned function gives a group's committed offset
// for a partition, or -1 if it has none, and whether the fetch has succeeded.
func fetchOffsets(ctx context.Context, adm *kadm.Client, offsets []zeroloss.GroupOffset) func(zeroloss.GroupOffset) (at int64, known bool) {
	groups := map[string]bool{}
	for _, o := range offsets {
		groups[o.Group] = true
	}
	found := adm.FetchManyOffsets(ctx, slices.Collect(maps.Keys(groups))...)
	return func(o zeroloss.GroupOffset) (int64, bool) {
		g, responded := found[o.Group]
		if r, ok := g.Fetched.Lookup(o.Topic, o.Partition); ok && g.Err == nil {
			return r.At, r.Err == nil
		}
		return -1, responded && (g.Err == nil || errors.Is(g.Err, kerr.GroupIDNotFound))
	}
}

// forgetProducers removes idle transactional ids from the journal, to keep its state small. Some applications use a new transactional id
// for each transaction.
func (u *txnUpkeep) forgetProducers(ctx context.Context) error {
	var f zeroloss.Forget
	u.runIfDue(&u.producers, producersEvery, func(s *zeroloss.State, at int64) {
		f.Producers = s.IdleProducers(at)
		f.Since = at
		u.oldPosition = at
	})
	open, err := u.describeOpenTxns(ctx, f.Producers)
	f.Producers = slices.DeleteFunc(f.Producers, func(id string) bool {
		_, ok := open[id]
		return ok
	})
	if err != nil || len(f.Producers) == 0 {
		return err
	}
	return u.journal.Append(ctx, zeroloss.Entry{Forget: &f})
}
