package scenario

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/lockstep-kafka/lockstep/bench/lab"
	"github.com/lockstep-kafka/lockstep/bench/peer"
	"github.com/lockstep-kafka/lockstep/bench/report"
)

// mm2Migration sets MirrorMaker 2 up for the shortest move: topics keep their
// names, and offsets are translated as often and as exactly as it can.
const mm2Migration = `replication.policy.class = org.apache.kafka.connect.mirror.IdentityReplicationPolicy
replication.factor = 3
s%[1]d.consumer.isolation.level = read_committed
s%[1]d->d%[1]d.groups = %[2]s
emit.heartbeats.enabled = false
sync.group.offsets.enabled = true
sync.group.offsets.interval.seconds = 1
emit.checkpoints.interval.seconds = 1
offset.lag.max = 0
`

// mm2Settled is how long translated offsets may stand still before they are taken
// for final. It covers the two intervals above.
const mm2Settled = 2500 * time.Millisecond

// byHand moves the clients once, as people do with MirrorMaker 2. It gives
// records other offsets, so what the judge finds is counted and fails nothing.
func (m *moving) byHand(ctx context.Context) ([]report.Sample, error) {
	ctx, cancel := context.WithTimeout(ctx, peer.MM2Start+switchPatience)
	defer cancel()
	if err := m.warm(ctx, m.l.Source.Bootstrap()); err != nil {
		return nil, err
	}
	mm2, err := peer.StartMM2(ctx, m.l, peer.MM2Options{
		Topic: strings.Join(m.crowd.Topics(), ","),
		N:     m.turn,
		Extra: fmt.Sprintf(mm2Migration, m.turn, strings.Join(m.crowd.Groups(), ",")),
	})
	if err != nil {
		return nil, err
	}
	defer func() { _ = mm2.Kill() }()
	adm, err := lab.Admin(m.l.Dest)
	if err != nil {
		return nil, err
	}
	defer adm.Close()
	c := handover{m, mm2, adm}
	for _, step := range []struct {
		done string
		do   func(context.Context) error
	}{
		{"MirrorMaker 2 translates every group", c.awaitGroups},
		{"all clients still work", m.crowd.AwaitProgress},
		{"MirrorMaker 2 is in step", c.awaitRecords},
		{"the clients have ended", func(ctx context.Context) error { m.crowd.BeginMove(); return m.crowd.Stop(ctx) }},
		{"all records are copied", c.awaitRecords},
		{"the last offsets are translated", c.awaitLastOffsets},
		{"MirrorMaker 2 has ended", func(context.Context) error { return mm2.Kill() }},
		{"the clients start", func(context.Context) error { return m.crowd.Start(m.l.Dest.Bootstrap()) }},
		{"all clients work on the new cluster", m.crowd.AwaitProgress},
	} {
		if err := step.do(ctx); err != nil {
			return nil, err
		}
		m.l.Logf("%5.1f s: %s", time.Since(m.began).Seconds(), step.done)
	}
	samples, _, err := m.judge(ctx, m.l.Dest.Bootstrap())
	return samples, err
}

// handover watches what MirrorMaker 2 has brought to the new cluster.
type handover struct {
	*moving
	mm2 *peer.Process
	adm *kadm.Client
}

func (h handover) awaitRecords(ctx context.Context) error {
	return until(ctx, h.mm2, "the copy", func() bool {
		var copied int64
		for _, topic := range h.crowd.Topics() {
			copied += lab.Records(ctx, h.adm, topic)
		}
		return copied >= int64(h.crowd.Acknowledged())
	})
}

// lag returns the sum of the groups' lags, and whether each has all its offsets.
func (h handover) lag(ctx context.Context) (sum int64, complete bool) {
	_ = lab.Sleep(ctx, 100*time.Millisecond) // asking more often would slow MirrorMaker 2 down
	ends, err := h.adm.ListEndOffsets(ctx, h.crowd.Topics()...)
	if err != nil || ends.Error() != nil {
		return 0, false
	}
	offsets := 0
	for _, group := range h.adm.FetchManyOffsets(ctx, h.crowd.Groups()...) {
		group.Fetched.Each(func(o kadm.OffsetResponse) {
			offsets++
			sum += ends[o.Topic][o.Partition].Offset - o.At
		})
	}
	return sum, offsets == len(h.crowd.Groups())*h.partitions/crowdTopics
}

func (h handover) awaitGroups(ctx context.Context) error {
	return until(ctx, h.mm2, "translated offsets", func() bool { _, complete := h.lag(ctx); return complete })
}

func (h handover) awaitLastOffsets(ctx context.Context) error {
	last, changed := int64(-1), time.Now()
	return until(ctx, h.mm2, "the last translated offsets", func() bool {
		lag, complete := h.lag(ctx)
		if lag != last {
			last, changed = lag, time.Now()
		}
		return complete && (lag == 0 || time.Since(changed) > mm2Settled)
	})
}
