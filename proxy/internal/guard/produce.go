package guard

import (
	"errors"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/clients/moved"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/waves"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// Produce follows one Produce request as it passes in chunks, and steps over the records. The frame's size is on its way to
// the broker by the time a topic is named, so nothing can be taken out. Instead it changes the last byte of the name or id
// to one that names no topic, and replaces the broker's answer for that.
//
// It reads whatever Kafka reads. Of a request that Kafka refuses as malformed, it may make anything.
type Produce struct {
	// Door is the connection, which records the topics that its client writes. It is asked about each topic that is not Closed. Closed
	// has the topics that take no writes on the source, because they have moved or are moving. Either may be nil.
	Door   Door
	Closed *waves.Rules
	// Writer, which may be nil, is told each topic that is not refused and its records, before the broker can act on them.
	Writer Writer
	// Heard is told the same for one request. Begin sets it to nil.
	Heard func(byID bool, topic []byte)
	// News is what this request names, and the door does not know.
	News []waves.Fact
	// Homes and Written are set for one request of a moved client. Homeless then says that it needs [Handle].
	Homes    waves.Homes
	Written  *Written
	Homeless bool

	further func(byID bool, topic []byte) *refusal // judges what is not refused otherwise; it may be nil

	admitted []byte       // the last topic that the door has known, which most requests repeat
	under    *waves.Rules // what was closed then

	ids     *IDs
	version int16
	field   field
	skip    int // bytes before the field

	number uint32 // the one being read
	digits int    // how many bytes of it have come

	topics, partitions, tags int   // still to come
	afterTags                field // what follows the tagged fields being read

	text      [maxName]byte // the start of the name or the batch being read
	have, all int           // how many of its bytes have come, and its length

	whole   *refusal // of the transactional id
	current *refusal // of the topic being read
	refused []refusedTopic
	entries int // topics and partitions in refused
}

// Writer is the connection that sends a Produce.
type Writer interface {
	// Writes takes a topic's name or id, which it must not keep.
	Writes(topic []byte)
	// Sends takes the records for one of that topic's partitions.
	Sends(ledger.RecordCount)
}

type refusedTopic struct {
	no         *refusal
	asked      topicRef
	sent       topicRef
	partitions []int32
}

type topicRef struct {
	name string
	id   [16]byte
}

// field is what a [Produce] reads next.
type field uint8

const (
	atEnd field = iota
	atClientID
	atTagCount
	atTag
	atTagSize
	atTransactionSize
	atTransaction
	atTopicCount
	atTopicSize
	atTopic
	atPartitionCount
	atPartition
	atRecordsSize
	atBatchHeader
	// These have no bytes, and only choose the next field.
	afterHeader
	afterPartition
	afterTopic
)

const (
	maxName = 249 // no topic's name is longer
	// maxRefused bounds the memory for one request's refusals.
	maxRefused = 10_000

	// These are the first versions of Produce with a transactional id, and with compact lengths.
	withTransaction = 3
	flexible        = 9
	// ByID is the first version of Produce that names topics by their ids.
	ByID = 13
)

var errTooMany = errors.New("a Produce request names too many partitions that are refused")

// Begin starts a request, whose client id follows the first skip bytes that Feed gets.
func (p *Produce) Begin(version int16, ids *IDs, skip int) {
	p.ids = ids
	p.version = version
	p.field = atClientID
	p.skip = skip
	p.number = 0
	p.digits = 0
	p.entries = 0
	p.whole = nil
	p.current = nil
	p.refused = nil
	p.Heard = nil
	p.News = nil
	p.Homes = nil
	p.Homeless = false
}

// Feed takes the next bytes of the request, and may change them. After an error they must not reach the broker.
func (p *Produce) Feed(b []byte) error {
	for p.field != atEnd {
		if p.skip >= len(b) {
			p.skip -= len(b)
			return nil
		}
		b = b[p.skip:]
		p.skip = 0
		switch p.field {
		case atTransaction, atTopic:
			b = p.readText(b)
		case atBatchHeader:
			b = p.readBatchHeader(b)
		default:
			b = p.readNumber(b)
		}
		if p.entries > maxRefused {
			return errTooMany
		}
	}
	return nil
}

// readNumber reads as much of a length, a count or a partition as b has.
func (p *Produce) readNumber(b []byte) (rest []byte) {
	width := 4
	switch {
	case p.field == atClientID:
		width = 2
	case p.field == atPartition:
	case p.version >= flexible:
		width = 0
	case p.field == atTransactionSize || p.field == atTopicSize:
		width = 2
	}
	for i, c := range b {
		if width > 0 {
			p.number = p.number<<8 | uint32(c)
		} else {
			p.number |= uint32(c&0x7f) << (7 * p.digits)
		}
		p.digits++
		if width > 0 && p.digits < width {
			// A number of fixed width still lacks bytes.
			continue
		}
		if width == 0 && c >= 0x80 && p.digits < 5 {
			// A varint goes on while the high bit is set, for at most five bytes.
			continue
		}

		n := int(int32(p.number))
		switch {
		case width == 2:
			n = int(int16(p.number))
		case width == 0 && p.field > atTagSize:
			n-- // a compact length or count
		}
		p.number = 0
		p.digits = 0
		p.take(n)
		return b[i+1:]
	}
	return nil
}

// take goes on from a whole number.
func (p *Produce) take(n int) {
	size := max(n, 0) // null is empty
	switch p.field {
	case atClientID:
		p.skip = size
		p.tagsThen(afterHeader)
	case atTagCount:
		p.tags = size
		p.nextTag()
	case atTag:
		p.field = atTagSize
	case atTagSize:
		p.skip = size
		p.nextTag()
	case atTransactionSize:
		p.expect(atTransaction, size)
	case atTopicCount:
		p.topics = size
		p.enter(afterTopic)
	case atTopicSize:
		p.expect(atTopic, size)
	case atPartitionCount:
		p.partitions = size
		p.enter(afterPartition)
	case atPartition:
		if p.current != nil {
			t := &p.refused[len(p.refused)-1]
			t.partitions = append(t.partitions, int32(n))
			p.entries++
		}
		p.field = atRecordsSize
	case atRecordsSize:
		p.beginRecords(size)
	}
}

func (p *Produce) beginRecords(size int) {
	switch {
	case p.Writer == nil || p.current != nil || size == 0:
	case p.version < withTransaction:
		p.Writer.Sends(ledger.RecordCount{Uncounted: 1})
	case size >= protocol.BatchHeaderSize: // brokers take exactly one batch
		p.expect(atBatchHeader, size)
		return
	}
	p.skip = size
	p.tagsThen(afterPartition)
}

// readBatchHeader reads as much of it as b has.
func (p *Produce) readBatchHeader(b []byte) (rest []byte) {
	n := copy(p.text[p.have:protocol.BatchHeaderSize], b)
	p.have += n
	if p.have < protocol.BatchHeaderSize {
		return nil
	}
	batch := protocol.Batch(p.text[:protocol.BatchHeaderSize])
	offsets := max(int64(batch.NumRecords()), 0)
	if batch.IsTransactional() {
		offsets++
	}
	p.Writer.Sends(ledger.RecordCount{Offsets: offsets})
	p.skip = p.all - protocol.BatchHeaderSize
	p.tagsThen(afterPartition)
	return b[n:]
}

func (p *Produce) tagsThen(next field) {
	if p.version < flexible {
		p.enter(next)
		return
	}
	p.field = atTagCount
	p.afterTags = next
}

func (p *Produce) nextTag() {
	p.tags--
	if p.tags < 0 {
		p.enter(p.afterTags)
		return
	}
	p.field = atTag
}

func (p *Produce) enter(f field) {
	switch {
	case f == afterHeader && p.version >= withTransaction:
		p.field = atTransactionSize
	case f == afterHeader:
		p.toTopics()
	case f == afterPartition && p.partitions > 0:
		p.partitions--
		p.field = atPartition
	case f == afterPartition:
		p.tagsThen(afterTopic)
	case p.topics == 0:
		p.field = atEnd
	case p.version >= ByID:
		p.topics--
		p.expect(atTopic, 16)
	default:
		p.topics--
		p.field = atTopicSize
	}
}

func (p *Produce) toTopics() {
	p.skip += 2 + 4 // acks and timeout
	p.field = atTopicCount
}

func (p *Produce) expect(f field, size int) {
	p.field = f
	p.have = 0
	p.all = size
	if size == 0 {
		p.readText(nil)
	}
}

// readText reads as much of a name or an id as b has. The last byte is always judged before it is passed on.
func (p *Produce) readText(b []byte) (rest []byte) {
	n := min(p.all-p.have, len(b))
	copy(p.text[min(p.have, maxName):], b[:n])
	p.have += n
	if p.have < p.all {
		return nil
	}
	text := p.text[:min(p.all, maxName)]
	if p.field == atTransaction {
		if prefix := ledger.TransactionalIDPrefix; len(text) >= len(prefix) && string(text[:len(prefix)]) == prefix {
			p.whole = ofTransaction(string(text))
		}
		if p.Door != nil && p.all > 0 && p.all <= maxName {
			p.see(waves.Transacts, false, text)
		}
		p.toTopics()
		return b[n:]
	}
	p.field = atPartitionCount
	p.current = nil
	if p.all > 0 && p.all <= maxName {
		p.judge(text, &b[n-1])
	}
	return b[n:]
}

func (p *Produce) judge(text []byte, last *byte) {
	byID := p.version >= ByID
	switch {
	case p.whole != nil:
		p.current = p.whole
	case byID:
		p.current = ofTopic(p.ids.name([16]byte(text)))
	case text[0] == '_' && marked(text):
		p.current = ofTopic(string(text))
	}
	if p.current == nil && p.Door != nil {
		// Nothing has refused the topic so far (current is nil), but it may be closed, or new to the Door. Most requests repeat the
		// last topic that was admitted. That one needs no second look-up while Closed is the same as it was then (under).
		justAdmitted := p.under == p.Closed && string(p.admitted) == string(text)
		if !justAdmitted {
			p.current = p.atDoor(byID, text)
		}
	}
	if p.current == nil && p.further != nil {
		p.current = p.further(byID, text)
	}
	if p.current == nil {
		if p.Homes != nil && p.Written.NeedsHome(p.Homes, byID, text) {
			p.Homeless = true
		}
		if p.Writer != nil {
			p.Writer.Writes(text)
		}
		if p.Heard != nil {
			p.Heard(byID, text)
		}
		return
	}
	t := refusedTopic{no: p.current}
	if byID {
		*last ^= 0xff
		t.asked.id = [16]byte(text)
		t.sent.id = [16]byte(text)
		t.sent.id[15] = *last
	} else {
		*last = '!' // Kafka allows it in no topic's name
		t.asked.name = string(text)
		t.sent.name = string(text[:len(text)-1]) + "!"
	}
	p.refused = append(p.refused, t)
	p.entries++
}

// End ends the request. If any of it was refused, it names one such thing, and returns the change to the broker's answer.
func (p *Produce) End() (first Refusal, answer moved.Edit) {
	refused, version := p.refused, p.version
	p.field = atEnd
	p.refused = nil
	if len(refused) == 0 {
		return first, nil
	}
	return refused[0].no.told(), answerProduce(version, refused)
}

func answerProduce(version int16, refused []refusedTopic) moved.Edit {
	return func(body []byte) ([]byte, error) {
		a := kmsg.NewPtrProduceResponse()
		if err := protocol.DecodeBody(version, body, a); err != nil {
			return nil, err
		}
		sent := map[topicRef]bool{}
		for _, t := range refused {
			sent[t.sent] = true
		}
		a.Topics = slices.DeleteFunc(a.Topics, func(t kmsg.ProduceResponseTopic) bool { return sent[topicRef{t.Topic, t.TopicID}] })
		for _, t := range refused {
			message := t.no.message()
			out := kmsg.ProduceResponseTopic{Topic: t.asked.name, TopicID: t.asked.id}
			for _, partition := range t.partitions {
				o := kmsg.NewProduceResponseTopicPartition()
				o.Partition = partition
				o.BaseOffset = -1
				o.ErrorCode = t.no.code
				o.ErrorMessage = message
				out.Partitions = append(out.Partitions, o)
			}
			a.Topics = append(a.Topics, out)
		}
		return a.AppendTo(nil), nil
	}
}
