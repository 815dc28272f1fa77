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

// failOver fails the selected topics over. It stores a command for each partition that is in the ledger. For each mirror it also stores a
// failover order, a ledger entry that makes an instance search the source for new partitions and fail them over too. Unless r.Now is set,
// each partition first catches up with the source.
func (s *Service) failOver(ctx context.Context, r Request) (*Result, error) {
	// A failover normally catches up with the source first. Older releases can't read the ledger entry that requests this step. So the step
	// is skipped while any instance runs such a release.
	r.Now = r.Now || s.hasOlderInstance()
	if err := s.makeOrphansWritable(ctx, r); err != nil {
		return nil, err
	}

	found, err := s.find(r.Selection, true, nil)
	var e *Error
	notFound := errors.As(err, &e) && e.Kind == NotFound
	// The source is searched only for a new request that catches up with the source. A poll only waits for an earlier request, and an
	// immediate failover doesn't contact the source.
	maySearchSource := !r.Poll && !r.Now
	if notFound && maySearchSource {
		// The source may have created the topic since the mirror last listed the source's topics. Nothing is failed over until the topic is
		// found, so that a mistyped name still changes nothing.
		err = s.discoverTopics(ctx, r)
		if err == nil {
			found, err = s.find(r.Selection, true, nil)
		}
	}
	if err != nil {
		return nil, err
	}
	if err := s.checkAllowed(r, found); err != nil {
		return nil, err
	}
	if err := s.failOverHiddenCopies(ctx, r); err != nil {
		return nil, err
	}

	mirrors := s.mirrorsToSearch(r.Selection, found)
	var seqs map[string]int64
	if !r.Poll {
		now := s.o.Now()
		seqs, err = s.writeCommands(ctx, r, found, now)
		if err != nil {
			return nil, err
		}
		// For each mirror, store a request in the ledger to look for new partitions on the source. Address these requests to the instance
		// that mirrors the first selected partition, because the failover has to wait for that instance anyway.
		if err := s.writeOrders(ctx, r, mirrors, ledger.FailoverOrder{LedgerPartition: found[0].LedgerPartition, At: now.UTC()}); err != nil {
			return nil, err
		}
	}
	return s.awaitFailover(ctx, r, mirrors, seqs)
}

// hasOlderInstance reports whether a live instance runs a release that can't catch up with the source before a failover. A failover must
// work with such instances too, because the source may be lost in the middle of a rolling upgrade.
func (s *Service) hasOlderInstance() bool {
	return !ledger.AllSupportMoves(s.o.View.Instances(), s.o.Now())
}

// awaitFailover waits for a failover to finish, but no longer than the request allows. The failover must include topics that were only just
// created on a source. So awaitFailover first waits until the mirrors have listed their sources' topics, and then until all partitions have
// failed over. seqs has the sequence numbers of the commands that this request has stored in the ledger.
func (s *Service) awaitFailover(ctx context.Context, r Request, mirrors []string, seqs map[string]int64) (*Result, error) {
	limit, cancel := context.WithTimeout(ctx, r.wait())
	defer cancel()
	results, allFinal := s.awaitOrders(limit, r.Selection, mirrors)
	// The mirrors may have found new partitions on their sources meanwhile, and added them to the ledger. So look the selection up again.
	found, err := s.find(r.Selection, true, nil)
	if err != nil {
		return nil, err
	}

	report := newFailoverReport(results, mirrors, r.Now)
	report.OlderRelease = s.hasOlderInstance()
	var listComplete bool
	if allFinal {
		found, listComplete = report.dropNewPartitions(found, results)
	}
	res := s.awaitOutcomes(limit, r, found, seqs)
	// The failover is not reported as done while the list of partitions may be incomplete. Otherwise a new topic of the source could be
	// missed unnoticed.
	res.Done = res.Done && listComplete
	res.FailoverReport = report
	report.Listing = !listComplete
	if !res.IsFinal() {
		s.addProgress(report, found)
		return res, nil
	}

	s.addDeletedCopies(r.Selection, report)
	report.finish(res.Partitions)

	var failedOver []*ledger.Partition
	for i, p := range found {
		if res.Partitions[i].Outcome == OutcomeDone {
			failedOver = append(failedOver, cmp.Or(s.o.View.Partition(p.Topic, p.Partition), p))
		}
	}
	res.Groups = s.groupsAtFailover(ctx, failedOver)
	report.Configs = append(confignote.SyncWarnings(s.o.View, failedOver), confignote.Await(ctx, s.o.View, failedOver)...)
	return res, nil
}

// mirrorsToSearch returns the names of the mirrors whose sources must be searched for new partitions. A new partition matches the
// selection, but is not in the ledger yet. found holds the selected partitions that are in the ledger, or is nil if they were not looked
// up.
func (s *Service) mirrorsToSearch(sel Selection, found []*ledger.Partition) []string {
	set := map[string]bool{}
	for _, m := range s.DeclaredMirrors() {
		set[m.Name] = s.o.RunsMirrors
	}
	for _, i := range s.o.View.Instances() {
		for m := range i.MirrorNames {
			set[m] = set[m] || s.o.Now().Before(i.Lease.Add(ledger.FailoverOrderTTL))
		}
	}
	// A mirror is left out if the function returns true.
	return slices.DeleteFunc(slices.Sorted(maps.Keys(set)), func(m string) bool {
		hasRunLately := set[m]
		switch {
		case !hasRunLately:
			// No instance runs the mirror or has run it lately, so no instance would search its source.
			return true
		case wavenote.Deleted(s.o.View, m):
			// An operator has deleted the mirror.
			return true
		case sel.Mirror != "" && sel.Mirror != m:
			// The selection names another mirror.
			return true
		case len(sel.Topics) > 0 && found != nil:
			// The named topics have been found in the ledger. Only the sources of these topics' mirrors can have more partitions of them.
			return !slices.ContainsFunc(found, func(p *ledger.Partition) bool { return mirrorOf(p) == m })
		}
		return false
	})
}

// orderID returns the ledger id of a [ledger.FailoverOrder], which is a request to look for new partitions on a mirror's source. The id
// depends only on the mirror and the selected topics, so a repeated failover gets the same id on every instance.
func orderID(mirror string, sel Selection) string {
	sum := sha256.Sum256([]byte(strings.Join(slices.Sorted(slices.Values(sel.Topics)), " ") + "\x00" + sel.Regex))
	return fmt.Sprintf("%s.%x", mirror, sum[:8])
}

// writeOrders makes a failover include the partitions that a source has and the ledger doesn't have yet. For each mirror, it stores o in
// the ledger, as a request that an instance look for such partitions. It skips a mirror if the same request is already under way. A
// failover that skips catching up doesn't contact the source, so writeOrders then deletes the stored requests instead.
func (s *Service) writeOrders(ctx context.Context, r Request, mirrors []string, o ledger.FailoverOrder) error {
	o.Topics = r.Topics
	o.Regex = r.Regex
	o.By = r.origin()
	for _, o.Mirror = range mirrors {
		id := orderID(o.Mirror, r.Selection)
		var err error
		switch old, a := s.o.View.FailoverOrder(id, s.o.Now()); {
		case r.Now && old != nil:
			// An immediate failover doesn't wait for the source. So it deletes the earlier order to search the source, and that order's
			// result.
			err = s.o.Writer.PutNotes(ctx, ledger.FailoverOrderNote.Tombstone(id), ledger.FailoverTopicsNote.Tombstone(id))
		case !r.Now && !orderUnderWay(old, a, o.DiscoverOnly):
			// The order to search the source is stored only if it is not under way already. Storing it again would make the instance begin
			// its search anew.
			err = s.o.Writer.PutNotes(ctx, ledger.FailoverOrderNote.New(id, o))
		}
		if err != nil {
			return ledgerNotWritten(err)
		}
	}
	return nil
}

// orderUnderWay reports whether a search for a source's new partitions is already running, and does all that the caller needs. old is the
// ledger entry that requested the earlier search, or nil, and result is that search's result so far. discoverOnly means that the caller
// needs the new partitions only mirrored, and not failed over.
func orderUnderWay(old *ledger.FailoverOrder, result ledger.FailoverTopics, discoverOnly bool) bool {
	switch {
	case old == nil:
		return false
	case result.Done:
		// The old order has finished, and more topics may have been created on the source since.
		return false
	case old.DiscoverOnly && !discoverOnly:
		// The old order would mirror the new partitions, but not fail them over.
		return false
	}
	return true
}

// awaitOrders waits for the results of [Service.writeOrders], which makes an instance look for new partitions of the selected topics on
// each mirror's source. It returns the results by mirror, and true. If ctx ends first, it returns the results so far, and false.
func (s *Service) awaitOrders(ctx context.Context, sel Selection, mirrors []string) (map[string]ledger.FailoverTopics, bool) {
	var results map[string]ledger.FailoverTopics
	done := s.o.View.Until(ctx, func() (done bool) {
		results = map[string]ledger.FailoverTopics{}
		done = true
		for _, m := range mirrors {
			if o, a := s.o.View.FailoverOrder(orderID(m, sel), s.o.Now()); o != nil {
				results[m] = a
				done = done && a.Done
			}
		}
		return done
	})
	return results, done
}

// discoveryTimeout is how long a request waits while the mirrors look for a new topic on their sources. The request may afterwards wait up
// to MaxWait for its outcome. Together, the two waits stay below the timeout of the admin API's clients.
const discoveryTimeout = 15 * time.Second

// discoverTopics makes the mirrors search their sources for the selected topics, and begin to mirror the topics that they find.
func (s *Service) discoverTopics(ctx context.Context, r Request) error {
	ctx, cancel := context.WithTimeout(ctx, discoveryTimeout)
	defer cancel()
	mirrors := s.mirrorsToSearch(r.Selection, nil)
	if err := s.writeOrders(ctx, r, mirrors, ledger.FailoverOrder{DiscoverOnly: true, At: s.o.Now().UTC()}); err != nil {
		return err
	}
	s.awaitOrders(ctx, r.Selection, mirrors) // The result is ignored, because the caller reads the ledger in any case.
	return nil
}

// dropNewPartitions filters out the partitions that appeared too late for a failover. A failover lists each source's topics once. A
// partition that is first mirrored after that is never told to fail over, so waiting for it would never end.
//
// listComplete is false if a partition from those listings is still missing in this instance's copy of the ledger.
func (rep *FailoverReport) dropNewPartitions(
	found []*ledger.Partition,
	results map[string]ledger.FailoverTopics,
) (kept []*ledger.Partition, listComplete bool) {
	count := map[string]int32{}
	var added []*ledger.Partition
	for _, p := range found {
		runsWithoutCommand := p.Command == nil && p.Err == nil && stateOf(p) != epoch.StateStopped
		// When the failover listed the source's topics, it stored the partition count of each new or grown topic in the map New. The
		// partitions below that count are part of the failover, even if they have no command yet.
		if runsWithoutCommand && p.Partition >= results[mirrorOf(p)].New[p.Topic] {
			added = append(added, p)
			continue
		}
		kept = append(kept, p)
		count[p.Topic]++
	}
	if len(kept) == 0 {
		// All selected partitions are new. If they were removed, no partition would be left to wait for, and the failover would be reported
		// as done.
		return found, false
	}

	for _, p := range added {
		if rep.LeftOut[p.Topic] == "" {
			rep.LeftOut[p.Topic] = "it has partitions that appeared meanwhile and take no writes yet: run the failover again"
		}
	}

	for _, a := range results {
		for topic, n := range a.New {
			if count[topic] < n {
				return kept, false
			}
		}
	}
	return kept, true
}
