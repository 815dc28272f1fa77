package rescue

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
	"github.com/lockstep-kafka/lockstep/internal/kafka/trial"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/network/transit"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/version"
)

// A move copies the ledger from its former name to today's:
//
//  1. It writes a note into the new topic. Both names then hold a ledger, so nobody believes or writes either.
//  2. It waits until the instances' leases have run out, and fences the owners.
//  3. It copies the entries, and compares them.
//  4. It deletes the former topic. From then on the new one is the ledger, and the instances start over with it.
//
// Until the last step the former topic has everything, so a move that was interrupted is simply run again.

// moveNote holds the topic that the ledger was moved from. Its id is surveyID.
var moveNote = ledger.Declare[moved]("move", ledger.PerLedger, "3fb7bb4")

// moved says which topic a ledger is the copy of.
type moved struct {
	From ledger.ID `json:"from"`
}

// Mover moves the ledger of one cluster.
type Mover struct {
	Destination []kgo.Opt
	Replicas    int // as for ledger.EnsureTopic
	// Release names this program's release as an instance's Version does. Other releases would not notice the move.
	Release string
	// Patience limits the wait for the instances.
	Patience time.Duration
	Progress func(step string)

	cl       *kgo.Client
	from, to *ledger.View
	writer   *ledger.Writer
}

// Move returns false if the cluster has no ledger under the former name.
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
		if err == nil && moveNote.Find(v, surveyID) != nil { // a move may have ended just before its last step
			err = ledger.ReserveFormerName(ctx, adm, former.Replicas)
		}
		return false, err
	}
	if former.Err != nil {
		return false, fmt.Errorf("look up topic %s: %w", former.Name, former.Err)
	}
	if lacks := trial.Lacking(former.TopicDetail, kmsg.ACLOperationRead, kmsg.ACLOperationDelete); lacks != "" {
		return false, fmt.Errorf("the user lacks %s on topic %s: grant that", lacks, former.Name)
	}
	if err := ledger.EnsureNamed(ctx, adm, ledger.Topic, len(former.Partitions[0].Replicas)); err != nil {
		return false, err
	}
	created := ledger.DescribeTopic(ctx, adm, ledger.Topic, 0)
	if lacks := trial.Lacking(created.TopicDetail, kmsg.ACLOperationRead, kmsg.ACLOperationWrite); lacks != "" {
		return false, fmt.Errorf("the user lacks %s on topic %s: grant that", lacks, ledger.Topic)
	}
	if err := m.follow(ctx, func(ctx context.Context) error { return m.copy(ctx, ledger.ID(former.ID)) }); err != nil {
		return false, err
	}
	m.Progress("deleting " + former.Name)
	if _, err := adm.DeleteTopic(ctx, former.Name); err != nil {
		return false, unfinished(fmt.Errorf("delete topic %s: %w", former.Name, err))
	}
	return true, ledger.ReserveFormerName(ctx, adm, former.Replicas)
}

func unfinished(err error) error {
	return problem.Errorf("%w. Mirror topics are refused until %s has been run again. To give the move up, delete the topic %s, "+
		"as long as %s has %d partitions", err, problem.Run("ledger move"), ledger.Topic, ledger.FormerTopic, ledger.Partitions)
}

// follow calls f while it has a view of each topic, and a writer for the new one.
func (m *Mover) follow(ctx context.Context, f func(context.Context) error) (err error) {
	quiet := slog.New(slog.DiscardHandler)
	m.from = ledger.NewView(ledger.ViewOptions{Client: m.Destination, Logger: quiet, Topic: ledger.FormerTopic})
	m.to = ledger.NewView(ledger.ViewOptions{Client: m.Destination, Logger: quiet, Topic: ledger.Topic})
	m.writer, err = ledger.NewWriter(ledger.WriterOptions{Client: m.Destination, View: m.to, Logger: quiet})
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
		reading, cancel := transit.WithTimeout(ctx, keepWait)
		defer cancel()
		if err := errors.Join(m.from.WaitReady(reading), m.to.WaitReady(reading)); err != nil {
			return err
		}
		return f(ctx)
	})
	return g.Wait()
}

func (m *Mover) copy(ctx context.Context, from ledger.ID) error {
	if begun, _ := moveNote.Get(m.to, surveyID); begun == nil || begun.From != from { // nothing proves that it is a copy
		for n := range int32(ledger.Partitions) {
			if m.to.Position(n) > 0 {
				return fmt.Errorf("%s is a ledger of its own, and no copy of %s. "+
					"If an earlier release has been started here by mistake, end it and delete the topic %[2]s",
					ledger.Topic, ledger.FormerTopic)
			}
		}
	}
	own := version.Release(m.Release)
	for _, i := range running(m.from) {
		if i.Release() != own {
			return fmt.Errorf("instance %q runs another release (%s) than this command (%s): upgrade or end it first",
				i.ID, i.Release(), own)
		}
	}
	waiting, cancel := context.WithTimeout(ctx, m.Patience)
	defer cancel()
	m.Progress("waiting until the instances have stopped using " + ledger.FormerTopic)
	if err := m.writer.PutNotes(waiting, moveNote.New(surveyID, moved{from})); err != nil {
		return unfinished(err)
	}
	former, err := m.from.Sync(waiting, time.Now())
	if err == nil {
		err = awaitUnused(waiting, former)
	}
	if err != nil {
		return unfinished(err)
	}
	m.Progress("copying it to " + ledger.Topic)
	// Both ledgers are written with the same transactional ids. So this fences the owners, and any other move.
	if err := inParallel(ctx, make([]struct{}, ledger.Partitions), func(ctx context.Context, n int, _ struct{}) error {
		return m.writer.Acquire(ctx, int32(n))
	}); err != nil {
		return unfinished(err)
	}
	for pauses, tries := backoff.New(50*time.Millisecond, time.Second), 0; ; tries++ {
		switch same, err := m.catchUp(ctx); {
		case same:
			return nil
		case tries == 10, err != nil && !kerr.IsRetriable(err), err != nil && !pauses.Sleep(ctx):
			return unfinished(errors.Join(errors.New("the copy is not complete"), err))
		}
	}
}

// awaitUnused waits until no instance uses the former topic, which may then be taken from its owners.
func awaitUnused(ctx context.Context, former ledger.SyncedView) error {
	for len(running(former.View())) > 0 {
		if !backoff.Sleep(ctx, 100*time.Millisecond) {
			var ids []string
			for _, i := range running(former.View()) {
				ids = append(ids, i.ID)
			}
			return fmt.Errorf("the instances %q have not stopped using the ledger: end them: %w", ids, context.Cause(ctx))
		}
	}
	return nil
}

// running returns the instances whose lease had not run out when the former topic was last read to its end.
func running(former *ledger.View) []*ledger.Instance {
	at := former.FreshAt()
	return slices.DeleteFunc(former.Instances(), func(i *ledger.Instance) bool { return i.Lease.Before(at) && i.ServesUntil.Before(at) })
}

// catchUp reads both topics, and copies each ledger partition that differs. same says that none did.
func (m *Mover) catchUp(ctx context.Context) (same bool, _ error) {
	want, err := latest(ctx, m.cl, ledger.FormerTopic)
	if err != nil {
		return false, err
	}
	have, err := latest(ctx, m.cl, ledger.Topic)
	if err != nil {
		return false, err
	}
	if len(want) != ledger.Partitions || len(have) != ledger.Partitions {
		return false, errors.New("one of the two topics was replaced")
	}
	_, deleted, err := Site{Client: m.cl, View: m.from}.ledgerEnds(ctx)
	if err != nil {
		return false, err
	}
	note := moveNote.Tombstone(surveyID).Key()
	differs := make([]bool, ledger.Partitions)
	err = inParallel(ctx, want, func(ctx context.Context, n int, entries []ledger.Entry) error {
		entries, err := carried(entries, int32(n), deleted)
		there := slices.DeleteFunc(have[n], func(e ledger.Entry) bool { return e.Key == note })
		differs[n] = !slices.EqualFunc(entries, there, func(a, b ledger.Entry) bool {
			return a.Key == b.Key && bytes.Equal(a.Value, b.Value)
		})
		if err != nil || !differs[n] {
			return err
		}
		for i := range there {
			there[i].Value = nil // an earlier try has left it
		}
		if err := m.writer.PutOwned(ctx, int32(n), there); err != nil {
			return err
		}
		return m.writer.PutOwned(ctx, int32(n), entries)
	})
	return err == nil && !slices.Contains(differs, true), err
}

// carried returns the entries of ledger partition n as the new topic must have them. Their order stays, because the first
// proposal for a switch wins. What they say about offsets in the former topic goes. deleted is as in a survey.
func carried(entries []ledger.Entry, n int32, deleted int64) (out []ledger.Entry, err error) {
	for _, e := range entries {
		k, bad := ledger.ParseKey([]byte(e.Key))
		if bad != nil || k.LedgerPartition() != n {
			continue // not Lockstep's
		}
		content, _ := ledger.Decode([]byte(e.Key), e.Value) // what can't be read is copied as it is
		switch c := content.(type) {
		case *ledger.Instance:
			c.Applied = nil
			e, err = ledger.EntryOf(c)
		case *ledger.Note:
			if c.Scope() != ledger.PerLedger {
				break
			}
			// Only a survey that is up to date goes along. Without one, the destination is searched again.
			if last, _ := surveyNote.Read(c); c.Subject != surveyNote.Name() || last == nil || last.Deleted != deleted {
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
