package world

import (
	"bytes"
	"context"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// Moments returns the points of a planned switch at which a test can interfere, in their order. Each point is just before a ledger accepts
// the write after which the point is named.
func Moments() []string {
	return []string{"armed", "prepared", "fenced", "drained", "complete", "held", "pointed"}
}

// momentOf returns which of the [Moments] a batch that is written to a ledger represents, or "".
func momentOf(batch []byte) string {
	has := func(text string) bool { return bytes.Contains(batch, []byte(text)) }
	switch state := has("n//switch."); {
	case state && has(`"step":1`):
		return "armed"
	case state && has(`"step":2`):
		return "fenced"
	case state && has(`"step":3`):
		return "held"
	case state && has(`"step":0`):
		return "pointed"
	case has("switch prepared"):
		return "prepared"
	case has("n//switch-drained"):
		return "drained"
	case has("n//switch-complete"):
		return "complete"
	}
	return ""
}

// Acts returns the actions that a test can perform on a topic directly at the brokers. Each action except "none" and "delete" ends by
// writing a record.
func Acts() []string { return []string{"none", "write", "grow", "create", "replace", "delete"} }

// RequestKinds returns the kinds of requests that a [Meddling] can make a cluster fail.
func RequestKinds() []string {
	return []string{"none", "topics", "offsets", "transactions", "groups", "configs"}
}

// isOfKind reports whether r is of the given kind, which is one of the [RequestKinds] or "log ends". The kind "log ends" matches only the
// ListOffsets requests that a switch itself sends.
func isOfKind(r kmsg.Request, kind string) bool {
	switch r := r.(type) {
	case *kmsg.MetadataRequest:
		return kind == "topics" && r.Topics == nil
	case *kmsg.ListOffsetsRequest:
		return kind == "offsets" || (kind == "log ends" && r.ReplicaID == -2)
	case *kmsg.ListTransactionsRequest:
		return kind == "transactions"
	case *kmsg.ListGroupsRequest:
		return kind == "groups"
	case *kmsg.DescribeConfigsRequest:
		return kind == "configs"
	}
	return false
}

// Meddling describes how a test interferes with the next planned switch. At a chosen moment of the switch, the test bypasses the fronts and
// changes a topic on the cluster that the clients are leaving. It can also make requests to that cluster fail.
type Meddling struct {
	From, To *Cluster
	Moment   string
	Act      string
	Topic    string // has two partitions; it must exist unless the act creates it
	Do       func() // if not nil, runs before the act
	// After the act, the cluster From closes the connection at each request of the kind RequestKind, for the duration For.
	RequestKind string
	For         time.Duration
}

// MeddleResult is the result of a test's interference with a switch (a [Meddling]): whether the switch reached the chosen moment, and which
// record was written directly to the brokers.
type MeddleResult struct {
	Reached bool // the switch has reached the chosen moment
	// HasExceptions is true if the chosen moment was an instance's report of a complete copy, and that report lists partitions that fail
	// over before the switch's decision.
	HasExceptions bool
	Record        *kgo.Record // nil unless a record was acknowledged
	Err           error       // the act's error
}

// Meddle installs hooks on both clusters that carry out m when a switch reaches the chosen moment. The returned function disables the
// hooks, and returns the result.
func (w *World) Meddle(m Meddling) (end func() MeddleResult) {
	cl := w.Client(w.Net.Host(m.From.o.Site, "meddler"), m.From.Addr(0),
		kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ProducerLinger(0),
		kgo.DisableIdempotentWrite())
	var mu sync.Mutex
	var got MeddleResult
	var acting sync.WaitGroup
	var failsUntil time.Time
	var armed, over bool
	// decide returns what the cluster c must do at the request r: carry out the act, fail the request, or drop the hook.
	decide := func(c *Cluster, r kmsg.Request) (act, fail, drop bool) {
		mu.Lock()
		defer mu.Unlock()
		if p, ok := r.(*kmsg.ProduceRequest); ok && !over && !got.Reached {
			for _, t := range p.Topics {
				act = act || slices.ContainsFunc(t.Partitions, func(p kmsg.ProduceRequestTopicPartition) bool {
					moment := momentOf(p.Records)
					armed = armed || moment == "armed"
					got.HasExceptions = moment == "complete" && bytes.Contains(p.Records, []byte(`"except"`))
					return armed && moment == m.Moment
				})
			}
		}
		if act {
			got.Reached = true
			acting.Add(1)
		}
		return act, !over && c == m.From && time.Now().Before(failsUntil) && isOfKind(r, m.RequestKind), over
	}
	for _, c := range []*Cluster{m.From, m.To} {
		c.Control(func(r kmsg.Request) (kmsg.Response, error, bool) {
			switch act, fail, drop := decide(c, r); {
			case drop:
				c.DropControl()
			case fail:
				c.KeepControl()
				return nil, kerr.NetworkException, true
			case act:
				c.SleepControl(func() {
					defer acting.Done()
					if m.Do != nil {
						m.Do()
					}
					record, err := m.act(w.Context(), cl)
					mu.Lock()
					defer mu.Unlock()
					got.Record = record
					got.Err = err
					failsUntil = time.Now().Add(m.For)
				})
			}
			return nil, nil, false
		})
	}
	return func() MeddleResult {
		mu.Lock()
		over = true
		mu.Unlock()
		acting.Wait()
		return got
	}
}

func (m Meddling) act(ctx context.Context, cl *kgo.Client) (_ *kgo.Record, err error) {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	admin := kadm.NewClient(cl)
	record := &kgo.Record{Topic: m.Topic, Value: []byte("past the front")}
	if m.Act == "delete" || m.Act == "replace" {
		_, err = admin.DeleteTopic(ctx, m.Topic)
	}
	switch {
	case err != nil, m.Act == "none", m.Act == "delete":
		return nil, err
	case m.Act == "grow":
		record.Partition = 2
		_, err = admin.CreatePartitions(ctx, 1, m.Topic) // the write fails if the topic has not grown
	case m.Act != "write":
		_, err = admin.CreateTopic(ctx, 2, 1, nil, m.Topic)
	}
	if err == nil {
		err = cl.ProduceSync(ctx, record).FirstErr()
	}
	if err != nil {
		return nil, err
	}
	return record, nil
}

// CanRead reports whether cl can read m.Record. It closes cl.
func (m MeddleResult) CanRead(ctx context.Context, cl *kgo.Client) bool {
	defer cl.Close()
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	cl.AddConsumePartitions(map[string]map[int32]kgo.Offset{m.Record.Topic: {m.Record.Partition: kgo.NewOffset().AtStart()}})
	for ctx.Err() == nil {
		if slices.ContainsFunc(cl.PollFetches(ctx).Records(), func(r *kgo.Record) bool { return bytes.Equal(r.Value, m.Record.Value) }) {
			return true
		}
	}
	return false
}
