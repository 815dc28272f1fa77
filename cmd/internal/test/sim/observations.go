package sim

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/operator"
)

// location identifies a record by its topic, partition and offset.
type location struct {
	topic     string
	partition int32
	offset    int64
}

func locationOf(r *kgo.Record) location { return location{r.Topic, r.Partition, r.Offset} }

func (p location) String() string { return fmt.Sprintf("%s-%d@%d", p.topic, p.partition, p.offset) }

// writeOutcome is the result that a producer received for a record, such as acknowledged or aborted. It determines whether the record must,
// may or must not be in the log.
type writeOutcome string

const (
	unknown      writeOutcome = "of unknown outcome" // the record may be in the log once, or not at all
	acknowledged writeOutcome = "acknowledged"       // and also committed, if the record was part of a transaction
	aborted      writeOutcome = "aborted"
	denied       writeOutcome = "denied" // the commit failed with an error that tells the producer to repeat the transaction
)

// write describes a record that a simulated producer has sent, and the result that the producer received. The record's value is unique, so
// the audit can identify the record by it.
type write struct {
	value string
	location
	outcome         writeOutcome
	sent, outcomeAt time.Time
}

func (w *write) String() string {
	return fmt.Sprintf("%s (%s at %s, as %v)", w.value, w.outcome, formatTime(w.outcomeAt), w.location)
}

// delivery describes a record that a member of a consumer group or share group has received, for the final audit.
type delivery struct {
	value string
	location
	at    time.Time
	count int32 // the delivery count, for a share group
}

// loss describes one simulated loss of the source cluster, and the failover that followed. It holds the times, and what Lockstep said about
// missing records, so that the audit can decide which records may be missing.
type loss struct {
	// servedEmpty is true if the cluster came back empty, and served the clients until a planned switch moved them.
	servedEmpty    bool
	began, movedAt time.Time // when the loss began, and when the clients had been moved to the other cluster
	// safeUntil is the time up to which no acknowledged record may be missing. It is the later of the times that the verdict and the
	// failover's report have given.
	safeUntil time.Time
	// statements holds the texts of the verdict and the report, for error messages.
	statements string
	// safeUntilByTopic replaces safeUntil for the topics for which the report gives no time. It holds the verdict's time.
	safeUntilByTopic map[string]time.Time
	// closedAt is when the lost cluster was known to accept no more writes. It is zero until then.
	closedAt time.Time
	// unready is true if the verdict before the loss was not green.
	unready bool
	lossSnapshot
	// unaffected lists the topics whose waves were on the surviving cluster.
	unaffected []string

	protected      []string // the topics that the verdict before the loss called protected
	protectedTxns  bool     // that verdict also called transactions protected
	reported       operator.ReportZeroLoss
	noLiftSince    time.Time // the report's guarantee assumes that no hold was lifted after this time
	unreportedLift bool      // a hold was lifted after noLiftSince
}

func (l *loss) covers(topic string, t time.Time) bool {
	since, untimed := l.safeUntilByTopic[topic]
	if !untimed {
		since = l.safeUntil
	}
	return !t.Before(since) && (l.closedAt.IsZero() || t.Before(l.closedAt))
}

// observations holds everything that the simulated clients have sent and received, for comparison with the topics in the final audit. It is
// safe for concurrent use.
type observations struct {
	mu              sync.Mutex
	writes          map[string]*write
	acked           []write // the acknowledged writes, in the order of their acknowledgements
	deliveries      []delivery
	shareDeliveries []delivery // the records that the share group has accepted
	fault           error      // the first violation of a rule that was found while the history ran
}

func formatTime(t time.Time) string { return t.UTC().Format("15:04:05.000") }

// newRecord returns a record for the caller to produce, and registers it as a write with an unknown outcome.
func (j *observations) newRecord(topic string, partition int32, value string) *kgo.Record {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.writes[value] = &write{value: value, location: location{topic, partition, -1}, outcome: unknown, sent: time.Now()}
	return &kgo.Record{Topic: topic, Partition: partition, Key: []byte(value), Value: []byte(value)}
}

// setOutcome stores the outcome of records for which the client has called the produce callback.
func (j *observations) setOutcome(f writeOutcome, records ...*kgo.Record) {
	j.mu.Lock()
	defer j.mu.Unlock()
	for _, r := range records {
		w := j.writes[string(r.Value)]
		w.outcome = f
		w.outcomeAt = time.Now()
		w.offset = r.Offset
		if f == acknowledged {
			j.acked = append(j.acked, *w)
		}
	}
}

// acknowledgedAfter returns the acknowledged writes, except the first n.
func (j *observations) acknowledgedAfter(n int) []write {
	j.mu.Lock()
	defer j.mu.Unlock()
	return slices.Clone(j.acked[n:])
}

// behindTransaction reports whether, at the time at, the partition of w may have had an open transaction that began before w was
// acknowledged. The mirror keeps such a record in memory or in the spool, and a failover appends it from there.
func (j *observations) behindTransaction(w write, at time.Time) bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	for _, other := range j.writes {
		hangs := strings.HasPrefix(other.value, hangingPrefix)
		switch {
		case other.partitionKey() != w.partitionKey():
			continue // The other write is in a different partition.
		case other.sent.After(w.outcomeAt):
			continue // The other write was sent after w was acknowledged.
		case other.topic == eventsTopic && !hangs:
			continue // In the topic events, only the records of a "hang" step are part of a transaction.
		case isPipelineOutput(other.value):
			continue // A pipeline writes without transactions.
		}
		ended := other.outcomeAt
		switch {
		case hangs:
			ended = other.sent.Add(2 * hangTimeout) // the coordinator checks for expired transactions only periodically
		case other.outcome == unknown, other.outcome == denied:
			ended = other.sent.Add(transactionTimeout + hangTimeout)
		}
		if ended.After(at) {
			return true
		}
	}
	return false
}

// isRetrying reports whether the idempotent producer is still trying to write a record that it sent before the given time.
func (j *observations) isRetrying(before time.Time) bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	for _, w := range j.writes {
		if w.topic == eventsTopic && w.outcomeAt.IsZero() && w.sent.Before(before) {
			return true
		}
	}
	return false
}

func (j *observations) acknowledgedSince(t time.Time, topics ...string) bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	for _, w := range j.writes {
		if w.outcome == acknowledged && w.sent.After(t) && slices.Contains(topics, w.topic) {
			return true
		}
	}
	return false
}

func (j *observations) addDelivery(r *kgo.Record) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.deliveries = append(j.deliveries, delivery{value: string(r.Value), location: locationOf(r), at: time.Now()})
}

func (j *observations) fail(err error) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.fault == nil {
		j.fault = err
	}
}

func (j *observations) failure() error {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.fault
}
