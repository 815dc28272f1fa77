package crowd

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"
)

// id names what an application wants to have written once.
type id struct {
	producer *producer
	number   int
}

// record is one copy of it, at a place in its producer's topic.
type record struct {
	id
	try       int
	partition int32
	offset    int64
}

func (r record) String() string {
	return fmt.Sprintf("record %d of %s (try %d, partition %d, offset %d)", r.number, r.producer.name(), r.try, r.partition, r.offset)
}

type ack struct {
	record
	sent, at int64
}

type producer struct {
	Client
	acks   map[int]ack // by number
	next   int         // is above every number that it has spoken of
	rested int64       // is when it was stopped, or 0 if it has had an answer since
	idle   bool
}

type group struct {
	name  string // joins the names of its members
	topic int
	read  map[id]bool
	saw   map[record]bool
	last  int64 // is the time of its last new record
	// committed holds, by partition, an offset that the cluster had stored at the time confirmed.
	committed map[int32]int64
	confirmed int64
}

// history is all that the clients have said. Its times are Unix milliseconds.
type history struct {
	burst      int
	producers  map[string]*producer
	groups     map[string]*group // by Client.group
	members    map[string]*group // by the consumer's name
	marks      []int64
	moves      []*Move // begins with the time before the first mark
	errors     []string
	rewound    []string
	complaints []string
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
			h.groups[c.group()] = &group{name: c.name(), topic: c.Topic, read: map[id]bool{}, saw: map[record]bool{}}
		}
		h.members[c.name()] = h.groups[c.group()]
	}
	return h
}

// move returns the last move that began before a time.
func (h *history) move(at int64) *Move {
	for len(h.moves) <= len(h.marks) {
		h.moves = append(h.moves, &Move{Producers: Waits{}, Consumers: Waits{}, Aborts: map[string]int{}})
	}
	i, _ := slices.BinarySearch(h.marks, at+1)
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
	return record{id{h.producers[words[0]], int(n[0])}, int(n[1]), int32(n[2]), n[3]}, n[4], nil
}

// hear takes one event. It returns an error if the run can't go on.
func (h *history) hear(line string) error {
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
		h.producers[name].idle, h.producers[name].rested = true, at
		h.producers[name].next, err = strconv.Atoi(rest)
		return err
	}
	text := fmt.Sprintf("%s at %s: %s %s", name, time.UnixMilli(at).Format("15:04:05.000"), what, rest)
	h.complaints = append(h.complaints, text)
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
	h.move(a.at).Producers.note(p.name(), a.at, a.sent, p.rested)
	p.acks[a.number] = a
	p.next = max(p.next, a.number+1)
	p.rested = 0
}

func (h *history) consumed(g *group, r record, at int64) {
	g.saw[r] = true
	if g.read[r.id] {
		h.move(at).ReadAgain++
		if at > g.confirmed && r.offset < g.committed[r.partition] {
			h.rewound = append(h.rewound, fmt.Sprintf("%s got %v", g.name, r))
		}
		return
	}
	h.move(at).Consumers.note(g.name, at, r.producer.acks[r.number].at, g.last)
	g.read[r.id], g.last = true, at
}

// busy names the producers that don't rest.
func (h *history) busy() (open []string) {
	for name, p := range h.producers {
		if !p.idle {
			open = append(open, name+" still waits for answers")
		}
	}
	return open
}

// behind names the clients that have not dealt with so many records in a row of each producer, all sent after a time.
func (h *history) behind(since int64, records int) (open []string) {
	for name, p := range h.producers {
		if !p.run(since, records, func(id) bool { return true }) {
			open = append(open, name+" gets no answers")
			continue
		}
		for _, g := range h.groups {
			if g.topic == p.Topic && !p.run(since, records, func(i id) bool { return g.read[i] }) {
				open = append(open, g.name+" doesn't get the records of "+name)
			}
		}
	}
	return open
}

// run reports whether so many records in a row were sent after a time, are acknowledged and meet a condition.
func (p *producer) run(since int64, records int, meets func(id) bool) bool {
	for n, length := p.next-1, 0; n >= 0; n-- {
		switch a, ok := p.acks[n]; {
		case ok && a.sent < since:
			return false
		case !ok || !meets(a.id):
			length = 0
		case length+1 == records:
			return true
		default:
			length++
		}
	}
	return false
}
