//go:build stories

package e2e_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

// guide has the commands of one of the manual's guides, and a producer and a consumer that work while a test follows it.
type guide struct {
	t   *testing.T
	ctx context.Context
	ran map[string]bool // has a key for each command on the page

	files []string // its YAML blocks

	producer, consumer *kgo.Client
	next               int64 // the offset of the next order

	refused string // the last record whose commit was not stored, which may come once more
}

func newGuide(t *testing.T, name string) *guide {
	g := &guide{t: t, ran: map[string]bool{}}
	page, err := os.ReadFile("../../../../docs/" + name)
	require.NoError(t, err)
	for _, block := range regexp.MustCompile("(?s)```sh\n(.*?)```").FindAllStringSubmatch(string(page), -1) {
		for line := range strings.Lines(block[1]) {
			g.ran[strings.TrimPrefix(strings.TrimSpace(line), "lockstep ")] = false
		}
	}
	for _, block := range regexp.MustCompile("(?s)```yaml\n(.*?)```").FindAllStringSubmatch(string(page), -1) {
		g.files = append(g.files, block[1])
	}
	return g
}

// tick notes that a command is run, which must be on the page.
func (g *guide) tick(command string) {
	g.t.Helper()
	require.Contains(g.t, g.ran, command)
	g.ran[command] = true
}

func (g *guide) finish() {
	for command, ran := range g.ran {
		require.True(g.t, ran, "no step has run `lockstep %s`", command)
	}
}

func (g *guide) connect(address string, opts ...kgo.Opt) {
	g.producer = groupClient(g.t, address, opts...)
	g.consumer = groupClient(g.t, address, append(opts, kgo.ConsumeTopics("orders"), kgo.ConsumerGroup("shop"), kgo.DisableAutoCommit(),
		kgo.HeartbeatInterval(300*time.Millisecond), kgo.FetchMaxWait(500*time.Millisecond),
		kgo.SessionTimeout(15*time.Second))...) // a switch back waits for the member that was left behind
}

// order sends one record from the producer to the consumer, which must get nothing else.
func (g *guide) order() {
	g.t.Helper()
	r, err := g.producer.ProduceSync(g.ctx, &kgo.Record{Topic: "orders", Value: fmt.Append(nil, g.next)}).First()
	require.NoError(g.t, err)
	require.Equal(g.t, g.next, r.Offset)
	g.receive(string(r.Value))
}

// receive reads the next record, and commits it until the group has that offset. The commits of a consumer that has yet to rejoin are
// refused, or after a failover not stored, and it may then read the record again.
func (g *guide) receive(value string) {
	g.t.Helper()
	var got *kgo.Record
	until(g.ctx, g.t, "a commit of "+value, func() bool {
		ctx, cancel := context.WithTimeout(g.ctx, time.Second)
		defer cancel()
		for _, r := range g.consumer.PollFetches(ctx).Records() {
			if seen := fmt.Sprint(r.Offset, " ", string(r.Value)); r.Offset == g.next || seen != g.refused {
				require.Equal(g.t, fmt.Sprint(g.next, " ", value), seen)
				got = r
			}
		}
		if got == nil {
			return false
		}
		err := g.commit(got)
		if err != nil {
			g.t.Logf("the commit of offset %d: %v", g.next, err)
			g.refused = fmt.Sprint(g.next, " ", value)
		}
		return err == nil
	})
	g.next++
}

// commit fails unless the group has the offset afterwards.
func (g *guide) commit(r *kgo.Record) error {
	err := g.consumer.CommitRecords(g.ctx, r)
	if err != nil {
		return err
	}
	offsets, err := kadm.NewClient(g.producer).FetchOffsets(g.ctx, "shop")
	if err != nil {
		return err
	}
	stored, _ := offsets.Lookup(r.Topic, r.Partition)
	if stored.At != r.Offset+1 {
		return errors.New("it was acknowledged and not stored")
	}
	return nil
}
