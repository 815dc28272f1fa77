package detach

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/lockstep-kafka/lockstep/internal/kafka/translate"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// pendingCommit holds the offsets that a detach has yet to commit for one consumer group.
type pendingCommit struct {
	group   group
	offsets kadm.Offsets
}

// planCommits converts the groups' committed offsets from Lockstep's numbering to the brokers' numbering. It stores both forms of each
// offset in the ledger, and returns the commits that put the converted offsets into effect.
//
// If a topic is already detached, planCommits uses the offsets that are stored in the ledger. It then replaces only a commit that still has
// the unconverted offset, because any other offset was committed after the detach.
func (h *clientPause) planCommits(ctx context.Context, same map[string][]int64) ([]pendingCommit, error) {
	s := h.s
	groups, err := s.groups(ctx, slices.Sorted(maps.Keys(same)))
	if err != nil {
		return nil, err
	}
	commits := map[string]pendingCommit{}
	notes := map[string]*ledger.Note{}
	for _, r := range h.reports {
		r.groups = groups[r.Topic] // the groups may have committed since the check
		stored, err := s.translations(r.Topic)
		if err != nil {
			return nil, err
		}
		r.Groups = stored
		if r.State != ledger.Detached {
			r.Groups, err = s.translateOffsets(ctx, r.Topic, groups[r.Topic], ledger.Detachment{SameOffsetsFrom: same[r.Topic]})
			if err != nil {
				return nil, err
			}
			for _, m := range stored { // delete the translations that an interrupted command has stored
				id := s.view.GroupTranslationID(r.Topic, m.Group)
				notes[id] = ledger.GroupTranslationNote.Tombstone(id)
			}
			for _, m := range r.Groups {
				id := s.view.GroupTranslationID(r.Topic, m.Group)
				notes[id] = ledger.GroupTranslationNote.New(id, m)
			}
		}
		byGroup := map[string][]*Offset{}
		for _, m := range r.Groups {
			byGroup[m.Group] = m.Offsets
		}
		for _, g := range groups[r.Topic] {
			for _, o := range byGroup[g.Group] {
				if now, ok := g.offsets[o.Partition]; ok && needsCommit(now, o) {
					c := commits[g.Group]
					now.At = o.New
					now.LeaderEpoch = -1
					c.group = g
					c.offsets.Add(now)
					commits[g.Group] = c
				}
			}
		}
	}
	return slices.Collect(maps.Values(commits)), h.putNotes(ctx, slices.Collect(maps.Values(notes)))
}

// needsCommit reports whether a group's committed offset has yet to be replaced. o.Old is the offset that the group had through
// Lockstep, and o.New is the same position in the brokers' offsets.
func needsCommit(committed kadm.Offset, o *Offset) bool {
	switch {
	case committed.At != o.Old:
		// The offset has already been replaced, or the group has since committed a different offset.
		return false
	case o.New != o.Old:
		// The position has another offset at the brokers.
		return true
	}
	// The offset stays the same, but its leader epoch came from Lockstep and may be higher than the brokers' epoch. Such an epoch would
	// stall a consumer at the brokers, so the offset is committed again without an epoch.
	return committed.LeaderEpoch >= 0 && committed.LeaderEpoch == o.OldEpoch
}

// translateOffsets converts each group's committed offsets in a topic from Lockstep's numbering to the brokers' numbering. It must be
// called after levelLogs, which makes the two numberings equal for new records.
func (s *Session) translateOffsets(ctx context.Context, topic string, groups []group, d ledger.Detachment) ([]Translation, error) {
	plan := Report{Groups: []Translation{}}
	var all []*Offset
	for _, offsets := range plan.planTranslations(groups) {
		all = append(all, offsets...)
	}
	return plan.Groups, inParallel(ctx, all, func(ctx context.Context, _ int, o *Offset) error {
		o.New = o.Old
		if o.Old >= d.SameFrom(o.Partition) {
			return nil
		}
		return retry(ctx, func() (err error) {
			t := translate.Partition{Client: s.cl, Topic: topic, Partition: o.Partition, Log: s.view.Partition(topic, o.Partition).Log}
			o.New, err = t.ToBrokers(ctx, o.Old)
			if err != nil {
				return retriableError{fmt.Errorf("translate offset %d of %s-%d: %w", o.Old, topic, o.Partition, err)}
			}
			return nil
		})
	})
}

// deleteTranslations deletes the ledger notes that list each group's offsets from before and after the detach. It does so for every topic
// in h.reports.
func (h *clientPause) deleteTranslations(ctx context.Context) error {
	var notes []*ledger.Note
	for _, r := range h.reports {
		stored, err := h.s.translations(r.Topic)
		if err != nil {
			return err
		}
		for _, m := range stored {
			notes = append(notes, ledger.GroupTranslationNote.Tombstone(h.s.view.GroupTranslationID(r.Topic, m.Group)))
		}
	}
	return h.putNotes(ctx, notes)
}

// maxGroupsPerTxn limits the number of groups in one transaction, so that a command that runs out of time has still made progress.
const maxGroupsPerTxn = 50

// commitLevelled commits offsets on behalf of groups during a detach or its undo, and waits until the commits are in effect.
//
// It commits even for groups with running members, because members never commit again in a partition that gets no records. Otherwise their
// last commit would keep Lockstep's leader epoch, which would stall them once they bypass Lockstep.
//
// name becomes part of the transactional id, so commands that run concurrently on different topics must pass different names.
func (s *Session) commitLevelled(ctx context.Context, name string, commits []pendingCommit) error {
	busy := make([]bool, len(commits))
	err := inParallel(ctx, commits, func(ctx context.Context, i int, c pendingCommit) error {
		busy[i] = c.group.hasMembers()
		if busy[i] {
			return nil
		}
		err := retry(ctx, func() error { return s.adm.CommitAllOffsets(ctx, c.group.Group, c.offsets) })
		busy[i] = errors.Is(err, kerr.UnknownMemberID) || errors.Is(err, kerr.RebalanceInProgress)
		if err != nil && !busy[i] {
			return fmt.Errorf("commit for group %s: %w", problem.Quoted(c.group.Group), err)
		}
		return nil
	})
	var running []pendingCommit
	for i, c := range commits {
		if busy[i] {
			running = append(running, c)
		}
	}
	if err != nil || len(running) == 0 {
		return err
	}
	// Use Kafka 3.6's request versions. With later versions, each transaction would get a new producer epoch (KIP-890).
	cl, err := kgo.NewClient(append(slices.Clone(s.o.Destination), kgo.MaxVersions(kversion.V3_6_0()))...)
	if err != nil {
		return err
	}
	defer cl.Close()
	for some := range slices.Chunk(running, maxGroupsPerTxn) {
		if err := commitInTransaction(ctx, cl, ledger.TransactionalIDPrefix+"detach-"+name, some); err != nil {
			return fmt.Errorf("commit for groups that have members: %w", err)
		}
	}
	return inParallel(ctx, running, func(ctx context.Context, _ int, c pendingCommit) error {
		// offsetsOf waits until the transaction has ended
		_, err := s.offsetsOf(ctx, c.group, slices.Collect(maps.Keys(c.offsets))...)
		return err
	})
}

// commitInTransaction commits offsets for groups that have members. A coordinator accepts such a commit from a transactional producer that
// gives no member id, as producers did before KIP-447.
func commitInTransaction(ctx context.Context, cl *kgo.Client, id string, commits []pendingCommit) error {
	var producer *kmsg.InitProducerIDResponse
	err := retry(ctx, func() (err error) {
		req := kmsg.NewPtrInitProducerIDRequest()
		req.TransactionalID = new(id)
		req.TransactionTimeoutMillis = int32(ledger.MaxDetachPause.Milliseconds() / 3)
		producer, err = req.RequestWith(ctx, cl)
		if err != nil {
			return err
		}
		return transactionError(producer.ErrorCode)
	})
	for _, c := range commits {
		if err != nil {
			return err
		}
		err = retry(ctx, func() error {
			add := &kmsg.AddOffsetsToTxnRequest{
				TransactionalID: id,
				ProducerID:      producer.ProducerID,
				ProducerEpoch:   producer.ProducerEpoch,
				Group:           c.group.Group,
			}
			added, err := add.RequestWith(ctx, cl)
			if err != nil {
				return err
			}
			if err := transactionError(added.ErrorCode); err != nil {
				return err
			}
			return c.commitAs(ctx, cl, add)
		})
	}
	if err != nil {
		return err
	}
	return retry(ctx, func() error {
		end := &kmsg.EndTxnRequest{
			TransactionalID: id,
			ProducerID:      producer.ProducerID,
			ProducerEpoch:   producer.ProducerEpoch,
			Commit:          true,
		}
		ended, err := end.RequestWith(ctx, cl)
		if err != nil {
			return err
		}
		return transactionError(ended.ErrorCode)
	})
}

func (c pendingCommit) commitAs(ctx context.Context, cl *kgo.Client, txn *kmsg.AddOffsetsToTxnRequest) error {
	req := kmsg.NewPtrTxnOffsetCommitRequest()
	req.TransactionalID = txn.TransactionalID
	req.ProducerID = txn.ProducerID
	req.ProducerEpoch = txn.ProducerEpoch
	req.Group = txn.Group
	for topic, offsets := range c.offsets {
		t := kmsg.TxnOffsetCommitRequestTopic{Topic: topic}
		for _, o := range offsets {
			t.Partitions = append(t.Partitions, kmsg.TxnOffsetCommitRequestTopicPartition{
				Partition:   o.Partition,
				Offset:      o.At,
				LeaderEpoch: -1,
				Metadata:    &o.Metadata,
			})
		}
		req.Topics = append(req.Topics, t)
	}
	resp, err := req.RequestWith(ctx, cl)
	if err != nil {
		return err
	}
	for _, t := range resp.Topics {
		for _, p := range t.Partitions {
			if err := transactionError(p.ErrorCode); err != nil {
				return fmt.Errorf("group %s in %s-%d: %w", problem.Quoted(req.Group), t.Topic, p.Partition, err)
			}
		}
	}
	return nil
}

func transactionError(code int16) error {
	if code == kerr.ConcurrentTransactions.Code {
		return retriableError{kerr.ConcurrentTransactions}
	}
	return kerr.ErrorForCode(code)
}
