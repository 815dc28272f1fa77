package sim

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// place is where a record stands.
type place struct {
	topic     string
	partition int32
	offset    int64
}

func placeOf(r *kgo.Record) place { return place{r.Topic, r.Partition, r.Offset} }

func (p place) String() string { return fmt.Sprintf("%s-%d@%d", p.topic, p.partition, p.offset) }

// fate is what a producer was told about a record.
type fate string

const (
	unknown      fate = "of unknown outcome" // it may be there once, or not at all
	acknowledged fate = "acknowledged"       // and committed, if it was part of a transaction
	aborted      fate = "aborted"
	denied       fate = "denied" // its commit was answered with an error after which the producer must repeat it
)

// write is a record that a producer has sent. Its value is unique.
type write struct {
	value string
	place
	fate       fate
	sent, told time.Time
}

func (w *write) String() string {
	return fmt.Sprintf("%s (%s at %s, as %v)", w.value, w.fate, clock(w.told), w.place)
}

// delivery is a record that a member of a group has got.
type delivery struct {
	value string
	place
	at    time.Time
	count int32 // how often a broker has delivered it to a share group
}

// loss is the failover from a source that was lost.
type loss struct {
	// served says that the cluster came back empty and had the clients until a planned switch.
	served      bool
	began, left time.Time // the clients had been brought to the other cluster when it was left
	// since is the latest of the times up to which verdict and report have promised that nothing is missing.
	since time.Time
	said  string
	// untimed has the verdict's time alone, for the topics of which the report says that it knows none.
	untimed map[string]time.Time
	// until is when the old cluster took no more writes, as far as anybody could tell. It is zero before that.
	until time.Time
	// unready says that the verdict before it was not green.
	unready bool
	traces
	// spared are the topics whose waves were on the other cluster.
	spared []string

	protected     []string // by the verdict before it
	protectedTxns bool     // the same for transactions
	assured       assurance
	heard         time.Time // the report's condition is that no hold was lifted since
	unheardLift   bool      // that condition does not hold
}

func (l *loss) covers(topic string, t time.Time) bool {
	since, untimed := l.untimed[topic]
	if !untimed {
		since = l.since
	}
	return !t.Before(since) && (l.until.IsZero() || t.Before(l.until))
}

// journal holds all that the clients were told. It is safe for concurrent use.
type journal struct {
	mu         sync.Mutex
	writes     map[string]*write
	told       []write // the acknowledged ones, in the order of their answers
	deliveries []delivery
	shared     []delivery // to the share group
	fault      error      // the first that a client has met
}

func clock(t time.Time) string { return t.UTC().Format("15:04:05.000") }

// send notes a record before it is produced.
func (j *journal) send(topic string, partition int32, value string) *kgo.Record {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.writes[value] = &write{value: value, place: place{topic, partition, -1}, fate: unknown, sent: time.Now()}
	return &kgo.Record{Topic: topic, Partition: partition, Key: []byte(value), Value: []byte(value)}
}

// tell notes the fate of records whose promises have been called.
func (j *journal) tell(f fate, records ...*kgo.Record) {
	j.mu.Lock()
	defer j.mu.Unlock()
	for _, r := range records {
		w := j.writes[string(r.Value)]
		w.fate = f
		w.told = time.Now()
		w.offset = r.Offset
		if f == acknowledged {
			j.told = append(j.told, *w)
		}
	}
}

// acknowledgedAfter returns the acknowledged records but for the first n.
func (j *journal) acknowledgedAfter(n int) []write {
	j.mu.Lock()
	defer j.mu.Unlock()
	return slices.Clone(j.told[n:])
}

// behindTransaction reports whether a transaction that began before a record was acknowledged may have been open in its partition at
// a time. The mirror then keeps the record in memory or in the spool, and a failover takes it from there.
func (j *journal) behindTransaction(w write, at time.Time) bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	for _, other := range j.writes {
		hangs := strings.HasPrefix(other.value, hangingPrefix)
		switch {
		case other.log() != w.log():
			continue // It is in another partition.
		case other.sent.After(w.told):
			continue // It was sent after the record was acknowledged.
		case other.topic == eventsTopic && !hangs:
			continue // Among the events, only the records of a "hang" step are part of a transaction.
		case ofPipeline(other.value):
			continue // A pipeline writes without transactions.
		}
		ended := other.told
		switch {
		case hangs:
			ended = other.sent.Add(2 * hangTimeout) // the coordinator looks for such transactions only now and then
		case other.fate == unknown, other.fate == denied:
			ended = other.sent.Add(transactionTimeout + hangTimeout)
		}
		if ended.After(at) {
			return true
		}
	}
	return false
}

// retries reports whether the idempotent producer still tries to write a record that it has sent before a time.
func (j *journal) retries(before time.Time) bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	for _, w := range j.writes {
		if w.topic == eventsTopic && w.told.IsZero() && w.sent.Before(before) {
			return true
		}
	}
	return false
}

func (j *journal) acknowledgedSince(t time.Time, topics ...string) bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	for _, w := range j.writes {
		if w.fate == acknowledged && w.sent.After(t) && slices.Contains(topics, w.topic) {
			return true
		}
	}
	return false
}

func (j *journal) deliver(r *kgo.Record) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.deliveries = append(j.deliveries, delivery{value: string(r.Value), place: placeOf(r), at: time.Now()})
}

func (j *journal) fail(err error) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.fault == nil {
		j.fault = err
	}
}

func (j *journal) failure() error {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.fault
}
