package needs

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/clients"
	"github.com/lockstep-kafka/lockstep/internal/waves"
)

// Kind says what a client relies on. The ledger stores these words.
type Kind string

// These are the kinds, each with the fields of [Need] that it uses.
const (
	Connects Kind = "connects" // Mechanism and Subject: the part of a login that needs no secret
	LogsIn   Kind = "logs_in"  // Login and Library; Value may be WrongNonce, Delegated or Fragile

	Speaks   Kind = "speaks"   // API at version Value, on a connection that has asked for the versions
	Assumes  Kind = "assumes"  // the same on a connection that has not
	Unserved Kind = "unserved" // API at a version Value that the front does not offer
	Protocol Kind = "protocol" // API is the heartbeat of its group's protocol

	TransactionTimeout Kind = "transaction_timeout" // Value in milliseconds
	SessionTimeout     Kind = "session_timeout"     // Value in milliseconds
	Assignor           Kind = "assignor"            // Name of the one that the coordinator is to use
	Members            Kind = "members"             // Value members are in the group Name, whose heartbeat is API
	RequestBytes       Kind = "request_bytes"       // Value, rounded down
	CommitBytes        Kind = "commit_bytes"        // Value of an offset's metadata, rounded down
	Replicas           Kind = "replicas"            // Value for a topic that it creates
	Deletes            Kind = "deletes"             // any topic
	Creates            Kind = "creates"             // the absent topic Name, by asking for its metadata

	Writes    Kind = "writes"    // Login, to the topic Name
	Reads     Kind = "reads"     // Login, from the topic Name
	Joins     Kind = "joins"     // Login, the group Name
	Transacts Kind = "transacts" // Login, with the transactional id Name
	Finds     Kind = "finds"     // Login, the leader or the coordinator of Name; only refusals are noted
)

// These are the values of LogsIn.
const (
	WrongNonce = 1 + iota // its last SCRAM message does not repeat the broker's nonce
	Delegated             // it logs in with a delegation token
	Fragile               // its library would not survive a diverted login
)

// ByID begins the name of a topic of which a front knows only the id. The id follows in hexadecimal digits.
const ByID = "id:"

func (k Kind) login() bool { return k == Connects || k == LogsIn }

// use reports whether the brokers authorise a need by its name.
func (k Kind) use() bool {
	return k == Writes || k == Reads || k == Joins || k == Transacts || k == Finds
}

// lasting reports whether a client says a need once, and then relies on it over all its connections, on either cluster.
func (k Kind) lasting() bool { return k == TransactionTimeout || k == SessionTimeout || k == Assignor }

// single reports whether a client has only one need of a kind at a time. A newer need of that kind then replaces the older one,
// which would otherwise go on forbidding a switch.
func (k Kind) single() bool {
	switch {
	case k.login() || k.lasting():
		return true // A client has one login, and one value for each of its timeouts and for its assignor.
	case k == Speaks || k == Assumes:
		return true // It uses one version of each API.
	}
	return k == Protocol // Its group has one protocol.
}

// held reports whether a need lasts as long as its connection. The others are events. Transactional ids count as such, because
// some clients take a new one for each transaction.
func (k Kind) held() bool { return k.single() || k == Writes || k == Reads || k == Joins }

// Login says who a client is to the brokers. It never holds a secret.
type Login struct {
	Mechanism string `json:"mechanism,omitempty"` // of SASL
	User      string `json:"user,omitempty"`      // empty if the mechanism hides it
	Subject   string `json:"subject,omitempty"`   // of a certificate that the front passes on; with [Ways], exactly that of the client's own
	Listener  int    `json:"listener,omitempty"`  // its index in [Ways]
}

// SCRAM reports whether only the client itself can prove a login, because the broker challenges it.
func (l Login) SCRAM() bool { return strings.HasPrefix(l.Mechanism, "SCRAM-") }

// Repeatable reports whether a login is one token that any cluster can be shown.
func (l Login) Repeatable() bool { return l.Mechanism == "PLAIN" || l.Mechanism == "OAUTHBEARER" }

// Need is one thing that a client relies on.
type Need struct {
	Kind Kind `json:"kind"`
	Login
	Library string `json:"library,omitempty"`
	API     int16  `json:"api,omitempty"`
	Name    string `json:"name,omitempty"`
	Value   int64  `json:"value,omitempty"`
}

// Triable reports whether a front can test a client's login at the other cluster before a switch. To divert a SCRAM login, the
// front lets the other cluster challenge the client, and then closes the connection.
func (n Need) Triable() bool {
	switch n.Value {
	case Delegated:
		return false // A delegation token is valid only on the cluster that has issued it.
	case Fragile:
		return false // The client's library, such as kafkajs or kafka-python, could stop after a diverted login.
	}

	// A SCRAM login is diverted. A token of PLAIN or OAUTHBEARER is simply sent to the other cluster too.
	return n.SCRAM() || n.Repeatable()
}

// Gist is what an acceptance must share with a refusal to be about the same thing.
func (n Need) Gist() Need {
	switch {
	case n.Kind == LogsIn && n.Repeatable():
		n.Library = ""
	case n.Kind == LogsIn:
		n.Value = 0 // a refusal may come before the nonce
	}
	return n
}

// These refusals are no error codes.
const (
	Closed   = "a closed connection" // the broker has ended it in place of an answer
	Withheld = "withheld"            // the front has made no trial, because the secret would have been less protected
)

// Key says what one cluster has answered to a need.
type Key struct {
	Front string     `json:"front"` // the client's wave, or else its mirror
	Side  epoch.Side `json:"side"`
	Need
	Refusal string `json:"refusal,omitempty"` // empty if the brokers have accepted it
	Tried   bool   `json:"tried,omitempty"`   // a front has asked in the client's place
}

// acceptedFromClient reports whether the brokers have accepted the need from a client itself, and not in a front's trial.
func (k Key) acceptedFromClient() bool { return k.Refusal == "" && !k.Tried }

func (k Key) compare(o Key) int {
	return cmp.Or(cmp.Compare(k.Kind, o.Kind), cmp.Compare(k.User, o.User), cmp.Compare(k.Name, o.Name), cmp.Compare(k.API, o.API),
		cmp.Compare(k.Value, o.Value), cmp.Compare(k.Mechanism, o.Mechanism),
		cmp.Compare(k.Subject, o.Subject), cmp.Compare(k.Library, o.Library),
		cmp.Compare(k.Front, o.Front), cmp.Compare(k.Side, o.Side), cmp.Compare(k.Refusal, o.Refusal), cmp.Compare(k.Listener, o.Listener))
}

// Sighting is a client that has shown a need.
type Sighting struct {
	clients.Client
	Library string    `json:"library,omitempty"` // as it tells the brokers (KIP-511)
	At      time.Time `json:"at"`
}

// Row is a need with examples of its clients. A table has a row for each need and not for each client, so a fleet that takes new
// client ids at each start does not fill it.
type Row struct {
	Key
	Open    bool       `json:"open,omitempty"`  // a connection that has shown it is still there
	Last    time.Time  `json:"last"`            // when a client last relied on it
	Times   int        `json:"times,omitempty"` // of a refusal
	Clients []Sighting `json:"clients"`         // the newest first
	More    bool       `json:"more,omitempty"`  // there were others
}

const examples = 3

// shown returns when a request last showed the need.
func (r *Row) shown() time.Time {
	if len(r.Clients) == 0 {
		return r.Last
	}
	return r.Clients[0].At
}

// join adds another row of the same key. It makes a new list of clients, so copies of a row may share theirs.
func (r *Row) join(o Row) {
	r.Open = r.Open || o.Open
	r.More = r.More || o.More
	r.Times = max(r.Times, o.Times)
	r.Last = later(r.Last, o.Last)
	all := slices.Concat(o.Clients, r.Clients)
	slices.SortStableFunc(all, func(a, b Sighting) int { return b.At.Compare(a.At) })
	r.Clients = all[:0]
	for _, c := range all {
		switch {
		case slices.ContainsFunc(r.Clients, func(has Sighting) bool { return has.Client == c.Client }):
		case len(r.Clients) == examples, len(r.Clients) == 1 && r.Kind.use(): // uses are many
			r.More = true
		default:
			r.Clients = append(r.Clients, c)
		}
	}
}

func later(a, b time.Time) time.Time {
	if b.After(a) {
		return b
	}
	return a
}

// Seen is what one instance, or all together, know of their clients.
type Seen struct {
	Rows   []Row     `json:"rows"`
	Missed time.Time `json:"missed,omitzero"` // when a need last found no room
	Silent []string  `json:"-"`               // the instances with a front that have told nothing
	Proofs []Proof   `json:"-"`               // of each instance with a front that runs
}

// Merge returns each key once, in a fixed order.
func Merge(parts ...Seen) (all Seen) {
	places := map[Key]int{}
	for _, s := range parts {
		all.Missed = later(all.Missed, s.Missed)
		all.Silent = append(all.Silent, s.Silent...)
		all.Proofs = append(all.Proofs, s.Proofs...)
		for _, r := range s.Rows {
			if i, known := places[r.Key]; known {
				all.Rows[i].join(r)
			} else {
				places[r.Key] = len(all.Rows)
				all.Rows = append(all.Rows, r)
			}
		}
	}
	slices.SortStableFunc(all.Rows, func(a, b Row) int { return a.compare(b.Key) })
	return all
}

// Of returns the rows of a mirror or a wave. sel may be nil. A client that was seen before its wave was declared counts for that wave.
func (s Seen) Of(mirror string, sel *waves.Selection) Seen {
	waveOf := map[clients.Client]string{} // a client is in many rows
	belongs := func(c Sighting) bool {
		if waveOf[c.Client] == "" {
			waveOf[c.Client] = sel.OfClient(c.Client)
		}
		return waveOf[c.Client] == mirror
	}
	s.Rows = where(s.Rows, func(r Row) bool {
		if sel == nil || len(r.Clients) == 0 || r.Clients[0].Front != sel.Mirror() {
			return r.Front == mirror
		}
		switch {
		case r.Tried:
			return true // A front has tried this login at the other cluster, and the result holds for every wave.
		case r.More && r.Front == mirror:
			return true // The row lists only some of its clients. The others may belong to the wave under which it was stored.
		}
		return slices.ContainsFunc(r.Clients, belongs)
	})
	return s
}

// Storable leaves out the refused logins of users whom no cluster has accepted, because such a name may be a mistyped password.
func (s Seen) Storable(all Seen) Seen {
	users := map[string]bool{"": true}
	for _, r := range all.Rows {
		users[r.User] = users[r.User] || r.Refusal == ""
	}
	s.Rows = where(s.Rows, func(r Row) bool { return r.Refusal == "" || users[r.User] })
	return s
}

// Thinned leaves out a quarter of the rows: first the uses, which are many, and of each kind the oldest.
func (s Seen) Thinned() Seen {
	rank := map[bool]int{true: 1}
	rows := slices.SortedStableFunc(slices.Values(s.Rows), func(a, b Row) int {
		return cmp.Or(rank[a.Kind.use()]-rank[b.Kind.use()], b.Last.Compare(a.Last))
	})
	keep := len(rows) * 3 / 4
	s.Missed = later(s.Missed, lastOf(rows[keep:]))
	s.Rows = rows[:keep]
	return s
}

func where(rows []Row, keep func(Row) bool) (kept []Row) {
	for _, r := range rows {
		if keep(r) {
			kept = append(kept, r)
		}
	}
	return kept
}

// successors knows, for the kinds of which a client has one need at a time, the need that each client id has shown last.
type successors map[slot]successor

type slot struct {
	kind Kind
	api  int16
	id   string
}

type successor struct {
	Need
	at time.Time
}

func slotOf(n Need, c Sighting) slot {
	if n.Kind == Speaks || n.Kind == Assumes {
		return slot{Speaks, n.API, c.ID}
	}
	return slot{n.Kind, 0, c.ID}
}

func successorsIn(rows []Row) successors {
	s := successors{}
	for _, r := range rows {
		for _, c := range r.Clients {
			// A slot is one client id and one kind of need. The newest need in it wins, but only if the client has really
			// worked with it. A refused request, or a front's trial, doesn't show that the client has given up its older need.
			if k := slotOf(r.Need, c); r.Kind.single() && r.acceptedFromClient() && c.At.After(s[k].at) {
				s[k] = successor{r.Need, c.At}
			}
		}
	}
	return s
}

// replaced reports whether the clients of a row have left, and have come back with another need in its place.
func (s successors) replaced(r Row) bool {
	return !r.Open && r.Kind.single() && !slices.ContainsFunc(r.Clients, func(c Sighting) bool {
		next := s[slotOf(r.Need, c)]
		return next.Need == r.Need || !next.at.After(c.At)
	})
}
