package guard

import (
	"bytes"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/wiregen"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// watch feeds a frame in chunks of at most some bytes.
func watch(p *ProduceScanner, version int16, ids *OwnTopicIDs, frame []byte, chunk func() int) error {
	p.Begin(version, ids, 8)
	for len(frame) > 0 {
		n := min(len(frame), chunk())
		if err := p.Feed(frame[:n]); err != nil {
			return err
		}
		frame = frame[n:]
	}
	return nil
}

// Wherever a request is split, kmsg reads the result as the same request, except that no topic of Lockstep's is named.
func TestProduceChangesOnlyOwnTopics(t *testing.T) {
	api, _ := protocol.LookupAPI(protocol.KeyProduce)
	names := []string{
		ledger.Topic, ledger.FormerTopic, ledger.FailoversTopic, ledger.ProbeTopic, ledger.SpoolPrefix + "_" + strings.Repeat("x", 200),
	}
	near := []string{ledger.Topic + "2", "_" + ledger.Topic, ledger.DrillPrefix + "1_0", ledger.Group, strings.Repeat("_", 300)}
	var p ProduceScanner
	for seed := range uint64(2000) {
		rnd, ids := rand.New(rand.NewPCG(seed, 1)), &OwnTopicIDs{}
		q := kmsg.NewPtrProduceRequest()
		wiregen.Fill(rnd, q, true)
		q.Version = int16(seed) % (api.Max + 1)
		own := make([]bool, len(q.Topics))
		for i := range q.Topics {
			topic := &q.Topics[i]
			switch rnd.IntN(3) {
			case 0:
				topic.Topic, own[i] = names[rnd.IntN(len(names))], true
			case 1:
				topic.Topic = near[rnd.IntN(len(near))]
			}
			ids.Learn(q.Topics[i].Topic, q.Topics[i].TopicID)
		}
		head := protocol.AppendRequestHeader(nil, api.Key, q.Version, 1, wiregen.Bytes(rnd, 30))
		if api.Flexible(q.Version) && seed%3 == 0 {
			head = append(head[:len(head)-1], 1, 0xc8, 1, 2, 'a', 'b') // one tagged field
		}
		body := q.AppendTo(nil)
		frame, most := append(bytes.Clone(head), body...), []int{1, 7, 1 << 20}[rnd.IntN(3)]
		require.NoError(t, watch(&p, q.Version, ids, frame, func() int { return 1 + rnd.IntN(most) }))
		_, edit := p.End()

		got, refused := kmsg.NewPtrProduceRequest(), 0
		require.NoError(t, protocol.DecodeBody(q.Version, frame[len(head):], got), "seed %d", seed)
		for i := range got.Topics {
			topic := &got.Topics[i]
			if own[i] {
				require.Empty(t, ids.name(topic.TopicID), "seed %d", seed)
				require.True(t, q.Version >= ProduceByIDVersion || strings.HasSuffix(topic.Topic, "!"), "seed %d", seed)
				topic.Topic, topic.TopicID = q.Topics[i].Topic, q.Topics[i].TopicID
				refused++
			}
		}
		require.Equal(t, body, got.AppendTo(nil), "seed %d", seed)
		require.Equal(t, refused > 0, edit != nil, "seed %d", seed)
	}
}

type counter struct{ ledger.RecordCount }

func (*counter) OnWriteTopic([]byte)                   {}
func (c *counter) OnWriteRecords(n ledger.RecordCount) { c.RecordCount = c.Plus(n) }

func TestProduceCountsRecordsWhereverItIsSplit(t *testing.T) {
	batch := func(records int32, attributes int16) kmsg.ProduceRequestTopicPartition {
		b := kmsg.RecordBatch{Magic: 2, Attributes: attributes, NumRecords: records, Records: make([]byte, 100)}
		return kmsg.ProduceRequestTopicPartition{Records: b.AppendTo(nil)}
	}
	const transactional = 0x10
	for version, want := range map[int16]ledger.RecordCount{2: {Uncounted: 5}, 3: {Offsets: 13}, 12: {Offsets: 13}} {
		q := kmsg.ProduceRequest{Version: version, Topics: []kmsg.ProduceRequestTopic{
			{
				Topic: "a",
				Partitions: []kmsg.ProduceRequestTopicPartition{
					batch(3, 0), {}, {Records: []byte("short")}, batch(-9, 0), batch(5, transactional),
				},
			},
			{Topic: ledger.Topic, Partitions: []kmsg.ProduceRequestTopicPartition{batch(100, 0)}},
			{Topic: "b", Partitions: []kmsg.ProduceRequestTopicPartition{batch(4, 0)}},
		}}
		for _, chunk := range []int{1, 7, 60, 1 << 20} {
			got := new(counter)
			frame := q.AppendTo(protocol.AppendRequestHeader(nil, protocol.KeyProduce, version, 1, nil))
			require.NoError(t, watch(&ProduceScanner{Writer: got}, version, new(OwnTopicIDs), frame, func() int { return chunk }))
			require.Equal(t, want, got.RecordCount, "version %d in chunks of %d", version, chunk)
		}
	}
}

func TestProduceBoundsItsRefusals(t *testing.T) {
	q := kmsg.ProduceRequest{
		Version: 9,
		Topics:  []kmsg.ProduceRequestTopic{{Topic: ledger.Topic, Partitions: make([]kmsg.ProduceRequestTopicPartition, maxRefused)}},
	}
	frame := q.AppendTo(protocol.AppendRequestHeader(nil, protocol.KeyProduce, 9, 1, nil))
	require.ErrorIs(t, watch(&ProduceScanner{}, 9, &OwnTopicIDs{}, frame, func() int { return 100 }), errTooMany)
}

// Whatever comes, the result doesn't depend on how it was split, and Lockstep's own parser finds no topic of Lockstep's in it.
func FuzzProduce(f *testing.F) {
	for _, version := range []int16{2, 8, 12} {
		q := kmsg.ProduceRequest{
			Version: version,
			Topics: []kmsg.ProduceRequestTopic{
				{Topic: ledger.Topic, Partitions: []kmsg.ProduceRequestTopicPartition{{Records: []byte("r")}}},
			},
		}
		f.Add(uint8(version), q.AppendTo(nil))
	}
	f.Fuzz(func(t *testing.T, v uint8, body []byte) {
		version := int16(v % ProduceByIDVersion)
		head := protocol.AppendRequestHeader(nil, protocol.KeyProduce, version, 1, nil)
		whole := append(bytes.Clone(head), body...)
		cut := bytes.Clone(whole)
		if watch(&ProduceScanner{}, version, &OwnTopicIDs{}, whole, func() int { return 1 << 30 }) != nil {
			return
		}
		require.NoError(t, watch(&ProduceScanner{}, version, &OwnTopicIDs{}, cut, func() int { return 1 }))
		require.Equal(t, whole, cut)
		var q protocol.ProduceRequest
		if q.Decode(version, whole[len(head):]) == nil {
			for _, topic := range q.Topics {
				require.True(t, !ledger.IsLockstepTopic(topic.Name) || strings.HasSuffix(topic.Name, "!") || len(topic.Name) > maxName,
					topic.Name)
			}
		}
	})
}

func BenchmarkGuardProduce(b *testing.B) {
	ids := &OwnTopicIDs{}
	ids.Learn(ledger.Topic, [16]byte{1})
	for name, version := range map[string]int16{"name": 12, "id": ProduceByIDVersion} {
		q := kmsg.ProduceRequest{Version: version, TransactionID: new("an application's"), Topics: []kmsg.ProduceRequestTopic{
			{Topic: "orders", TopicID: [16]byte{2}, Partitions: []kmsg.ProduceRequestTopicPartition{{Records: make([]byte, 1<<20)}}},
		}}
		frame := q.AppendTo(protocol.AppendRequestHeader(nil, protocol.KeyProduce, version, 1, []byte("client")))
		b.Run(name, func(b *testing.B) {
			b.ReportAllocs()
			p := ProduceScanner{Writer: new(counter)}
			for b.Loop() {
				p.Begin(version, ids, 8)
				if err := p.Feed(frame); err != nil {
					b.Fatal(err)
				}
				p.End()
			}
		})
	}
}
