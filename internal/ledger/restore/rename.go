package restore

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/brokerprobe"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/network/transit"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/version"
)

// A move copies the ledger from the topic with its former name to the topic with its current name, in four steps:
//  1. The move writes a ledger note into the new topic. Both topics then hold a ledger, so instances neither trust nor write either topic.
//  2. The move waits until the instances' leases have expired, and fences their transactional producers.
//  3. The move copies the entries, and compares the two topics.
//  4. The move deletes the former topic. The new topic is now the ledger, and the instances start over with it.
//
// The former topic stays complete until the last step, so an interrupted move can simply be run again.

// moveNote holds the topic that the ledger was moved from. The note's id is ledgerNoteID.
var moveNote = ledger.Declare[moveOrigin]("move", ledger.PerLedger, "3fb7bb4")

// moveOrigin is the ledger entry that is written when the ledger is copied to a topic with a new name. It holds the former topic's id, and
// so shows that the new topic is a copy and not an independent ledger.
type moveOrigin struct {
	From ledger.ID `json:"from"`
}

// Mover renames a cluster's ledger topic: it copies the ledger from the topic name that earlier releases used to the current name, and
// deletes the former topic.
type Mover struct {
	Destination []kgo.Opt
	Replicas    int // as for ledger.EnsureTopic
	// Release is this program's version, in the same format as an instance's Version. All running instances must have this release, because
	// other releases would not notice that the ledger is being moved.
	Release string
	// WaitTimeout limits the wait for the instances to stop using the former topic.
	WaitTimeout time.Duration
	Progress    func(step string)

	cl       *kgo.Client
	from, to *ledger.View
	writer   *ledger.Writer
}

// Move moves the ledger to its current topic name. It returns false if the cluster has no ledger under the former name.
func (m *Mover) Move(ctx context.Context) (done bool, err error) {
	m.cl, err = kgo.NewClient(m.Destination...)
	if err != nil {
		return false, err
	}
	defer m.cl.Close()
	adm := kadm.NewClient(m.cl)
	former := ledger.DescribeTopic(ctx, adm, ledger.FormerTopic, m.Replicas)
	switch at, err := ledger.FindTopic(ctx, adm, m.Replicas); {
	case ledger.IsTwoLedgers(err):
	case err != nil:
		return false, fmt.Errorf("look up the ledger: %w", err)
	case at.Err != nil:
		return false, nil
	case at.Name == ledger.Topic:
		if !errors.Is(former.Err, kerr.UnknownTopicOrPartition) || former.IsInternal {
			return false, nil
		}
		v, err := ledger.ReadOnce(ctx, ledger.ViewOptions{Client: m.Destination, Logger: slog.New(slog.DiscardHandler)})
		if err == nil && moveNote.Find(v, ledgerNoteID) != nil {
			// An earlier move may have been interrupted after it deleted the former topic. It has then not yet created the empty topic that
			// keeps earlier releases from using the former name.
			err = ledger.ReserveFormerName(ctx, adm, former.Replicas)
		}
		return false, err
	}
	if former.Err != nil {
		return false, fmt.Errorf("look up topic %s: %w", former.Name, former.Err)
	}
	if lacks := brokerprobe.MissingRights(former.TopicDetail, kmsg.ACLOperationRead, kmsg.ACLOperationDelete); lacks != "" {
		return false, fmt.Errorf("the user lacks %s on topic %s: grant that", lacks, former.Name)
	}
	if err := ledger.EnsureNamed(ctx, adm, ledger.Topic, len(former.Partitions[0].Replicas)); err != nil {
		return false, err
	}
	created := ledger.DescribeTopic(ctx, adm, ledger.Topic, 0)
	if lacks := brokerprobe.MissingRights(created.TopicDetail, kmsg.ACLOperationRead, kmsg.ACLOperationWrite); lacks != "" {
		return false, fmt.Errorf("the user lacks %s on topic %s: grant that", lacks, ledger.Topic)
	}
	if err := m.withViews(ctx, func(ctx context.Context) error { return m.copy(ctx, ledger.ID(former.ID)) }); err != nil {
		return false, err
	}
	m.Progress("deleting " + former.Name)
	if _, err := adm.DeleteTopic(ctx, former.Name); err != nil {
		return false, unfinishedError(fmt.Errorf("delete topic %s: %w", former.Name, err))
	}
	return true, ledger.ReserveFormerName(ctx, adm, former.Replicas)
}

func unfinishedError(err error) error {
	return problem.Errorf("%w. Mirror topics are refused until %s has been run again. To give the move up, delete the topic %s, "+
		"as long as %s has %d partitions", err, problem.Run("ledger move"), ledger.Topic, ledger.FormerTopic, ledger.Partitions)
}

// withViews calls f while m keeps in-memory copies of both ledger topics up to date, and has a writer for the new topic.
func (m *Mover) withViews(ctx context.Context, f func(context.Context) error) (err error) {
	discard := slog.New(slog.DiscardHandler)
	m.from = ledger.NewView(ledger.ViewOptions{Client: m.Destination, Logger: discard, Topic: ledger.FormerTopic})
	m.to = ledger.NewView(ledger.ViewOptions{Client: m.Destination, Logger: discard, Topic: ledger.Topic})
	m.writer, err = ledger.NewWriter(ledger.WriterOptions{Client: m.Destination, View: m.to, Logger: discard})
	if err != nil {
		return err
	}
	defer m.writer.Close()
	g, ctx := errgroup.WithContext(ctx)
	following, stop := context.WithCancel(ctx)
	defer stop()
	g.Go(func() error { return m.from.Run(following) })
	g.Go(func() error { return m.to.Run(following) })
	g.Go(func() error {
		defer stop()
		reading, cancel := transit.WithTimeout(ctx, ioTimeout)
		defer cancel()
		if err := errors.Join(m.from.WaitReady(reading), m.to.WaitReady(reading)); err != nil {
			return err
		}
		return f(ctx)
	})
	return g.Wait()
}

func (m *Mover) copy(ctx context.Context, from ledger.ID) error {
	if begun, _ := moveNote.Get(m.to, ledgerNoteID); begun == nil || begun.From != from {
		// No ledger entry shows that the new topic is a copy of the former topic, so the new topic must be empty.
		for n := range int32(ledger.Partitions) {
			if m.to.Position(n) > 0 {
				return fmt.Errorf("%s is a ledger of its own, and no copy of %s. "+
					"If an earlier release has been started here by mistake, end it and delete the topic %[2]s",
					ledger.Topic, ledger.FormerTopic)
			}
		}
	}
	own := version.Release(m.Release)
	for _, i := range runningInstances(m.from) {
		if i.Release() != own {
			return fmt.Errorf("instance %q runs another release (%s) than this command (%s): upgrade or end it first",
				i.ID, i.Release(), own)
		}
	}
	waiting, cancel := context.WithTimeout(ctx, m.WaitTimeout)
	defer cancel()
	m.Progress("waiting until the instances have stopped using " + ledger.FormerTopic)
	if err := m.writer.PutNotes(waiting, moveNote.New(ledgerNoteID, moveOrigin{from})); err != nil {
		return unfinishedError(err)
	}
	former, err := m.from.Sync(waiting, time.Now())
	if err == nil {
		err = awaitUnused(waiting, former)
	}
	if err != nil {
		return unfinishedError(err)
	}
	m.Progress("copying it to " + ledger.Topic)
	// Both ledger topics are written with the same transactional ids. So acquiring the new topic's partitions fences the instances that
	// write the former topic. It also fences any other `lockstep ledger move` that is running.
	if err := inParallel(ctx, make([]struct{}, ledger.Partitions), func(ctx context.Context, n int, _ struct{}) error {
		return m.writer.Acquire(ctx, int32(n))
	}); err != nil {
		return unfinishedError(err)
	}
	for pauses, tries := backoff.New(50*time.Millisecond, time.Second), 0; ; tries++ {
		switch same, err := m.copyDifferences(ctx); {
		case same:
			return nil
		case tries == 10, err != nil && !kerr.IsRetriable(err), err != nil && !pauses.Sleep(ctx):
			return unfinishedError(errors.Join(errors.New("the copy is not complete"), err))
		}
	}
}

// awaitUnused waits until no instance uses the former ledger topic. The topic's writers may then be fenced.
func awaitUnused(ctx context.Context, former ledger.SyncedView) error {
	for len(runningInstances(former.View())) > 0 {
		if !backoff.Sleep(ctx, 100*time.Millisecond) {
			var ids []string
			for _, i := range runningInstances(former.View()) {
				ids = append(ids, i.ID)
			}
			return fmt.Errorf("the instances %q have not stopped using the ledger: end them: %w", ids, context.Cause(ctx))
		}
	}
	return nil
}

// runningInstances returns the instances that may still use the ledger under its former topic name. These are the instances whose lease had
// not expired when that topic was last read to its end.
func runningInstances(former *ledger.View) []*ledger.Instance {
	at := former.FreshAt()
	return slices.DeleteFunc(former.Instances(), func(i *ledger.Instance) bool { return i.Lease.Before(at) && i.ServesUntil.Before(at) })
}

// copyDifferences compares the ledger's former topic with its new topic. It copies each partition that differs from the former topic to the
// new one. same reports that no partition differed.
func (m *Mover) copyDifferences(ctx context.Context) (same bool, _ error) {
	want, err := latestEntries(ctx, m.cl, ledger.FormerTopic)
	if err != nil {
		return false, err
	}
	have, err := latestEntries(ctx, m.cl, ledger.Topic)
	if err != nil {
		return false, err
	}
	if len(want) != ledger.Partitions || len(have) != ledger.Partitions {
		return false, errors.New("one of the two topics was replaced")
	}
	_, deleted, err := Destination{Client: m.cl, View: m.from}.ledgerEnds(ctx)
	if err != nil {
		return false, err
	}
	note := moveNote.Tombstone(ledgerNoteID).Key()
	differs := make([]bool, ledger.Partitions)
	err = inParallel(ctx, want, func(ctx context.Context, n int, entries []ledger.Entry) error {
		entries, err := entriesToCopy(entries, int32(n), deleted)
		there := slices.DeleteFunc(have[n], func(e ledger.Entry) bool { return e.Key == note })
		differs[n] = !slices.EqualFunc(entries, there, func(a, b ledger.Entry) bool {
			return a.Key == b.Key && bytes.Equal(a.Value, b.Value)
		})
		if err != nil || !differs[n] {
			return err
		}
		for i := range there {
			there[i].Value = nil // Delete the entries that an earlier try has left.
		}
		if err := m.writer.PutOwned(ctx, int32(n), there); err != nil {
			return err
		}
		return m.writer.PutOwned(ctx, int32(n), entries)
	})
	return err == nil && !slices.Contains(differs, true), err
}

// entriesToCopy prepares the entries of ledger partition n for the move to the ledger's new topic. It removes all references to offsets in
// the old topic. It keeps the entries' order, because the earlier entry wins if two entries for a switch conflict.
//
// deleted is the sum of the old topic's log start offsets. It shows whether the [lossCheck] entry is still valid.
func entriesToCopy(entries []ledger.Entry, n int32, deleted int64) (out []ledger.Entry, err error) {
	for _, e := range entries {
		k, bad := ledger.ParseKey([]byte(e.Key))
		if bad != nil || k.LedgerPartition() != n {
			continue // Lockstep has not written this entry.
		}
		content, _ := ledger.Decode([]byte(e.Key), e.Value) // An unreadable entry is copied unchanged.
		switch c := content.(type) {
		case *ledger.Instance:
			c.Applied = nil
			e, err = ledger.EntryOf(c)
		case *ledger.Note:
			if c.Scope() != ledger.PerLedger {
				break
			}
			// lossCheckNote confirms that the cluster was searched for mirrored topics that the ledger lacks. The note is copied only if no
			// ledger entries were deleted since that search. Without the note, the search is repeated.
			if last, _ := lossCheckNote.Read(c); c.Subject != lossCheckNote.Name() || last == nil || last.Deleted != deleted {
				continue
			}
			c.Value = []byte("{}")
			e, err = ledger.EntryOf(c)
		}
		if err != nil {
			return nil, err
		}
		out = append(out, e)
	}
	return out, nil
}
