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

// txnUpkeep is the state of the background goroutine for zero_loss.transactions. The goroutine declares transactions protected once a
// failover could no longer tear any of them apart. It also removes old entries about transactions from the zero-loss journal, the topic in
// which fronts record them.
type txnUpkeep struct {
	journalUpkeep
	earlier earlierTxns
	// offsets and producers say when the journal's group offsets and producers were last checked for removal.
	offsets, producers checkTime
	oldPosition        int64 // a journal position that was reached at least producersEvery ago
}

// checkTime says when a periodic clean-up last ran. The clean-up removes old entries from the zero-loss journal, the topic in which fronts
// record transactions. The next run is scheduled by the clock time, and removes only entries from before the stored position.
type checkTime struct {
	when time.Time
	at   int64 // the journal's position at that time
}

// earlierTxns tracks the transactions that began before the hold was in force at all fronts and for all topics. Fronts have recorded such
// transactions only in part, so a failover could tear them apart. Transactions count as protected only once all the earlier ones have
// ended, and the destination has their markers and offsets (Z15).
type earlierTxns struct {
	// the position in the zero-loss journal at which the hold was found to be fully in force; 0 until then
	at   int64
	open kadm.DescribedTransactions // the transactions that were open at that position, and still are
	// ends has an offset for each partition: how far it was copied when the last of these transactions ended. The map's entry is deleted
	// once every transaction below its offset has its marker copied.
	ends            map[partkey.Key]int64
	ended           time.Time // when the last of these transactions was found to have ended; zero until then
	groupsCheckedAt time.Time // when the copy of the groups' offsets was last checked
}

const (
	// groupsEvery is the least time between two checks of whether the groups' offsets are copied, because each check goes over all
	// partitions.
	groupsEvery = 500 * time.Millisecond
	// offsetsEvery is how often the group offsets that fronts have recorded for transactions are compared with the source. If somebody
	// resets a group to a lower offset, the recorded offset must be removed. Until that happens, a failover would move the group forward
	// again.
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

// unseal lets fronts record transactions again once the clients are back on the source. A failover had sealed the zero-loss journal, the
// topic in which they are recorded, so that new entries about transactions were ignored.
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
		// The seal has the sequence number of the switch that wrote it. If the ledger has no higher number, this instance may be seeing the
		// state from before the failover. The seal must then stay, because the failover needs the recorded outcomes to be final.
		due = clientsBack && known.Journal.Sealed > 0 && seq > known.Journal.Sealed
	})
	if !due {
		return nil
	}
	return u.journal.Append(ctx, zeroloss.Entry{Unseal: seq})
}

// awaitEarlierTxns declares transactions protected as soon as that is true. Some transactions may have begun before the hold was in force,
// and the destination must have these first (Z15). The function is called repeatedly, and keeps its progress in u.earlier.
func (u *txnUpkeep) awaitEarlierTxns(ctx context.Context) (err error) {
	e := &u.earlier
	var due, idle bool
	var held int64
	u.withPlanner(func(known zeroloss.UpkeepPlanner) {
		s := known.Journal
		// Go on only if transactions should be protected but are not yet. Also require that this instance knows of every lift that has
		// ended. If it doesn't, its copy of the source's ledger is outdated.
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
		// Once the hold is fully in force, begin to wait for the transactions that are open (Z15). If the source has no clients, begin at
		// once. Clients can come to the source only by a planned switch, which leaves no records uncopied, or with the hold lifted.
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

// checkEarlierTxnsEnded checks whether the transactions that began before the hold have ended on the source, and if so sets
// u.earlier.ended. The first call lists the open transactions, and later calls check only those. In the first call, the parameter held is
// the position in the zero-loss journal at which the hold was fully in force. In later calls it is 0.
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
			return true // The transaction was not open at the first call. So it began under the hold, and need not be waited for.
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
// group. This happens if the destination had the clients before it was lost: when it comes back, it keeps their memberships until the
// sessions time out.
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

// runIfDue calls f for a periodic clean-up, if the given interval has passed since the run that l describes. It then updates l. f gets the
// position that the zero-loss journal had at the previous run. The clean-up runs only while clients use the source, and never while a
// failover has frozen the recorded transactions (see [zeroloss.Seal]).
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

// forgetOffsets removes outdated group offsets from the zero-loss journal, where fronts record the offsets that transactions commit. An
// offset is outdated once a later commit or a reset has replaced it. A failover raises each group to its recorded offsets, so an outdated
// one would undo a reset.
func (u *txnUpkeep) forgetOffsets(ctx context.Context) error {
	var offsets []zeroloss.GroupOffset
	u.runIfDue(&u.offsets, offsetsEvery, func(s *zeroloss.State, at int64) {
		for _, list := range s.Groups {
			offsets = append(offsets, slices.DeleteFunc(slices.Clone(list), func(o zeroloss.GroupOffset) bool { return o.Intent > at })...)
		}
	})
	// Require stable offsets. Otherwise, until a transaction's marker is written, a group that has never committed before would seem to
	// have no offset.
	onSource := fetchOffsets(kadm.RequireStable(ctx), kadm.NewClient(u.o.Client), offsets)
	passed := []zeroloss.GroupOffset{}
	offsets = slices.DeleteFunc(offsets, func(o zeroloss.GroupOffset) bool {
		at, known := onSource(o)
		if known && at > o.Offset {
			passed = append(passed, o)
		}
		// Keep in the slice only the offsets of groups that were reset or deleted. These offsets are deleted from the zero-loss journal
		// below.
		switch {
		case !known:
			return true // The source has not returned the group's offset.
		case at >= o.Offset:
			return true // The group has not been reset. If it has committed a higher offset, the destination is checked below.
		}
		// If the group has no offset, it may have been deleted, or the commit marker may not be written yet. So keep the recorded offset if
		// its transaction is recent.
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
