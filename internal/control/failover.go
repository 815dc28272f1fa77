package control

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/topics/confignote"
	"github.com/lockstep-kafka/lockstep/internal/waves/wavenote"
)

// stop fails the selected topics over. It writes a command for each partition that the ledger knows. For each mirror it also writes
// an order, a ledger entry that asks an instance to look at the source for new partitions and to stop those too. Unless r.Now is set,
// a partition first catches up with the source.
func (s *Service) stop(ctx context.Context, r Request) (*Result, error) {
	// An instance of an older release could not read a command that catches up, so the stop then does without.
	r.Now = r.Now || s.olderInstance()
	if err := s.keepOrphans(ctx, r); err != nil {
		return nil, err
	}

	found, err := s.find(r.Selection, true, nil)
	var e *Error
	notFound := errors.As(err, &e) && e.Kind == NotFound
	// A poll only waits for an earlier request, and a stop that skips catching up doesn't ask the source.
	mayAskSource := !r.Poll && !r.Now
	if notFound && mayAskSource {
		// The source may have created the topic since the mirror last listed its topics. Nothing is stopped before it is found, so
		// that a mistyped name still changes nothing.
		err = s.lookAtSources(ctx, r)
		if err == nil {
			found, err = s.find(r.Selection, true, nil)
		}
	}
	if err != nil {
		return nil, err
	}
	if err := s.allowed(r, found); err != nil {
		return nil, err
	}

	mirrors := s.mirrorsOf(r.Selection, found)
	var seqs map[string]int64
	if !r.Poll {
		now := s.o.Now()
		seqs, err = s.write(ctx, r, found, now)
		if err != nil {
			return nil, err
		}
		// The first partition's owner is to carry the orders out, because the stop has to wait for that instance anyway.
		if err := s.order(ctx, r, mirrors, ledger.FailoverOrder{LedgerPartition: found[0].LedgerPartition, At: now.UTC()}); err != nil {
			return nil, err
		}
	}
	return s.awaitStop(ctx, r, mirrors, seqs)
}

// olderInstance reports whether a live instance could not read a command that
// catches up. A source may die in the middle of a rolling upgrade.
func (s *Service) olderInstance() bool {
	return !ledger.AllSupportMoves(s.o.View.Instances(), s.o.Now())
}

// awaitStop waits, for as long as the request allows, until the sources' new topics are known and all partitions have stopped.
// seqs has the sequence numbers of the commands that this request has written.
func (s *Service) awaitStop(ctx context.Context, r Request, mirrors []string, seqs map[string]int64) (*Result, error) {
	limit, cancel := context.WithTimeout(ctx, r.wait())
	defer cancel()
	answers, answered := s.awaitOrders(limit, r.Selection, mirrors)
	// The orders may have brought in new partitions, so the selection is looked up again.
	found, err := s.find(r.Selection, true, nil)
	if err != nil {
		return nil, err
	}

	report := topicsOf(answers, mirrors, r.Now)
	report.OlderRelease = s.olderInstance()
	var whole bool
	if answered {
		found, whole = report.takeOutNewcomers(found, answers)
	}
	res := s.await(limit, r, found, seqs)
	// While the list of partitions may be incomplete, "done" could leave a new topic of the source behind unnoticed.
	res.Done = res.Done && whole
	res.StopReport = report
	report.Listing = !whole
	if !res.Over() {
		s.addProgress(report, found)
		return res, nil
	}

	s.lostCopies(r.Selection, report)
	report.judge(res.Partitions)

	var stopped []*ledger.Partition
	for i, p := range found {
		if res.Partitions[i].Outcome == OutcomeDone {
			stopped = append(stopped, cmp.Or(s.o.View.Partition(p.Topic, p.Partition), p))
		}
	}
	res.Groups = s.groupsAtStop(ctx, stopped)
	report.Configs = append(confignote.SyncWarnings(s.o.View, stopped), confignote.Await(ctx, s.o.View, stopped)...)
	return res, nil
}

// mirrorsOf names the mirrors whose sources may have selected partitions that the ledger lacks. found holds the selected partitions
// that the ledger has, or is nil if they were not looked up.
func (s *Service) mirrorsOf(sel Selection, found []*ledger.Partition) []string {
	set := map[string]bool{}
	for _, m := range s.Declared() {
		set[m.Name] = s.o.RunsMirrors
	}
	for _, i := range s.o.View.Instances() {
		for m := range i.MirrorNames {
			set[m] = set[m] || s.o.Now().Before(i.Lease.Add(ledger.FailoverOrderTTL))
		}
	}
	// Each true result leaves a mirror out.
	return slices.DeleteFunc(slices.Sorted(maps.Keys(set)), func(m string) bool {
		hasRunLately := set[m]
		switch {
		case !hasRunLately:
			// No instance runs the mirror or has run it lately, so nobody would ask its source.
			return true
		case wavenote.Deleted(s.o.View, m):
			// An operator has deleted the mirror.
			return true
		case sel.Mirror != "" && sel.Mirror != m:
			// The selection names another mirror.
			return true
		case len(sel.Topics) > 0 && found != nil:
			// The named topics have been found, so only the sources of their own mirrors can have more partitions of them.
			return !slices.ContainsFunc(found, func(p *ledger.Partition) bool { return mirrorOf(p) == m })
		}
		return false
	})
}

// orderID is the same for every run of one command, on every instance.
func orderID(mirror string, sel Selection) string {
	sum := sha256.Sum256([]byte(strings.Join(slices.Sorted(slices.Values(sel.Topics)), " ") + "\x00" + sel.Regex))
	return fmt.Sprintf("%s.%x", mirror, sum[:8])
}

// order writes o for each mirror, unless the same order is under way. A stop
// that is not to catch up takes the orders back instead.
func (s *Service) order(ctx context.Context, r Request, mirrors []string, o ledger.FailoverOrder) error {
	o.Topics = r.Topics
	o.Regex = r.Regex
	o.By = r.by()
	for _, o.Mirror = range mirrors {
		id := orderID(o.Mirror, r.Selection)
		var err error
		switch old, a := s.o.View.FailoverOrder(id, s.o.Now()); {
		case r.Now && old != nil:
			// This stop doesn't wait for the source, so it takes the earlier order and its result back.
			err = s.o.Writer.PutNotes(ctx, ledger.FailoverOrderNote.Tombstone(id), ledger.FailoverTopicsNote.Tombstone(id))
		case !r.Now && !underWay(old, a, o.DiscoverOnly):
			// An order that is under way is not written again, because an instance would then begin its search anew.
			err = s.o.Writer.PutNotes(ctx, ledger.FailoverOrderNote.New(id, o))
		}
		if err != nil {
			return &Error{Kind: Unavailable, Cause: fmt.Sprintf("the ledger could not be written: %v", err), Remedy: "run it again"}
		}
	}
	return nil
}

// underWay reports whether the stored order old, which may be nil, will still do what a new one would. response is its result
// so far, and lookOnly says that the new order would only mirror new partitions, and not stop them.
func underWay(old *ledger.FailoverOrder, response ledger.FailoverTopics, lookOnly bool) bool {
	switch {
	case old == nil:
		return false
	case response.Done:
		// The old order is over, and the source may have got more topics since.
		return false
	case old.DiscoverOnly && !lookOnly:
		// The old order would mirror the new partitions, but not stop them.
		return false
	}
	return true
}

// awaitOrders waits until ctx ends for the answers to a selection's orders. It
// returns them by mirror, and reports whether all are final.
func (s *Service) awaitOrders(ctx context.Context, sel Selection, mirrors []string) (map[string]ledger.FailoverTopics, bool) {
	var answers map[string]ledger.FailoverTopics
	done := s.o.View.Until(ctx, func() (done bool) {
		answers = map[string]ledger.FailoverTopics{}
		done = true
		for _, m := range mirrors {
			if o, a := s.o.View.FailoverOrder(orderID(m, sel), s.o.Now()); o != nil {
				answers[m] = a
				done = done && a.Done
			}
		}
		return done
	})
	return answers, done
}

// lookWait bounds the search for a topic that the ledger lacks. Together with
// MaxWait it stays below the time that clients allow a request.
const lookWait = 15 * time.Second

// lookAtSources has the selected topics mirrored, if a source has them.
func (s *Service) lookAtSources(ctx context.Context, r Request) error {
	ctx, cancel := context.WithTimeout(ctx, lookWait)
	defer cancel()
	mirrors := s.mirrorsOf(r.Selection, nil)
	if err := s.order(ctx, r, mirrors, ledger.FailoverOrder{DiscoverOnly: true, At: s.o.Now().UTC()}); err != nil {
		return err
	}
	s.awaitOrders(ctx, r.Selection, mirrors) // the caller looks at the ledger either way
	return nil
}

// takeOutNewcomers removes the partitions that were first mirrored after the stop had listed the source's topics. They have no
// command to stop, so waiting for them would never end. whole is false while this instance has not read the ledger entry of every
// partition that an order found.
func (rep *StopReport) takeOutNewcomers(
	found []*ledger.Partition,
	answers map[string]ledger.FailoverTopics,
) (kept []*ledger.Partition, whole bool) {
	count := map[string]int32{}
	var newcomers []*ledger.Partition
	for _, p := range found {
		runsWithoutCommand := p.Command == nil && p.Err == nil && stateOf(p) != epoch.StateStopped
		// New has the number of partitions of each topic in which the stop's order has found new ones. The order stops the
		// partitions below that number, so they are no newcomers.
		if runsWithoutCommand && p.Partition >= answers[mirrorOf(p)].New[p.Topic] {
			newcomers = append(newcomers, p)
			continue
		}
		kept = append(kept, p)
		count[p.Topic]++
	}
	if len(kept) == 0 {
		// Only newcomers are selected. With no partition left to wait for, the stop would count as done.
		return found, false
	}

	for _, p := range newcomers {
		if rep.LeftOut[p.Topic] == "" {
			rep.LeftOut[p.Topic] = "it has partitions that appeared meanwhile and take no writes yet: run the failover again"
		}
	}

	for _, a := range answers {
		for topic, n := range a.New {
			if count[topic] < n {
				return kept, false
			}
		}
	}
	return kept, true
}
