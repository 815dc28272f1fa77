package mirror

import (
	"context"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/network/transit"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/mirror/internal/destlog"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topics"
)

// A topic without retention shrinks only by DeleteRecords, as the repartition topics of Kafka Streams do. So the copy of such a topic needs
// DeleteRecords too, which the instance that mirrors the partition sends. It deletes only the records below the log start that is stored in
// the ledger, which no client can read any more. The source's own log start may be higher, and is not used.

// purger frees disk space on the destination for one mirror's topics that have no retention. It sends DeleteRecords for the records that
// the source has deleted and that clients can no longer read.
type purger struct {
	s *runningMirror
	// done holds, for each partition, the log start up to which the records have already been deleted, so that the work isn't repeated.
	// This log start is the offset that clients see, not the broker's.
	done map[partkey.Key]logStartKey
}

func (s *runningMirror) purgeRecords(ctx context.Context) {
	x := &purger{s: s}
	for backoff.Sleep(ctx, min(s.o.Refresh, retentionEvery)) {
		if err := x.purge(ctx); err != nil && ctx.Err() == nil {
			s.log.Debug("not all records that the source has deleted could be deleted here", "err", err)
		}
	}
}

func purgeKey(r *ledger.PartitionState) logStartKey {
	return logStartKey{r.Log.Start, r.Lineage, r.Log.LastGen}
}

// duePartitions returns the ledger's states of this instance's partitions that may need a DeleteRecords request. A partition needs one if
// its log start in the ledger has moved since the last deletion.
func (x *purger) duePartitions() (states []*ledger.PartitionState, names map[string]bool) {
	synced := x.s.topics.State().Topics
	done := map[partkey.Key]logStartKey{}
	mine := x.s.m.owned.Mine()
	names = map[string]bool{}
	x.s.m.opts.View.Each(func(e *ledger.Partition) {
		t := synced[e.Topic]
		r := e.Record
		k := partkey.Of(e.Topic, e.Partition)
		switch {
		case !mine[e.LedgerPartition]:
			// Another instance copies the partition, and purges it too.
		case t == nil || t.Err != nil || t.Dest == nil:
			// The last sync of the topics has failed for this topic, or has not found it on both clusters.
		case !t.Dest.Configs.Purgeable():
			// The topic's retention is limited, and so frees the space anyway. Or the brokers accept no DeleteRecords for the topic.
		case !topics.Bound(e) || r.Mirror != x.s.o.Name:
			// The partition has failed over, has yet to be aligned with the source, or belongs to another mirror.
		case r.State != epoch.StateMirroring || r.Shadow != nil:
			// The partition is in another state, or its log is being copied a second time (Shadow). The purge can wait for that to end.
		case r.Log.Start == 0:
			// Nothing lies below the log start.
		case x.done[k] == purgeKey(r):
			// The start has not moved since the last purge.
			done[k] = x.done[k]
		default:
			states = append(states, r)
			names[e.Topic] = true
		}
	})
	x.done = done
	return states, names
}

func (x *purger) purge(ctx context.Context) error {
	states, names := x.duePartitions()
	if len(states) == 0 {
		x.s.warn("disk")
		return nil
	}
	ctx, cancel := transit.WithTimeout(ctx, retentionEvery)
	defer cancel()
	meta, err := fetchCluster(ctx, x.s.m.client, sortedKeys(names))
	if err != nil {
		return err
	}
	var upTo kadm.Offsets
	var errs []error
	for _, r := range states {
		log := x.s.engine.Reader(r.Topic, r.Partition, false)
		dst := meta.Leader(r.Topic, r.Partition)
		if destlog.CheckReachable(r, dst) != nil {
			continue
		}
		errs = append(errs, x.s.engine.DestPool().With(ctx, dst.Addr, func(c *kconn.Conn) error {
			ph, err := log.NativeEnds(ctx, c, dst)
			if err != nil {
				return err
			}
			to, final, err := log.PurgeEnd(ctx, c, r, dst, ph)
			switch {
			case err != nil:
			case to > ph.Start: // The next purge confirms the deletion.
				upTo.AddOffset(r.Topic, r.Partition, to, -1)
			case final:
				x.done[partkey.Of(r.Topic, r.Partition)] = purgeKey(r)
			}
			return err
		}))
	}
	return errors.Join(append(errs, x.deleteBelow(ctx, upTo))...)
}

// deleteBelow deletes records, and warns of the topics for which the destination refuses that.
func (x *purger) deleteBelow(ctx context.Context, upTo kadm.Offsets) error {
	req := kmsg.NewPtrDeleteRecordsRequest()
	for topic, parts := range upTo {
		t := kmsg.DeleteRecordsRequestTopic{Topic: topic}
		for n, at := range parts {
			t.Partitions = append(t.Partitions, kmsg.DeleteRecordsRequestTopicPartition{Partition: n, Offset: at.At})
		}
		req.Topics = append(req.Topics, t)
	}
	var warnings []problem.Problem
	if len(req.Topics) > 0 {
		resp, err := req.RequestWith(ctx, x.s.m.client)
		if err != nil {
			return err
		}
		warned := map[string]bool{}
		for _, t := range resp.Topics {
			for _, p := range t.Partitions {
				// These two refusals last until an operator acts. After any other error, the next round simply tries again.
				err := kerr.ErrorForCode(p.ErrorCode)
				if !warned[t.Topic] && (errors.Is(err, kerr.TopicAuthorizationFailed) || errors.Is(err, kerr.PolicyViolation)) {
					warned[t.Topic] = true
					warnings = append(warnings, problem.Problem{
						Where: []string{t.Topic},
						Cause: fmt.Sprintf("the topic has no retention, and the destination keeps records that the source has deleted, "+
							"so its disks fill up: grant Lockstep's user Delete on the topic there (%v)", err),
					})
				}
			}
		}
	}
	x.s.warn("disk", warnings...)
	return nil
}
