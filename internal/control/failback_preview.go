package control

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/network/transit"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// Truncation is the range of offsets that a failback would truncate from one partition, if clients wrote no further records. It is part of
// the preview that operators see before a failback.
type Truncation struct {
	Topic     string `json:"topic"`
	Partition int32  `json:"partition"`
	From      int64  `json:"from"`
	Offsets   int64  `json:"offsets"` // -1 if the partition's end is not known
}

// sharedOffsetsTimeout is how long a failback's preview waits for the source to respond.
const sharedOffsetsTimeout = 5 * time.Second

// previewFailback adds to out how much a failback would truncate. If the source can't report which records it has, all records that clients
// have written to the destination are counted.
func (s *Service) previewFailback(ctx context.Context, sel Selection, found []*ledger.Partition, which string, out *Preview) {
	found = slices.DeleteFunc(slices.Clone(found), func(p *ledger.Partition) bool {
		return p.Record != nil && p.Record.State != epoch.StateStopped
	})
	var topics []string
	for _, p := range found {
		topics = append(topics, p.Topic)
	}
	ends := s.o.HighWatermarks(ctx, slices.Compact(topics))
	shared, err := s.sharedWithSource(ctx, found)

	var offsets int64
	unknown, refused := 0, 0
	for i, p := range found {
		end, known := ends[p.Topic][p.Partition]
		if p.Record != nil && openNativeSpan(&p.Record.Log) != nil {
			// The brokers report their own offset. It is converted to the offset that clients see, so that it can be compared with the
			// source's offsets.
			end = p.Record.Log.NativeEnd(end)
		}
		c := Truncation{Topic: p.Topic, Partition: p.Partition, From: shared[i], Offsets: end - shared[i]}
		switch {
		case shared[i] < 0:
			// The failback of this partition would be refused, so nothing would be truncated.
			refused++
			continue
		case !known:
			c.Offsets = -1
			unknown++
		case c.Offsets <= 0:
			// The source has all of the destination's records.
			continue
		}
		offsets += max(c.Offsets, 0)
		out.Truncations = append(out.Truncations, c)
	}

	amount := plural.Of(offsets, "offset")
	switch {
	case len(out.Truncations) == 0 && refused == 0:
		out.Effects = append(out.Effects, "A failback here hides nothing, because the source has all that is here.")
	case offsets > 0 && err != nil:
		out.Effects = append(out.Effects,
			fmt.Sprintf("A failback here hides up to %s that clients have written. The source can't say which of them it has: %v.",
				amount, err))
	case offsets > 0:
		out.Effects = append(out.Effects, "A failback here hides "+amount+" that the source does not have.")
	}
	if unknown > 0 {
		out.Effects = append(out.Effects, "It is not known how much a failback hides in "+plural.Of(unknown, "partition")+".")
	}
	if refused > 0 {
		out.Effects = append(out.Effects,
			"A failback is refused for "+plural.Of(refused, "partition")+
				", because the source mirrors from here or is read past its proxy.")
	}
	out.Effects = append(out.Effects,
		"Lockstep then mirrors "+which+" again. The copy is read-only, and the source goes on taking the clients' writes.")
	if len(out.Truncations) > 0 && s.o.FailedOverTopics != nil {
		out.Effects = append(out.Effects, out.Commands.Sprintf("The clients stay on the source. Afterwards, %s saves the diverged records.",
			problem.Run("diverged export --all --output diverged.jsonl")))
	} else if len(out.Truncations) > 0 {
		out.SourceCommand = sel.Command("failover")
		out.Effects = append(out.Effects,
			"If clients are to take these records back to the source, change nothing here. Let a Lockstep in front of the source "+
				"mirror from here (docs/how-to/two-parts.md). When it has caught up, run this there:", out.SourceCommand.String())
	}
}

// sharedWithSource returns for each partition the offset below which a failback would keep the destination's records. It queries the source
// for these offsets. If the query fails, it returns the error together with a fallback: the offsets at which the partitions failed over.
func (s *Service) sharedWithSource(ctx context.Context, found []*ledger.Partition) ([]int64, error) {
	out := make([]int64, len(found))
	var states []*ledger.PartitionState
	var places []int
	for i, p := range found {
		if p.Record == nil {
			// This cluster's ledger has no state for the partition. If the other cluster has a ledger too, that ledger shows how much of
			// the partition was copied there.
			if s.o.FailoverOffset != nil {
				out[i] = s.o.FailoverOffset(p.Topic, p.Partition)
			}
			continue
		}
		states = append(states, p.Record)
		places = append(places, i)
		if p.Record.Left != nil {
			out[i] = max(p.Record.Left.Offset, 0)
		}
	}

	if s.o.SharedOffsets == nil || len(states) == 0 {
		return out, nil
	}
	ctx, cancel := transit.WithTimeout(ctx, sharedOffsetsTimeout)
	defer cancel()
	shared, err := s.o.SharedOffsets(ctx, states)
	for i, upTo := range shared {
		out[places[i]] = upTo
	}
	return out, err
}
