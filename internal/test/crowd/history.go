package crowd

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"
)

// recordID identifies a record that a test's producer wants to write exactly once, by the producer and the record's number.
type recordID struct {
	producer *producer
	number   int
}

// record is one copy of a numbered test record, at a partition and offset of its producer's topic. Retries can leave several copies with
// the same number.
type record struct {
	recordID
	try       int
	partition int32
	offset    int64
}

func (r record) String() string {
	return fmt.Sprintf("record %d of %s (try %d, partition %d, offset %d)", r.number, r.producer.name(), r.try, r.partition, r.offset)
}

// ack is a record that a test's producer has reported as acknowledged, with the times of sending and of the acknowledgement.
type ack struct {
	record
	sent, at int64
}

// producer holds what one of a test's Kafka producers has reported so far: its acknowledged records, and whether it is paused.
type producer struct {
	Client
	acks     map[int]ack // by record number
	next     int         // higher than every record number that the producer has reported
	pausedAt int64       // pausedAt is when the producer was paused, or 0 if a record has been acknowledged since.
	idle     bool
}

// group holds what the members of one of a test's consumer groups have read and committed so far.
type group struct {
	name     string // the members' names, joined with "+"
	topic    int
	read     map[recordID]bool
	received map[record]bool
	last     int64 // when the group last got a new record
	// committed holds, for each partition, an offset that the group is known to have committed. The field confirmed is the time at which
	// the cluster reported these commits.
	committed map[int32]int64
	confirmed int64
}

// history collects the events that a test's producers and consumers have reported, so that they can be compared with the topics at the end.
// Its times are Unix milliseconds.
type history struct {
	burst       int
	producers   map[string]*producer
	groups      map[string]*group // by Client.group
	members     map[string]*group // by the consumer's name
	moveStarts  []int64
	moves       []*Move // the first entry covers the time before the first move
	errors      []string
	rewound     []string
	errorEvents []string
}

func newHistory(clients []Client, burst int) *history {
	h := &history{burst: burst, producers: map[string]*producer{}, groups: map[string]*group{}, members: map[string]*group{}}
	for _, c := range clients {
		if c.produces() {
			h.producers[c.name()] = &producer{Client: c, acks: map[int]ack{}}
			continue
		}
		if g := h.groups[c.group()]; g != nil {
			g.name += "+" + c.name()
		} else {
			h.groups[c.group()] = &group{name: c.name(), topic: c.Topic, read: map[recordID]bool{}, received: map[record]bool{}}
		}
		h.members[c.name()] = h.groups[c.group()]
	}
	return h
}

// move returns the statistics of the move that was in progress at the given time.
func (h *history) move(at int64) *Move {
	for len(h.moves) <= len(h.moveStarts) {
		h.moves = append(h.moves, &Move{Producers: Waits{}, Consumers: Waits{}, Aborts: map[string]int{}})
	}
	i, _ := slices.BinarySearch(h.moveStarts, at+1)
	return h.moves[i]
}

// parse reads "NAME NUMBER TRY PARTITION OFFSET", which SENT_MS may follow.
func (h *history) parse(text string) (r record, sent int64, err error) {
	words := strings.Fields(text)
	if len(words) < 5 || len(words) > 6 || h.producers[words[0]] == nil {
		return r, 0, fmt.Errorf("no producer has written %q", text)
	}
	var n [5]int64
	for i, word := range words[1:] {
		n[i], err = strconv.ParseInt(word, 10, 64)
		if err != nil {
			return r, 0, fmt.Errorf("no producer has written %q: %w", text, err)
		}
	}
	return record{recordID{h.producers[words[0]], int(n[0])}, int(n[1]), int32(n[2]), n[3]}, n[4], nil
}

// handleEvent adds one line of the clients' events to the history. It returns an error if the test can't continue.
func (h *history) handleEvent(line string) error {
	words := strings.SplitN(strings.TrimSuffix(line, "\n"), " ", 4)
	if len(words) < 4 {
		return fmt.Errorf("a driver said %q", line)
	}
	at, err := strconv.ParseInt(words[1], 10, 64)
	if err != nil {
		return fmt.Errorf("a driver said %q: %w", line, err)
	}
	name := words[0]
	what := words[2]
	rest := words[3]
	switch what {
	case "ACK", "GOT":
		r, sent, err := h.parse(rest)
		if err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
		if what == "ACK" {
			h.acknowledged(ack{r, sent, at})
		} else {
			h.consumed(h.members[name], r, at)
		}
		return nil
	case "IDLE":
		h.producers[name].idle, h.producers[name].pausedAt = true, at
		h.producers[name].next, err = strconv.Atoi(rest)
		return err
	}
	text := fmt.Sprintf("%s at %s: %s %s", name, time.UnixMilli(at).Format("15:04:05.000"), what, rest)
	h.errorEvents = append(h.errorEvents, text)
	switch what {
	case "ABORT":
		h.move(at).Aborts[name]++
	case "REJOIN":
		h.move(at).Rejoins++
	case "ERR":
		h.errors = append(h.errors, text)
	default:
		return fmt.Errorf("a client has given up: %s", text)
	}
	return nil
}

func (h *history) acknowledged(a ack) {
	p := a.producer
	h.move(a.at).Producers.add(p.name(), a.at, a.sent, p.pausedAt)
	p.acks[a.number] = a
	p.next = max(p.next, a.number+1)
	p.pausedAt = 0
}

func (h *history) consumed(g *group, r record, at int64) {
	g.received[r] = true
	if g.read[r.recordID] {
		h.move(at).ReadAgain++
		if at > g.confirmed && r.offset < g.committed[r.partition] {
			h.rewound = append(h.rewound, fmt.Sprintf("%s got %v", g.name, r))
		}
		return
	}
	h.move(at).Consumers.add(g.name, at, r.producer.acks[r.number].at, g.last)
	g.read[r.recordID], g.last = true, at
}

// busyProducers returns a message for each producer that has not yet reported that it is idle.
func (h *history) busyProducers() (open []string) {
	for name, p := range h.producers {
		if !p.idle {
			open = append(open, name+" still waits for answers")
		}
	}
	return open
}

// laggingClients returns a message for each client that has not made enough progress. Each producer must have the given number of
// consecutive records acknowledged, all sent after the time since. Each group must have read that many such records of each producer of its
// topic.
func (h *history) laggingClients(since int64, records int) (open []string) {
	for name, p := range h.producers {
		if !p.hasStreak(since, records, func(recordID) bool { return true }) {
			open = append(open, name+" gets no answers")
			continue
		}
		for _, g := range h.groups {
			if g.topic == p.Topic && !p.hasStreak(since, records, func(i recordID) bool { return g.read[i] }) {
				open = append(open, g.name+" doesn't get the records of "+name)
			}
		}
	}
	return open
}

// hasStreak reports whether the producer has the given number of consecutive records that were sent after the time since, are acknowledged,
// and satisfy meets.
func (p *producer) hasStreak(since int64, records int, meets func(recordID) bool) bool {
	for n, length := p.next-1, 0; n >= 0; n-- {
		switch a, ok := p.acks[n]; {
		case ok && a.sent < since:
			return false
		case !ok || !meets(a.recordID):
			length = 0
		case length+1 == records:
			return true
		default:
			length++
		}
	}
	return false
}
