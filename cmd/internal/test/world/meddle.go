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

// Moments returns the steps of a planned switch at which somebody can meddle, in their order. Each is just before a ledger takes the
// write that it is named after.
func Moments() []string {
	return []string{"armed", "prepared", "fenced", "drained", "complete", "held", "pointed"}
}

// momentOf returns the one that a batch for a ledger stands for, or "".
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

// Acts returns what somebody can do to a topic at the brokers. Each but none and delete ends with a record.
func Acts() []string { return []string{"none", "write", "grow", "create", "replace", "delete"} }

// Questions returns the kinds of requests that a cluster can fail.
func Questions() []string {
	return []string{"none", "topics", "offsets", "transactions", "groups", "configs"}
}

// asks reports whether a request is of one of the [Questions], or for "log ends" of those that a switch itself reads.
func asks(r kmsg.Request, question string) bool {
	switch r := r.(type) {
	case *kmsg.MetadataRequest:
		return question == "topics" && r.Topics == nil
	case *kmsg.ListOffsetsRequest:
		return question == "offsets" || (question == "log ends" && r.ReplicaID == -2)
	case *kmsg.ListTransactionsRequest:
		return question == "transactions"
	case *kmsg.ListGroupsRequest:
		return question == "groups"
	case *kmsg.DescribeConfigsRequest:
		return question == "configs"
	}
	return false
}

// Meddling is what happens past the fronts at one moment of the next switch, on the cluster that the clients leave.
type Meddling struct {
	From, To *Cluster
	Moment   string
	Act      string
	Topic    string // with two partitions, unless the act creates it
	Do       func() // runs before the act, unless it is nil
	// From then on, that cluster closes the connection at each Question of a kind, For a while.
	Question string
	For      time.Duration
}

// Meddled is what has come of it.
type Meddled struct {
	Reached bool // the switch has got to the moment
	// Excepts says that the moment was an owner's answer which names partitions that stop before the decision.
	Excepts bool
	Record  *kgo.Record // nil unless one was acknowledged
	Err     error       // of the act
}

// Meddle lies in wait until end is called.
func (w *World) Meddle(m Meddling) (end func() Meddled) {
	cl := w.Client(w.Net.Host(m.From.o.Site, "meddler"), m.From.Addr(0),
		kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ProducerLinger(0),
		kgo.DisableIdempotentWrite())
	var mu sync.Mutex
	var got Meddled
	var acting sync.WaitGroup
	var failsUntil time.Time
	var armed, over bool
	// look says what a cluster is to do about a request.
	look := func(c *Cluster, r kmsg.Request) (act, fail, drop bool) {
		mu.Lock()
		defer mu.Unlock()
		if p, ok := r.(*kmsg.ProduceRequest); ok && !over && !got.Reached {
			for _, t := range p.Topics {
				act = act || slices.ContainsFunc(t.Partitions, func(p kmsg.ProduceRequestTopicPartition) bool {
					moment := momentOf(p.Records)
					armed = armed || moment == "armed"
					got.Excepts = moment == "complete" && bytes.Contains(p.Records, []byte(`"except"`))
					return armed && moment == m.Moment
				})
			}
		}
		if act {
			got.Reached = true
			acting.Add(1)
		}
		return act, !over && c == m.From && time.Now().Before(failsUntil) && asks(r, m.Question), over
	}
	for _, c := range []*Cluster{m.From, m.To} {
		c.Control(func(r kmsg.Request) (kmsg.Response, error, bool) {
			switch act, fail, drop := look(c, r); {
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
	return func() Meddled {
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

// Finds reports whether a client, which it closes, can read the record.
func (m Meddled) Finds(ctx context.Context, cl *kgo.Client) bool {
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
