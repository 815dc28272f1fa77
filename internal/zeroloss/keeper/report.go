package keeper

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/topics/beginnote"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
)

// wordsWait is how long a report waits for the last words of the fronts that have followed the failover.
const wordsWait = time.Second

// Report says what a failover to the destination has lost, once its partitions have stopped. st is its state behind the
// fence. The result is nil if nothing is known, and the text is empty too if nothing was asked for.
func (k *Keeper) Report(ctx context.Context, st epoch.Switch) (r *zeroloss.Report, text string) {
	if !k.Active() {
		return nil, ""
	}
	k.awaitWords(ctx, st)
	ctx, cancel := context.WithTimeout(ctx, requestLimit)
	defer cancel()
	if err := ask.Persist(ctx, func() error {
		return errors.Join(k.Seal(ctx, st.Seq), k.journal.Append(ctx, k.closing(st.Claim)))
	}); err != nil {
		return nil, "Zero loss can't be confirmed, because " + why(zeroloss.Topic{Cause: zeroloss.Unread}) + "."
	}
	current, err := k.o.Destination.Sync(ctx, time.Now())
	if err != nil {
		return nil, "Zero loss can't be confirmed, because the destination's ledger can't be read to its end."
	}
	heard := k.o.Source.FreshAt() // before the lifts are read
	others := k.others()
	others.Listed = k.listed(current, st.Claim)
	k.journal.Read(func(s *zeroloss.State) { r = s.Report(others, st.Claim, k.kept) })
	k.reportTransactions(ctx, r, others, st.Claim)
	r.Acks0 = k.allAcks0()
	return r, words(r, heard, k.uncovered()) + acks0Words(r.Acks0)
}

// listed returns the topics that a failover's report must speak of, with their numbers of partitions ([zeroloss.Others].Listed). It counts
// the partitions whose entries can't be read too. claim identifies the failover.
func (k *Keeper) listed(v ledger.SyncedView, claim int64) map[string]int32 {
	counts := map[string]int32{}
	for topic := range v.Topics() {
		asked := k.Protects(topic) || k.file.Load().covers.Covers(topic)
		switch {
		case !asked:
			// Neither the zero_loss settings in force nor this instance's configuration ask for the topic's protection.
		case ledger.IsDrillTopic(topic):
			// A drill's topic has no records of clients.
		case k.deleted(topic):
			// The source has deleted the topic, so there is nothing to protect.
		case k.goneBefore(topic, claim):
			// The topic had moved to the destination with its wave before this failover.
		default:
			v.EachOf(topic, func(p *ledger.Partition) { counts[topic] = max(counts[topic], p.Partition+1) })
		}
	}
	return counts
}

// awaitWords waits only if every front has acknowledged the fence, because the words of some prove nothing.
func (k *Keeper) awaitWords(ctx context.Context, st epoch.Switch) {
	ctx, cancel := context.WithTimeout(ctx, wordsWait)
	defer cancel()
	others := k.others()
	acks := k.o.Destination.SwitchAcks(k.o.Mirror)
	for id := range others.Registered {
		if acks[id].Seq < st.Seq {
			return
		}
	}
	_ = k.journal.Await(ctx, func(s *zeroloss.State) bool { return s.Answered(others, st.Claim) }) // the report says less then
}

// kept returns what the failover has kept of a partition. It returns nil if the copy can't vouch for all records below its end, so that the
// report doesn't call the topic whole. r is the partition's ledger entry, and r.Left is what its failover has stored.
func (k *Keeper) kept(key partkey.Key) *zeroloss.Kept {
	p := k.o.Destination.Partition(key.Topic, key.Partition)
	if p == nil || p.Record == nil || p.Record.State != epoch.StateStopped {
		return nil
	}
	r := p.Record
	switch {
	case r.Left == nil || r.Left.Offset < 0:
		return nil // The failover has not noted where the copy ends.
	case r.Left.Trimmed:
		return nil // The destination's retention has deleted records that the source still kept.
	case r.Lacks:
		return nil // The copy of a compacted topic may lack values of keys that the source still has.
	case beginnote.Of(k.o.Destination, r) > 0:
		return nil // topics.begin_at has left the oldest records out of the copy.
	}
	return &zeroloss.Kept{End: r.Left.Offset, Open: r.Left.Open, Torn: r.Left.Part}
}

func words(r *zeroloss.Report, heard time.Time, uncovered string) string {
	var sentences, lost []string
	for _, l := range r.Lost {
		lost = append(lost, fmt.Sprintf("%v from offset %d to at least %d", partkey.Of(l.Topic, l.Partition), l.From, l.To))
	}
	if len(lost) > 0 {
		sentences = append(sentences, "Despite zero_loss, records are missing: "+some(lost))
	}
	if len(r.Whole) > 0 {
		s := "Nothing that a front has acknowledged or shown is missing in " + some(r.Whole)
		if r.Conditional {
			s += unlessLifted(heard)
		}
		sentences = append(sentences, s)
	}
	if len(r.Undecided) > 0 {
		sentences = append(sentences,
			"But transactions whose markers have not reached "+some(r.Undecided)+" are absent there, even if their commit was acknowledged")
	}
	for unknown := slices.Clone(r.Unknown); len(unknown) > 0; {
		var names []string
		cause := why(unknown[0])
		unknown = slices.DeleteFunc(unknown, func(t zeroloss.Topic) bool {
			if why(t) == cause {
				names = append(names, t.Name)
			}
			return why(t) == cause
		})
		sentences = append(sentences, "Zero loss can't be confirmed for "+some(names)+", because "+cause)
	}
	if r.Transactions != nil {
		sentences = append(sentences, txnWords(r, heard, uncovered))
	}
	if len(sentences) == 0 {
		return "Zero loss can't be confirmed, because the copy of no protected topic had begun."
	}
	return strings.Join(sentences, ". ") + "."
}
