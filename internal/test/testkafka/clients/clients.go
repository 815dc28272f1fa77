// Package clients reads and writes with real Kafka clients as black boxes: Java's kafka-clients, librdkafka (through confluent-kafka for
// Python) and franz-go. All three return their results in the same form. The package also builds the Java and Python programs of all other
// tests (programs.go).
package clients

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"strconv"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
)

// Read holds the options with which a test makes a real Kafka client read one topic. By default, the client reads each partition up to the
// end offset that the partition had when the client started.
type Read struct {
	Bootstrap string
	Topic     string
	// Partitions is the number of partitions to read, beginning with partition 0. The value 0 means 1.
	Partitions int
	Isolation  oracle.Isolation
	// From is where reading begins: "earliest" (the default), "offset:N", "timestamp:MS", or "group" for the group's committed offsets.
	From string
	// Epoch, if set, is the leader epoch against which the client validates the position "offset:N".
	Epoch *int32
	// Reset is the policy for a position that is out of range: "earliest" (the default), "latest" or "none".
	Reset string
	// Group is the consumer group. With Subscribe, the client joins the group instead of assigning the partitions itself.
	Group     string
	Subscribe bool
	// Commit makes the client commit the offsets that it has read, with their leader epochs.
	Commit bool
	// CommitEvery makes the client also commit at this interval while it reads, and before partitions are revoked. A commit that fails
	// because of a rebalance is skipped, and reported as "commit-failed". Only the Java client supports this option.
	CommitEvery time.Duration
	// Max, unless 0, ends the reading after this many records. The Java client doesn't count records that it gets a second time.
	Max int
	// Follow makes the client keep reading new records after the end offset, until Max or Timeout is reached. A timeout is then no failure.
	Follow bool
	// Expect is the number of records that the caller expects. It is needed for clients that can't report when they have reached the end:
	// franz-go silently skips aborted records and control records. Such a client then waits a little longer, to detect surplus records.
	Expect int
	// Timeout limits the reading. [Result.TimedOut] reports whether the limit was reached. Default 60 s.
	Timeout time.Duration
	// Each is called with each record as it arrives, one call at a time. If Each returns true, the reading ends successfully. Each is only
	// called if Follow is set.
	Each func(oracle.Rec) (done bool)
	// Set holds further settings of the client, under the library's own names.
	Set map[string]string
}

// each passes a record to Each if Follow is set, and reports whether the reading should end.
func (r Read) each(rec oracle.Rec) (done bool) { return r.Follow && r.Each != nil && r.Each(rec) }

// Result holds the output of one run of a real Kafka client in a test: the records that the client read, and its other reports.
type Result struct {
	Recs []oracle.Rec
	Meta []Meta
}

// Meta is a line of a test client's output that reports something other than a consumed record, such as an offset or a timeout.
//
// The field What gives the kind of line: start, end, position, committed, lag, for-time, truncation, out-of-range, timeout, commit-failed
// (during a rebalance), offset (a result of ListOffsets, with Spec and Isolation), produced or deleted.
type Meta struct {
	What        string `json:"meta"`
	Partition   int32  `json:"partition"`
	Offset      int64  `json:"offset"`
	LeaderEpoch int32  `json:"leaderEpoch"`
	Timestamp   int64  `json:"timestamp"`
	Spec        string `json:"spec"`
	Isolation   string `json:"isolation"`
	Error       string `json:"error"`
	Message     string `json:"message"`
}

// Find returns the first Meta line of the given kind for a partition.
func (r Result) Find(what string, partition int32) (Meta, bool) {
	for _, m := range r.Meta {
		if m.What == what && m.Partition == partition {
			return m, true
		}
	}
	return Meta{}, false
}

// TimedOut reports whether the client gave up because of Read.Timeout.
func (r Result) TimedOut() bool { _, ok := r.Find("timeout", 0); return ok }

// Of returns the records of one partition.
func (r Result) Of(partition int32) []oracle.Rec {
	var out []oracle.Rec
	for _, x := range r.Recs {
		if x.Partition == partition {
			out = append(out, x)
		}
	}
	return out
}

// Reader is a real Kafka client library (Java's, librdkafka or franz-go) with which a test can read a topic.
type Reader struct {
	Name string
	Read func(context.Context, Read) (Result, error)
}

// Readers returns a Reader for each client library.
func Readers() []Reader {
	return []Reader{
		{Name: "java", Read: JavaRead},
		{Name: "librdkafka", Read: PythonRead},
		{Name: "franz-go", Read: FranzRead},
	}
}

func (r Read) args() []string {
	a := []string{"read", "bootstrap=" + r.Bootstrap, "topic=" + r.Topic, "isolation=" + r.Isolation.String()}
	add := func(k, v string) {
		if v != "" {
			a = append(a, k+"="+v)
		}
	}
	number := func(k string, n int) {
		if n != 0 {
			add(k, strconv.Itoa(n))
		}
	}
	number("partitions", r.Partitions)
	number("max", r.Max)
	add("from", r.From)
	add("reset", r.Reset)
	add("group", r.Group)
	if r.Epoch != nil {
		add("epoch", strconv.Itoa(int(*r.Epoch)))
	}
	if r.Subscribe {
		add("subscribe", "true")
	}
	if r.Commit {
		add("commit", "true")
	}
	number("timeout", int(r.timeout()/time.Millisecond))
	number("commit-every", int(r.CommitEvery/time.Millisecond))
	if r.Follow {
		add("follow", "true")
	}
	for k, v := range r.Set {
		add("x."+k, v)
	}
	return a
}

func (r Read) timeout() time.Duration {
	if r.Timeout == 0 {
		return time.Minute
	}
	return r.Timeout
}

// runClient runs a client's process, and parses its output. It calls each with every record, and ends the process when each returns true.
func runClient(ctx context.Context, each func(oracle.Rec) bool, command []string) (res Result, err error) {
	name := command[0]
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	cmd := testkafka.Command(ctx, name, command[1:]...)
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	out, err := cmd.StdoutPipe()
	if err != nil {
		return res, fmt.Errorf("clients: %s: %w", name, err)
	}
	if err := cmd.Start(); err != nil {
		return res, fmt.Errorf("clients: %s: %w", name, err)
	}
	done, err := readLines(out, &res, each)
	if done || err != nil {
		cancel()
	}
	if ended := cmd.Wait(); err == nil && ended != nil && !done {
		err = ended
	}
	if err != nil {
		return res, fmt.Errorf("clients: %s: %w: %s", name, err, testkafka.Tail(stderr.String(), 25))
	}
	return res, nil
}

func readLines(out io.Reader, res *Result, each func(oracle.Rec) bool) (done bool, err error) {
	in := bufio.NewScanner(out)
	in.Buffer(nil, 64<<20)
	for in.Scan() {
		if !bytes.HasPrefix(in.Bytes(), []byte(`{"meta"`)) {
			rec, err := oracle.ParseLine(in.Bytes())
			if err != nil {
				return false, err
			}
			res.Recs = append(res.Recs, rec)
			if each(rec) {
				return true, nil
			}
			continue
		}
		var m Meta
		if err := json.Unmarshal(in.Bytes(), &m); err != nil {
			return false, fmt.Errorf("it printed %q: %w", in.Text(), err)
		}
		res.Meta = append(res.Meta, m)
	}
	return false, in.Err()
}
