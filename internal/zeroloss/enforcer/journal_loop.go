package enforcer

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
	// requestTimeout limits operations that are retried anyway.
	requestTimeout = 3 * time.Second
	// dropEvery is how often the journal is searched for deleted topics.
	dropEvery = 10 * time.Second
)

// journalUpkeep is the state of the goroutine that maintains the zero-loss journal. The journal is a topic on the destination, from which
// fronts learn which responses to hold. The goroutine reports this front's status, puts zero_loss settings into force, and removes fronts
// and topics that no longer exist.
type journalUpkeep struct {
	*Enforcer
	// A front is missing if it has a status in the journal, but is registered in neither ledger. missingSince has the time at which each
	// such front was first noticed.
	missingSince  map[string]time.Time
	lastDropCheck time.Time
}

// maintainJournal keeps the zero-loss journal, a topic on the destination, up to date until ctx ends. It writes the fronts' statuses and
// changed settings, and removes obsolete topics and fronts.
func (k *Enforcer) maintainJournal(ctx context.Context) {
	u := &journalUpkeep{Enforcer: k, lastDropCheck: time.Now()}
	for ctx.Err() == nil {
		controlChanged := k.journal.ControlChanged()
		destinationChanged := k.o.Destination.SwitchChanged()
		for _, step := range []func(context.Context) error{
			u.reportStatus, u.activateSettings, u.reportForOtherFronts, u.dropMovedTopics, u.dropDeleted, u.dropStaleBounds,
		} {
			if k.journal.Err() != nil {
				break
			}
			limit, cancel := context.WithTimeout(ctx, requestTimeout)
			err := step(limit)
			cancel()
			if err != nil {
				k.o.Logger.Debug("a step of zero_loss will be tried again", "err", err)
				controlChanged = nil
				break
			}
		}
		select {
		case <-controlChanged:
		case <-destinationChanged:
		case <-time.After(pollInterval):
		case <-ctx.Done():
		}
	}
}

// reportStatus writes this front's status to the journal if the status has changed. It writes nothing until the front is registered in the
// ledger, because other instances remove the status of an unregistered front.
func (u *journalUpkeep) reportStatus(ctx context.Context) error {
	switch _, listed := u.o.Destination.SwitchAcks(u.o.Mirror)[u.o.ID]; {
	case !listed:
		return nil // The destination's ledger doesn't list this front yet.
	case u.config.Load().settings.None():
		// A front whose configuration lacks zero_loss reports no status. Other instances report on its behalf that it can't be relied on to
		// hold responses.
		return nil
	case !u.registered()[u.o.ID]:
		// The ledgers don't show yet that this front's configuration has zero_loss, so other instances would overwrite its status.
		return nil
	}

	var w zeroloss.FrontStatus
	var due bool
	acks0 := u.ownAcks0()
	u.journal.Read(func(s *zeroloss.State) {
		u.mu.Lock()
		defer u.mu.Unlock()
		_, claim := u.clientsLeaving()
		if u.releasedUnknown {
			// The front has acknowledged uncopied records whose offsets it doesn't know. A status with a claim would declare its list of
			// such offsets complete, so send none.
			claim = 0
		}
		f := u.frontState(s)
		f.Acks0 = acks0
		w, due = f.DueStatus(u.released, claim, slices.Sorted(maps.Keys(u.knownFronts)))
	})
	if !due {
		return nil
	}
	return u.journal.Append(ctx, zeroloss.Entry{Status: &w})
}

// agreedSettings returns the zero_loss settings of this instance's configuration if every running instance has the same ones, and otherwise
// nil.
func (k *Enforcer) agreedSettings() *zeroloss.Settings {
	f := k.config.Load()
	for _, i := range slices.Concat(k.o.Source.Instances(), k.o.Destination.Instances()) {
		for _, key := range []string{Key, "topics.include", "topics.exclude"} {
			if time.Now().Before(i.Lease) && i.Mirrors[k.o.Mirror][key] != f.digest[key] {
				return nil
			}
		}
	}
	return &f.settings
}

// withPlanner calls f with a [zeroloss.UpkeepPlanner], which works out the writes that change the zero_loss settings or end a lift. The
// planner is filled with what this instance has read from the two clusters. If that data may be outdated, or if a switch is under way,
// withPlanner doesn't call f.
func (u *journalUpkeep) withPlanner(f func(zeroloss.UpkeepPlanner)) {
	st := u.o.Source.Switch(u.o.Mirror)
	if !u.o.Source.Fresh() || !u.o.Destination.Fresh() {
		return // One of the ledgers has not been read to its end recently, so a lift or a switch may have been missed.
	}
	if st.Seq == 0 || st.Err != nil {
		return // The source's ledger doesn't say yet which cluster the clients use (Seq counts from 1), or that entry can't be read.
	}

	known := zeroloss.UpkeepPlanner{AgreedSettings: u.agreedSettings(), Registered: u.registered()}
	for s := range u.o.States {
		own := s[u.o.Cluster]
		known.ClientsOnSource = known.ClientsOnSource || own.Side == epoch.SideDestination
		if !own.Settled() {
			return
		}
	}
	u.journal.Read(func(s *zeroloss.State) {
		known.FrontState = u.frontState(s)
		// The two values differ if an operator has declared the other cluster lost since st was read above.
		if known.Lift.Claim == st.Claim {
			if l := u.activeTimedLift(); l != nil {
				known.LastingLift = l.Lift
			}
			f(known)
		}
	})
}

// activateSettings puts changed zero_loss settings into force, and ends any lift that is due to end. It first updates the source's ledger.
// Then it writes a [zeroloss.Activation] to the destination.
func (u *journalUpkeep) activateSettings(ctx context.Context) error {
	var note *ledger.Note
	var b *zeroloss.Activation
	var inUse bool
	u.withPlanner(func(known zeroloss.UpkeepPlanner) {
		switch due := known.DueLedgerSettings(); {
		case due.Equal(known.LedgerSettings):
			b = known.DueActivation()
			inUse = known.ClientsOnSource
		case due == nil:
			note = settingsNote.Tombstone(u.o.Mirror)
		default:
			note = settingsNote.New(u.o.Mirror, *due)
		}
	})
	if note != nil {
		if err := u.o.Writer.PutNotes(ctx, note); err != nil {
			return err
		}
		return u.activateSettings(ctx)
	}
	if b == nil {
		return nil
	}
	if inUse {
		var err error
		covered := zeroloss.Select(b.Settings)
		b.Behind, err = u.partitionCounts(ctx, func(topic string) bool { return covered.Covers(topic) && !u.movedToDestination(topic) })
		if err != nil {
			return err
		}
	}
	return u.journal.Append(ctx, zeroloss.Entry{Activation: b})
}

// partitionCounts returns the number of partitions of each source topic for which wanted returns true.
func (k *Enforcer) partitionCounts(ctx context.Context, wanted func(topic string) bool) (map[string]int32, error) {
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

// reportForOtherFronts writes status entries on behalf of fronts that run without zero_loss or are gone. A front seems to be gone if
// neither cluster's ledger lists it. reportForOtherFronts then reads both ledgers to their ends, and checks again before it writes the
// entry.
func (u *journalUpkeep) reportForOtherFronts(ctx context.Context) error {
	var entries, gone []zeroloss.Entry
	u.withPlanner(func(known zeroloss.UpkeepPlanner) { entries, gone = known.DueFrontEntries() })
	missed := map[string]time.Time{}
	for _, e := range gone {
		since, ok := u.missingSince[e.Gone.Front]
		if !ok {
			since = time.Now()
		}
		source, sourceRead := u.o.Source.SyncedSince(since)
		destination, destinationRead := u.o.Destination.SyncedSince(since)
		missed[e.Gone.Front] = since
		if sourceRead && destinationRead && u.isUnregistered(source, destination, e.Gone.Front) {
			entries = append(entries, e)
		}
	}
	u.missingSince = missed
	if len(entries) == 0 {
		return nil
	}
	return u.journal.Append(ctx, entries...)
}

// isUnregistered reports whether a front is listed in neither ledger. The caller has already found the front missing, but from outdated
// copies of the ledgers. Reading them to their ends may have brought in the front's registration.
func (k *Enforcer) isUnregistered(source, destination ledger.SyncedView, front string) bool {
	_, registered := k.registeredIn(source.View(), destination.View())[front]
	return !registered
}

// dropMovedTopics removes from the zero-loss journal the topics that have moved to the destination with a wave. These topics are no longer
// mirrored to the destination, so their entries would never be updated again.
func (u *journalUpkeep) dropMovedTopics(ctx context.Context) error {
	var topics []string
	if u.bothHaveClients() {
		u.withPlanner(func(known zeroloss.UpkeepPlanner) {
			topics = slices.DeleteFunc(slices.Collect(maps.Keys(known.Journal.Parts)), func(topic string) bool {
				return !u.movedToDestination(topic)
			})
		})
	}
	if len(topics) == 0 {
		return nil
	}
	return u.journal.Append(ctx, zeroloss.Entry{Drop: topics})
}

// dropDeleted removes from the journal the topics that the source no longer has, and of which the destination has no copy.
func (u *journalUpkeep) dropDeleted(ctx context.Context) error {
	if time.Since(u.lastDropCheck) < dropEvery {
		return nil
	}
	u.lastDropCheck = time.Now()
	var topics []string
	u.withPlanner(func(known zeroloss.UpkeepPlanner) {
		topics = slices.DeleteFunc(slices.Collect(maps.Keys(known.Journal.Parts)), u.o.Destination.HasTopic)
	})
	if len(topics) == 0 {
		return nil
	}
	found, err := u.partitionCounts(ctx, func(string) bool { return true })
	topics = slices.DeleteFunc(topics, func(name string) bool {
		_, ok := found[name]
		return ok
	})
	if err != nil || len(topics) == 0 {
		return err
	}
	topics, err = u.topicsWithoutCopy(ctx, topics)
	if err != nil || len(topics) == 0 {
		return err
	}
	return u.journal.Append(ctx, zeroloss.Entry{Drop: topics})
}

// topicsWithoutCopy returns those of the given topics of which the destination has no copy now. It first reads the destination's ledger to
// its end, because the entries of a short-lived topic may not have been read yet.
func (k *Enforcer) topicsWithoutCopy(ctx context.Context, topics []string) ([]string, error) {
	now, err := k.o.Destination.Sync(ctx, time.Now())
	if err != nil {
		return nil, err
	}
	return slices.DeleteFunc(topics, now.HasTopic), nil
}
