package groups

import (
	"bytes"
	"context"
	"slices"
	"strconv"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// A group's output may be another instance's to mirror. Checkpoints tell its
// position only every five seconds, and nothing about what waits behind an open
// transaction. So instances that share a mirror publish what they have in hand
// beyond their checkpoints. A single instance publishes nothing.

// reachNote holds how far an instance has got beyond its checkpoints.
var reachNote = ledger.Declare[toldReach]("groups-reach", ledger.PerMirror, "9fd705b")

// toldReach holds [Reach.InHand] and [Reach.StateEpoch] by topic and partition.
// A cut or a take-over raises the state epoch and so voids the entry.
type toldReach map[string]map[int32][2]int64

// reachID names a note after the lowest ledger partition of its writer, because
// instance ids may change with every start and would leave notes behind.
func (s *Sync) reachID(n int32) string { return s.o.Mirror + "/" + strconv.Itoa(int(n)) }

// reach returns how far all partitions are, by the best that is known.
func (s *Sync) reach() map[partkey.Key]Reach { return s.withPeers(s.o.Reach()) }

// withPeers adds what the other instances have published.
func (s *Sync) withPeers(reach map[partkey.Key]Reach) map[partkey.Key]Reach {
	for n := range int32(ledger.Partitions) {
		peer, _ := reachNote.Shared(s.o.Notes, s.reachID(n)) // the checkpoints still count
		if peer == nil {
			continue
		}
		for topic, ps := range *peer {
			for p, told := range ps {
				k := partkey.Of(topic, p)
				if r, ok := reach[k]; ok && !r.Mine && r.StateEpoch == told[1] {
					r.InHand = max(r.InHand, told[0])
					reach[k] = r
				}
			}
		}
	}
	return reach
}

// publishReach keeps writing this instance's reach into the ledger, which says how far it has mirrored each partition. The other
// instances hold their groups' offsets back until that shows the groups' output here.
func (s *Sync) publishReach(ctx context.Context) {
	var idle rest
	var reach map[partkey.Key]Reach
	for next := pace; ctx.Err() == nil; s.restPublisher(ctx, next) {
		switch {
		case !s.busy.Load() && !s.fenced():
			continue // The source has no selected group (busy) and no switch is FENCED, so nobody needs the reach.
		case s.lasts(idle):
			continue // Nothing that the others need to know has changed since the last turn.
		case s.ownsAll():
			continue // No other instance has a partition.
		}

		own := toldReach{}
		lowest := int32(ledger.Partitions)
		shared := s.fenced() // Behind a fence the other instances may have only quiet topics, which the reach leaves out.
		idle = s.newRest(len(reach))
		reach = s.fencedReach()
		for k, r := range reach {
			if !r.Mine {
				shared = true
				continue
			}
			lowest = min(lowest, ledger.PartitionOf(k.Topic, k.Partition))
			if r.InHand > r.Stored {
				if own[k.Topic] == nil {
					own[k.Topic] = map[int32][2]int64{}
				}
				own[k.Topic][k.Partition] = [2]int64{r.InHand, r.StateEpoch}
			}
		}
		next = max(pace, 2*perItem*time.Duration(len(reach)))
		idle.anyMove = !shared
		if !shared || len(own) == 0 {
			continue
		}
		note := reachNote.New(s.reachID(lowest), own)
		if old := reachNote.Find(s.o.Notes, note.ID); old != nil && bytes.Equal(old.Value, note.Value) {
			continue
		}
		if err := s.putNotes(ctx, note); err != nil && ctx.Err() == nil {
			s.log.Warn("other instances can't be told how far this one is, so their groups follow later", "err", err)
			next = askLimit
		}
	}
}

func (s *Sync) ownsAll() bool {
	if s.o.Versions == nil {
		return false
	}
	entries, _ := s.o.Versions()
	return !slices.Contains(entries.Mine[:], false)
}

// restPublisher waits for d, or a tenth of it while a switch waits for the reach.
func (s *Sync) restPublisher(ctx context.Context, d time.Duration) {
	if s.fenced() {
		backoff.Sleep(ctx, d/10)
		return
	}
	for over := time.After(d); !s.fenced(); {
		select {
		case <-s.publish:
		case <-over:
			return
		case <-ctx.Done():
			return
		}
	}
}

func (s *Sync) putNotes(ctx context.Context, notes ...*ledger.Note) error {
	ctx, cancel := context.WithTimeout(ctx, askLimit)
	defer cancel()
	return s.o.PutNotes(ctx, notes...)
}
