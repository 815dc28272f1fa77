//go:build long

package libraries_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/test/await"
	"github.com/lockstep-kafka/lockstep/internal/test/foreign"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
)

// outputPartitions is more than one, because kafkajs chooses partitions anew for a retry.
const outputPartitions = 2

// feederLibrary is franz-go in a process of its own, and so with pause points of its own.
const feederLibrary = "feeder"

// part is an actor, with the words for it in a table.
type part struct {
	foreign.Actor
	library, title string
}

func (p part) String() string { return p.library + ", " + p.title }

func (p part) writes() bool { return p.Topic != "" }

// cast is all steady clients at one address.
type cast struct {
	t       *testing.T
	steady  *foreign.Steady
	prefix  string
	address string
	inspect string // where the test reads the topics, which needs no login
	feeder  part   // writes the input
	parts   []part
	hung    []part
	stored  map[string]map[int]int // how often each topic has each number, once all have stopped
	lostAt  time.Time              // when the clients lost their cluster, or their only instance
	closes  bool                   // a switch closes their connections
}

func startSteady(t *testing.T) *foreign.Steady {
	testkafka.Require(t, "python3", "node", "npm")
	dir := t.TempDir()
	if keep := os.Getenv("LOCKSTEP_KEEP_LOGS"); keep != "" {
		dir = filepath.Join(keep, strings.ReplaceAll(t.Name(), "/", "_"))
		require.NoError(t, os.MkdirAll(dir, 0o755))
	}
	s, err := foreign.StartSteady(t.Context(), dir,
		append(foreign.SteadyClients(), foreign.Client{Name: feederLibrary, Driver: foreign.Golang}))
	require.NoError(t, err)
	t.Cleanup(s.Close)
	return s
}

// newCast has each library in each role that it can play. The names of all but the feeder begin with the prefix and a dot.
func newCast(t *testing.T, steady *foreign.Steady, prefix, address string) *cast {
	c := &cast{t: t, steady: steady, prefix: prefix, address: address, inspect: address}
	c.feeder.Actor = foreign.Actor{
		Name:      prefix + "-feeder",
		Library:   feederLibrary,
		Role:      foreign.Producer,
		Bootstrap: address,
		Topic:     foreign.SteadyInput,
	}
	for _, l := range foreign.SteadyClients() {
		add := func(role foreign.Role, option, title string) {
			c.parts = append(c.parts, c.part(l, role, option, title))
		}
		switch {
		case l.Name == "kafka-go": // its default of acks=0 promises nothing
			add(foreign.Producer, "all", "producer with `acks=all`")
		case idempotentByDefault(l.Name):
			add(foreign.Producer, "", "producer")
		default:
			add(foreign.Producer, "", "producer")
			add(foreign.Producer, "idempotent", "idempotent producer")
		}
		if l.Name == "franz-go-old" {
			add(foreign.Producer, "deadline", "producer with a deadline of 4 s")
		}
		add(foreign.Reader, "", "consumer")
		if l.Has(foreign.Share) {
			add(foreign.Sharer, "", "share consumer")
		}
		if l.Has(foreign.Txn) {
			add(foreign.Transactor, "send", "transaction, at its write")
			add(foreign.Transformer, "", "transaction, at its offsets")
			add(foreign.Transactor, "commit", "transaction, at its commit")
		}
	}
	t.Cleanup(c.keepEvents)
	return c
}

func idempotentByDefault(library string) bool {
	return slices.Contains([]string{"java", "franz-go", "franz-go-old", "kafka-python"}, library)
}

func (c *cast) part(l foreign.Client, role foreign.Role, option, title string) part {
	name := strings.TrimSuffix(fmt.Sprintf("%s.%s.%s-%s", c.prefix, l.Name, role, option), "-")
	p := part{Actor: foreign.Actor{Name: name, Library: l.Name, Role: role, Bootstrap: c.address, Option: option}, title: title}
	p.library = l.Title()
	if role == foreign.Producer || role == foreign.Transactor || role == foreign.Transformer {
		p.Topic = name
	}
	p.Group = groupOn(name, map[bool]int{true: 1}[role == foreign.Transformer])
	return p
}

// groupOn returns a group whose offsets are in the given one of two partitions.
func groupOn(name string, partition int) string {
	for ; ; name += "1" {
		sum := 0 // has the parity of Java's hashCode
		for _, b := range []byte(name) {
			sum += int(b)
		}
		if sum%2 == partition {
			return name
		}
	}
}

func (c *cast) all() []part { return append([]part{c.feeder}, c.parts...) }

// topics returns the number of partitions of each topic that the cast needs.
func (c *cast) topics() map[string]int {
	topics := map[string]int{foreign.SteadyInput: 1}
	for _, p := range c.parts {
		if p.writes() {
			topics[p.Topic] = 1
		}
		if p.Role == foreign.Producer {
			topics[p.Topic] = outputPartitions
		}
	}
	return topics
}

// said returns an actor's events of some kinds from a time on.
func (c *cast) said(p part, since time.Time, kinds ...string) (events []foreign.Event) {
	for _, e := range c.steady.Events(p.Actor) {
		if !e.At.Before(since) && slices.Contains(kinds, e.What) {
			events = append(events, e)
		}
	}
	return events
}

// back returns how long after a time an actor has first written or read a record that was sent after that time.
func (c *cast) back(p part, since time.Time) (time.Duration, bool) {
	writer, fresh := c.feeder, map[int]bool{}
	if p.writes() {
		writer = p
	}
	for _, e := range c.said(writer, since, "SENT") {
		fresh[e.Number] = true
	}
	for _, e := range c.said(p, since, "ACKED", "GOT") {
		if fresh[e.Number] {
			return e.At.Sub(since), true
		}
	}
	return 0, false
}

// settled says whether a writer has been told of every record that it has sent.
func (c *cast) settled(p part) bool {
	return len(c.said(p, time.Time{}, "SENT")) <= len(c.said(p, time.Time{}, "ACKED", "FAILED"))
}

// await waits until all that have not hung are ok, and returns those that are not when the time is over.
func (c *cast) await(ctx context.Context, limit time.Duration, ok func(part) bool) []part {
	parts := slices.DeleteFunc(c.all(), func(p part) bool { return slices.Contains(c.hung, p) })
	_ = await.Poll{Every: 200 * time.Millisecond, Limit: limit}.For(ctx, func(context.Context) error { // the result tells
		parts = slices.DeleteFunc(parts, ok)
		return await.Unless(len(parts) == 0, "some are left")
	})
	require.NoError(c.t, ctx.Err())
	return parts
}

// goOn waits until all are back, and gives up on those that don't come within a limit.
func (c *cast) goOn(ctx context.Context, since time.Time, limit time.Duration) {
	limit = max(time.Until(since.Add(limit)), time.Second)
	c.hung = append(c.hung, c.await(ctx, limit, func(p part) bool { _, ok := c.back(p, since); return ok })...)
}

// begin starts the casts, and waits until all work.
func begin(ctx context.Context, casts ...*cast) {
	began := time.Now()
	for _, c := range casts {
		for _, p := range c.all() {
			require.NoError(c.t, c.steady.Start(p.Actor))
			backoff.Sleep(ctx, 150*time.Millisecond) // all at once would starve the brokers
		}
	}
	// The second wait ends when the backlogs of the start are gone.
	for range 2 {
		for _, c := range casts {
			c.goOn(ctx, began, 100*time.Second)
			require.Empty(c.t, c.hung, "%s: these don't begin", c.prefix)
		}
		began = time.Now()
	}
}

// closeGates waits until the writers have paused, and producers have all their responses. The feeders come last, because a transaction that
// copies the input needs some input to reach its pause point.
func closeGates(ctx context.Context, casts ...*cast) {
	for _, feeders := range []bool{false, true} {
		closed := time.Now()
		for _, p := range casts[0].all() {
			if (p.Library == feederLibrary) == feeders {
				require.NoError(casts[0].t, casts[0].steady.SetProceed(p.Library, false))
			}
		}
		for _, c := range casts {
			late := c.await(ctx, 15*time.Second, func(p part) bool {
				if !p.writes() || (p.Library == feederLibrary) != feeders {
					return true // This round doesn't wait for the actor.
				}
				atGate := len(c.said(p, closed, "WAITS")) > 0
				return atGate && (p.Role != foreign.Producer || c.settled(p))
			})
			if len(late) > 0 {
				c.t.Logf("%s: these have not come to their gates: %v", c.prefix, late)
			}
		}
	}
}

// openGates also opens those of other casts.
func (c *cast) openGates() {
	for _, p := range c.all() {
		require.NoError(c.t, c.steady.SetProceed(p.Library, true))
	}
}

// end stops the writers, lets the readers catch up, and reads what the topics have.
func (c *cast) end(ctx context.Context) {
	for _, p := range c.all() {
		if p.writes() {
			require.NoError(c.t, c.steady.Stop(p.Actor))
		}
	}
	c.await(ctx, 20*time.Second, func(p part) bool {
		if p.Role == foreign.Transformer { // it may be waiting for input
			return c.settled(p)
		}
		if p.writes() {
			return len(c.said(p, time.Time{}, "STOPPED")) > 0 && c.settled(p)
		}
		fed := c.said(c.feeder, time.Time{}, "SENT", "STOPPED")
		return fed[len(fed)-1].What == "STOPPED" && slices.ContainsFunc(c.said(p, time.Time{}, "GOT"), func(e foreign.Event) bool {
			return e.Number == len(fed)-1
		})
	})
	c.stored = map[string]map[int]int{}
	for topic, partitions := range c.topics() {
		c.stored[topic] = map[int]int{}
		for partition := range int32(partitions) {
			c.read(ctx, topic, partition)
		}
	}
	// franz-go drops what it has just acquired when it joins its share group anew. That comes again when its lock of 30 s has run out.
	c.await(ctx, 45*time.Second, func(p part) bool { return p.Role != foreign.Sharer || c.fate(p, story{end: time.Now()}).lost == 0 })
}

// read waits for the marker of the last acknowledged transaction, which follows its response.
func (c *cast) read(ctx context.Context, topic string, partition int32) {
	var recs []oracle.Rec
	last := -1
	if i := slices.IndexFunc(c.parts, func(p part) bool { return p.Topic == topic && p.Role != foreign.Producer }); i >= 0 {
		if acked := c.said(c.parts[i], time.Time{}, "ACKED"); len(acked) > 0 {
			last = acked[len(acked)-1].Number
		}
	}
	var err error
	for range 20 {
		recs, err = oracle.Dump(ctx, c.inspect, topic, partition, oracle.ReadCommitted)
		if err == nil && (last < 0 || slices.ContainsFunc(recs, func(r oracle.Rec) bool { return string(r.Value) == strconv.Itoa(last) })) {
			break
		}
		backoff.Sleep(ctx, 250*time.Millisecond)
	}
	require.NoError(c.t, err)
	for _, r := range recs {
		n, err := strconv.Atoi(string(r.Value))
		require.NoError(c.t, err)
		c.stored[topic][n]++
	}
}

// fate is how an actor has fared in a story.
type fate struct {
	lost     int // records that were acknowledged and are absent, or that a reader has skipped
	doubled  int // further copies, or further deliveries
	errors   int // records, transactions and other calls that have failed
	replaced int
	back     time.Duration
	hangs    bool
	why      string // the first error
	records  []int  // the lost and the doubled ones
}

// story is a stretch of time with a fault that is over at some point.
type story struct {
	title           string
	from, over, end time.Time
}

func (s story) has(t time.Time) bool { return !t.Before(s.from) && t.Before(s.end) }

// saramaReconnects matches what sarama notes in its channel of errors when a connection ends. Its consumer goes on.
// Its fetches, commits and heartbeats share a connection, and each closes that after an error. The last two texts come from such a close.
var saramaReconnects = regexp.MustCompile(`^kafka: error while consuming .*: (EOF|connection reset by peer|broken pipe|broker not connected|use of closed network connection)$`)

// fate counts a record for the story in which it was first sent.
func (c *cast) fate(p part, s story) (f fate) {
	back, ok := c.back(p, s.over)
	f.back, f.hangs = back, !ok || !s.has(s.over.Add(back))
	sent := map[int]time.Time{}
	for _, writer := range []part{c.feeder, p} {
		for _, e := range slices.Backward(c.said(writer, time.Time{}, "SENT")) {
			sent[e.Number] = e.At
		}
	}
	owed, has := map[int]bool{}, map[int]int{}
	events := c.steady.Events(p.Actor)
	for i, e := range events {
		switch {
		case e.What == "FAILED" && p.Role == foreign.Transformer && events[i-1].What == "FAILED": // of the same transaction
		case e.What == "ACKED":
			owed[e.Number] = true
		case e.What == "GOT" && has[e.Number] > 0 && s.end.Before(c.lostAt) && e.At.After(c.lostAt): // a later outage has repeated it
		case e.What == "ERROR" && c.closes && saramaReconnects.MatchString(e.Text):
		case e.What == "GOT":
			owed[e.Number] = true
			has[e.Number]++
		case e.What == "REPLACED" && s.has(e.At):
			f.replaced++
		case (e.What == "FAILED" || e.What == "ERROR") && s.has(e.At):
			f.errors++
			if f.why == "" {
				f.why = e.Text
			}
		}
	}
	if p.writes() {
		has = c.stored[p.Topic]
	}
	if p.Role != foreign.Producer && p.Role != foreign.Transactor {
		c.oweInput(owed)
	}
	for n, at := range sent {
		if s.has(at) {
			if has[n] > 1 {
				f.doubled += has[n] - 1
				f.records = append(f.records, n)
			}
			if owed[n] && has[n] == 0 {
				f.lost++
				f.records = append(f.records, n)
			}
		}
	}
	return f
}

// oweInput adds the input between the first and the last number that an actor has handled.
func (c *cast) oweInput(owed map[int]bool) {
	first, last := 1<<30, 0
	for n := range owed {
		first, last = min(first, n), max(last, n)
	}
	for n := range c.stored[foreign.SteadyInput] {
		between := first < n && n < last
		owed[n] = owed[n] || between
	}
}

// harm names what has gone wrong, if anything.
func (f fate) harm() string {
	var words []string
	for _, w := range []struct {
		n    int
		text string
	}{{f.lost, "**%d lost**"}, {f.doubled, "%d doubled"}, {f.errors, "%d failed"}} {
		if w.n > 0 {
			words = append(words, fmt.Sprintf(w.text, w.n))
		}
	}
	if f.replaced > 0 {
		words = append(words, "new producer")
	}
	if f.hangs {
		words = append(words, "**hangs**")
	}
	return strings.Join(words, ", ")
}

func (f fate) String() string {
	records := strings.Trim(fmt.Sprint(slices.Sorted(slices.Values(f.records))), "[]")
	return strings.Join(strings.Fields(fmt.Sprintf("%.1fs %s %.40s %.200s", f.back.Seconds(), f.harm(), records, f.why)), " ")
}

// keepEvents saves all events beside the libraries' logs.
func (c *cast) keepEvents() {
	var text strings.Builder
	for _, p := range c.all() {
		for _, e := range c.steady.Events(p.Actor) {
			fmt.Fprintln(&text, e.At.Format("15:04:05.000"), p.Name, e.What, e.Number, e.Text)
		}
	}
	require.NoError(c.t, os.WriteFile(c.steady.Log(c.prefix+"-events"), []byte(text.String()), 0o644))
}

func adminOf(t *testing.T, address string) (*kadm.Client, *kgo.Client) {
	cl, err := kgo.NewClient(kgo.SeedBrokers(address))
	require.NoError(t, err)
	t.Cleanup(cl.Close)
	return kadm.NewClient(cl), cl
}
