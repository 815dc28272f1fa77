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

// ProduceScanner parses a Produce request while it streams to the broker, and blocks writes to topics that the client must not write. It
// skips the records.
//
// The frame's size has already been sent when a topic's name arrives, so the scanner can't remove the topic. Instead it changes the last
// byte of the name or id, so that no topic matches. It then replaces the broker's error for that topic with the refusal.
//
// The scanner parses every request that Kafka accepts. Its result is undefined for a request that Kafka refuses as malformed.
type ProduceScanner struct {
	// Usage tracks which topics the connection's client writes. Closed lists the topics that accept no writes on the source, because they
	// have moved or are moving to the destination. The scanner looks a topic up in Usage only if the topic is not in Closed. Either field
	// may be nil.
	Usage  UsageTracker
	Closed *waves.Rules
	// Writer is called for each topic that is not refused, and for the topic's records, before the broker can act on them. It may be nil.
	Writer WriteObserver
	// OnTopic is called for each topic that is not refused. It applies to one request only, because Begin sets it to nil.
	OnTopic func(byID bool, topic []byte)
	// NewFacts lists the topics and the transactional id of this request that Usage doesn't have yet.
	NewFacts []waves.Fact
	// Homes says which cluster each topic is assigned to, while clients use both clusters. A new topic has no cluster at first. If the
	// scanner finds a topic that is possibly unassigned, it sets NeedsHome, and the request must then go through [Handle]. The caller sets
	// Homes and TopicNames for each request of a client that has moved to the destination.
	Homes      waves.Homes
	TopicNames *TopicNameCache
	NeedsHome  bool

	extraCheck func(byID bool, topic []byte) *refusal // optional check of the topics that pass all other checks

	lastAdmitted []byte       // the last topic that Usage was already tracking; most requests repeat this topic
	lastClosed   *waves.Rules // value of Closed when lastAdmitted was set

	ids     *OwnTopicIDs
	version int16
	field   produceField
	skip    int // bytes to skip before field

	number uint32 // the number that is being read
	digits int    // bytes of number that have been read

	topics, partitions, tags int          // how many of each are still to be read
	afterTags                produceField // the field after the tagged fields that are being read

	text              [maxName]byte // the start of the name or batch that is being read
	textRead, textLen int           // bytes of that name or batch read so far, and its full length

	txnRefusal   *refusal // set if the request's transactional id is refused
	topicRefusal *refusal // set if the topic that is being read is refused
	refused      []refusedTopic
	entries      int // number of topics and partitions in refused
}

// WriteObserver receives the topics and record counts of a Produce request while the request streams to the broker. The client's connection
// implements it, to track what the client writes.
type WriteObserver interface {
	// OnWriteTopic is called with the name or id of each topic. It must not keep the slice.
	OnWriteTopic(topic []byte)
	// OnWriteRecords is called for each partition of the last topic, with the count of the partition's records.
	OnWriteRecords(ledger.RecordCount)
}

// refusedTopic is a topic of a Produce request that the client must not write. The proxy alters the topic's name in the request, so that
// the broker writes nothing. refusedTopic holds both names and the partitions, to put the right name and error into the response.
type refusedTopic struct {
	refusal    *refusal
	requested  topicRef
	forwarded  topicRef
	partitions []int32
}

// topicRef identifies a topic as a Kafka request does, either by its name or by its id.
type topicRef struct {
	name string
	id   [16]byte
}

// produceField is the state of a [ProduceScanner]: the field of the Produce request that it reads next.
type produceField uint8

const (
	atEnd produceField = iota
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
	// These states read no bytes. They only choose the next field.
	afterHeader
	afterPartition
	afterTopic
)

const (
	maxName = 249 // Kafka's limit for a topic's name
	// maxRefused bounds the memory for one request's refusals.
	maxRefused = 10_000

	// These are the first version of Produce with a transactional id, and the first with compact lengths.
	transactionalVersion = 3
	flexibleVersion      = 9
	// ProduceByIDVersion is the first version of Produce that identifies topics by their ids.
	ProduceByIDVersion = 13
)

var errTooMany = errors.New("a Produce request names too many partitions that are refused")

// Begin prepares the scanner for a new request. skip is the number of bytes that Feed will get before the request's client id.
func (p *ProduceScanner) Begin(version int16, ids *OwnTopicIDs, skip int) {
	p.ids = ids
	p.version = version
	p.field = atClientID
	p.skip = skip
	p.number = 0
	p.digits = 0
	p.entries = 0
	p.txnRefusal = nil
	p.topicRefusal = nil
	p.refused = nil
	p.OnTopic = nil
	p.NewFacts = nil
	p.Homes = nil
	p.NeedsHome = false
}

// Feed parses the next bytes of the request, and may change them in place. If Feed returns an error, the bytes must not be sent to the
// broker.
func (p *ProduceScanner) Feed(b []byte) error {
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

// readNumber reads a length, a count or a partition number from b, and returns the remaining bytes. The number may continue in the next
// chunk.
func (p *ProduceScanner) readNumber(b []byte) (rest []byte) {
	width := 4
	switch {
	case p.field == atClientID:
		width = 2
	case p.field == atPartition:
	case p.version >= flexibleVersion:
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
			n-- // a compact length or count is encoded as n+1
		}
		p.number = 0
		p.digits = 0
		p.useNumber(n)
		return b[i+1:]
	}
	return nil
}

// useNumber handles a number that has been read completely, and moves on to the next field.
func (p *ProduceScanner) useNumber(n int) {
	size := max(n, 0) // null is treated as empty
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
		if p.topicRefusal != nil {
			t := &p.refused[len(p.refused)-1]
			t.partitions = append(t.partitions, int32(n))
			p.entries++
		}
		p.field = atRecordsSize
	case atRecordsSize:
		p.beginRecords(size)
	}
}

func (p *ProduceScanner) beginRecords(size int) {
	switch {
	case p.Writer == nil || p.topicRefusal != nil || size == 0:
	case p.version < transactionalVersion:
		p.Writer.OnWriteRecords(ledger.RecordCount{Uncounted: 1})
	case size >= protocol.BatchHeaderSize: // brokers accept exactly one batch for each partition
		p.expect(atBatchHeader, size)
		return
	}
	p.skip = size
	p.tagsThen(afterPartition)
}

// readBatchHeader reads a batch's header from b, and returns the remaining bytes. The header may continue in the next chunk.
func (p *ProduceScanner) readBatchHeader(b []byte) (rest []byte) {
	n := copy(p.text[p.textRead:protocol.BatchHeaderSize], b)
	p.textRead += n
	if p.textRead < protocol.BatchHeaderSize {
		return nil
	}
	batch := protocol.Batch(p.text[:protocol.BatchHeaderSize])
	offsets := max(int64(batch.NumRecords()), 0)
	if batch.IsTransactional() {
		offsets++
	}
	p.Writer.OnWriteRecords(ledger.RecordCount{Offsets: offsets})
	p.skip = p.textLen - protocol.BatchHeaderSize
	p.tagsThen(afterPartition)
	return b[n:]
}

func (p *ProduceScanner) tagsThen(next produceField) {
	if p.version < flexibleVersion {
		p.enter(next)
		return
	}
	p.field = atTagCount
	p.afterTags = next
}

func (p *ProduceScanner) nextTag() {
	p.tags--
	if p.tags < 0 {
		p.enter(p.afterTags)
		return
	}
	p.field = atTag
}

func (p *ProduceScanner) enter(f produceField) {
	switch {
	case f == afterHeader && p.version >= transactionalVersion:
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
	case p.version >= ProduceByIDVersion:
		p.topics--
		p.expect(atTopic, 16)
	default:
		p.topics--
		p.field = atTopicSize
	}
}

func (p *ProduceScanner) toTopics() {
	p.skip += 2 + 4 // acks and timeout
	p.field = atTopicCount
}

func (p *ProduceScanner) expect(f produceField, size int) {
	p.field = f
	p.textRead = 0
	p.textLen = size
	if size == 0 {
		p.readText(nil)
	}
}

// readText reads a topic's name or id, or a transactional id, from b, and returns the remaining bytes. The text may continue in the next
// chunk. It is always checked before its last byte is forwarded.
func (p *ProduceScanner) readText(b []byte) (rest []byte) {
	n := min(p.textLen-p.textRead, len(b))
	copy(p.text[min(p.textRead, maxName):], b[:n])
	p.textRead += n
	if p.textRead < p.textLen {
		return nil
	}
	text := p.text[:min(p.textLen, maxName)]
	if p.field == atTransaction {
		if prefix := ledger.TransactionalIDPrefix; len(text) >= len(prefix) && string(text[:len(prefix)]) == prefix {
			p.txnRefusal = checkOwnTxnID(string(text))
		}
		if p.Usage != nil && p.textLen > 0 && p.textLen <= maxName {
			p.trackFact(waves.Transacts, false, text)
		}
		p.toTopics()
		return b[n:]
	}
	p.field = atPartitionCount
	p.topicRefusal = nil
	if p.textLen > 0 && p.textLen <= maxName {
		p.checkTopic(text, &b[n-1])
	}
	return b[n:]
}

func (p *ProduceScanner) checkTopic(text []byte, last *byte) {
	byID := p.version >= ProduceByIDVersion
	switch {
	case p.txnRefusal != nil:
		p.topicRefusal = p.txnRefusal
	case byID:
		p.topicRefusal = checkOwnTopic(p.ids.name([16]byte(text)))
	case text[0] == '_' && mayContainOwnName(text):
		p.topicRefusal = checkOwnTopic(string(text))
	}
	if p.topicRefusal == nil && p.Usage != nil {
		// admitTopic refuses the topic if a switch has moved it off the source or is moving it, and otherwise remembers that the client
		// writes it. Most requests repeat the last admitted topic. That topic needs no second check as long as p.Closed, the list of such
		// moved topics, is unchanged.
		justAdmitted := p.lastClosed == p.Closed && string(p.lastAdmitted) == string(text)
		if !justAdmitted {
			p.topicRefusal = p.admitTopic(byID, text)
		}
	}
	if p.topicRefusal == nil && p.extraCheck != nil {
		p.topicRefusal = p.extraCheck(byID, text)
	}
	if p.topicRefusal == nil {
		if p.Homes != nil && p.TopicNames.NeedsHome(p.Homes, byID, text) {
			p.NeedsHome = true
		}
		if p.Writer != nil {
			p.Writer.OnWriteTopic(text)
		}
		if p.OnTopic != nil {
			p.OnTopic(byID, text)
		}
		return
	}
	t := refusedTopic{refusal: p.topicRefusal}
	if byID {
		*last ^= 0xff
		t.requested.id = [16]byte(text)
		t.forwarded.id = [16]byte(text)
		t.forwarded.id[15] = *last
	} else {
		*last = '!' // Kafka doesn't allow this character in a topic's name
		t.requested.name = string(text)
		t.forwarded.name = string(text[:len(text)-1]) + "!"
	}
	p.refused = append(p.refused, t)
	p.entries++
}

// End finishes the request. If any topic was refused, End returns the first refusal, and an edit that puts all refusals into the broker's
// response.
func (p *ProduceScanner) End() (first Refusal, edit moved.Edit) {
	refused, version := p.refused, p.version
	p.field = atEnd
	p.refused = nil
	if len(refused) == 0 {
		return first, nil
	}
	return refused[0].refusal.forLog(), editProduceResponse(version, refused)
}

func editProduceResponse(version int16, refused []refusedTopic) moved.Edit {
	return func(body []byte) ([]byte, error) {
		a := kmsg.NewPtrProduceResponse()
		if err := protocol.DecodeBody(version, body, a); err != nil {
			return nil, err
		}
		sent := map[topicRef]bool{}
		for _, t := range refused {
			sent[t.forwarded] = true
		}
		a.Topics = slices.DeleteFunc(a.Topics, func(t kmsg.ProduceResponseTopic) bool { return sent[topicRef{t.Topic, t.TopicID}] })
		for _, t := range refused {
			message := t.refusal.message()
			out := kmsg.ProduceResponseTopic{Topic: t.requested.name, TopicID: t.requested.id}
			for _, partition := range t.partitions {
				o := kmsg.NewProduceResponseTopicPartition()
				o.Partition = partition
				o.BaseOffset = -1
				o.ErrorCode = t.refusal.code
				o.ErrorMessage = message
				out.Partitions = append(out.Partitions, o)
			}
			a.Topics = append(a.Topics, out)
		}
		return a.AppendTo(nil), nil
	}
}
