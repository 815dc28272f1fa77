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

// Kind is the category of a [Need], which is something that a client relies on, such as a login, an API version or a session timeout. The
// values are stored in the ledger.
type Kind string

// These are the kinds of things that a client can rely on. Each comment says what the client does, and which fields of [Need] have the
// details.
const (
	// The client connects with a certain SASL mechanism and TLS certificate (the fields Mechanism and Subject). A front can test these two
	// at the other cluster without knowing the client's password.
	Connects Kind = "connects"
	// The client logs in with SASL. The field Login has its identity, and Library has the name of its client library. The field Value is
	// zero, or marks a special case such as a delegation token.
	LogsIn Kind = "logs_in"

	Speaks   Kind = "speaks"   // The client uses version Value of API, on a connection on which it has sent ApiVersions.
	Assumes  Kind = "assumes"  // The client uses version Value of API, on a connection on which it has not sent ApiVersions.
	Unserved Kind = "unserved" // The client uses version Value of API, which the front doesn't support.
	// The client uses a certain group protocol. The field API has the key of that protocol's heartbeat request.
	Protocol Kind = "protocol"

	TransactionTimeout Kind = "transaction_timeout" // The client's transaction timeout is Value milliseconds.
	SessionTimeout     Kind = "session_timeout"     // The client's session timeout is Value milliseconds.
	Assignor           Kind = "assignor"            // The client requests the server-side assignor Name.
	Members            Kind = "members"             // The group Name has Value members, and their heartbeat request is API.
	// The client sends requests of Value bytes. Value is rounded down to its four leading bits.
	RequestBytes Kind = "request_bytes"
	// The client commits offsets with Value bytes of metadata. Value is rounded down to its four leading bits.
	CommitBytes Kind = "commit_bytes"
	Replicas    Kind = "replicas" // The client creates a topic with Value replicas.
	Deletes     Kind = "deletes"  // The client deletes topics.
	// The client requests the metadata of the missing topic Name, which may create the topic.
	Creates Kind = "creates"

	Writes    Kind = "writes"    // The client writes to the topic Name as Login.
	Reads     Kind = "reads"     // The client reads the topic Name as Login.
	Joins     Kind = "joins"     // The client joins the group Name as Login.
	Transacts Kind = "transacts" // The client uses the transactional id Name as Login.
	Finds     Kind = "finds"     // The client looks up the leader or the coordinator of Name as Login. Only refusals are stored.

	// Dropped is a summary of the rows for which there was no room. Name has their kind. If they were accesses to topics, groups or
	// transactional ids, Login has their login, and [Row.Prefix] what their names have in common.
	Dropped Kind = "dropped"
)

// These are the values of [Need.Value] for the kind LogsIn.
const (
	WrongNonce = 1 + iota // The client's last SCRAM message doesn't repeat the broker's nonce.
	Delegated             // The client logs in with a delegation token.
	// A front must not test this login. The test would divert one of the client's logins to the other cluster, and the client's library
	// might not recover from that.
	Fragile
)

// ByID is the prefix of [Need.Name] for a topic of which the front knows only the id. The id follows in hexadecimal digits.
const ByID = "id:"

func (k Kind) isLogin() bool { return k == Connects || k == LogsIn }

// isAccess reports whether the kind is an access to a topic, a group or a transactional id, which brokers authorise by the resource's name.
func (k Kind) isAccess() bool {
	return k == Writes || k == Reads || k == Joins || k == Transacts || k == Finds
}

func (k Kind) namesTopic() bool { return k == Writes || k == Reads }

// namedLifetime is how long a row that names a topic, a group or a transactional id lasts without use. The extra hour is for weekly jobs.
const namedLifetime = 7*24*time.Hour + time.Hour

// lifetime returns how long a row of this kind lasts without use. The rows without a name are few, so they can wait for a monthly job.
func (k Kind) lifetime() time.Duration {
	if k.isAccess() || k == Creates || k == Dropped {
		return namedLifetime
	}
	return waves.Memory
}

// isSentOnce reports whether a client sends a value of this kind only once, as with a session timeout. The client then relies on the value
// on all its connections, and on either cluster.
func (k Kind) isSentOnce() bool {
	return k == TransactionTimeout || k == SessionTimeout || k == Assignor
}

// isExclusive reports whether k is something of which a client has only one at a time, such as a login or a session timeout. If a client
// changes to a new value, the old value is ignored. Otherwise a switch would stay forbidden because the destination lacks something that
// the client no longer uses.
func (k Kind) isExclusive() bool {
	switch {
	case k.isLogin() || k.isSentOnce():
		return true // A client has one login, and one value for each of its timeouts and for its assignor.
	case k == Speaks || k == Assumes:
		return true // A client uses one version of each API.
	}
	return k == Protocol // A client's group has one protocol.
}

// lastsWithConn reports whether k is something that a client relies on until its connection closes, such as a login. Other things, such as
// the deletion of a topic, count as in use only at the time of the request. So does a transactional id, because some clients use a new id
// for each transaction and never return to the old ids.
func (k Kind) lastsWithConn() bool { return k.isExclusive() || k == Writes || k == Reads || k == Joins }

// Login is the identity with which a client authenticates: its SASL mechanism and user, and the subject of its TLS certificate. It never
// holds a secret.
type Login struct {
	Mechanism string `json:"mechanism,omitempty"` // the SASL mechanism
	User      string `json:"user,omitempty"`      // the SASL user; empty if the mechanism hides the user
	// Subject is the subject of a TLS certificate. By default, this is the certificate that the front presents to the brokers for the
	// client. But if some listener swaps logins or has its own broker port ([Routes]), that certificate can differ between the clusters.
	// Subject then comes from the client's own certificate.
	Subject  string `json:"subject,omitempty"`
	Listener int    `json:"listener,omitempty"` // the index of the client's listener in [Routes]
}

// SCRAM reports whether the login uses a SCRAM mechanism. A front can't replay such a login, because only the client can respond to the
// broker's challenge.
func (l Login) SCRAM() bool { return strings.HasPrefix(l.Mechanism, "SCRAM-") }

// Repeatable reports whether the login consists of a single token, which a front can replay at any cluster.
func (l Login) Repeatable() bool { return l.Mechanism == "PLAIN" || l.Mechanism == "OAUTHBEARER" }

// Need is one thing that a client relies on a cluster to support, such as a login, an API version, a timeout or access to a topic. Fronts
// derive needs from clients' requests, and Lockstep checks them against the other cluster before a switch.
type Need struct {
	Kind Kind `json:"kind"`
	Login
	Library string `json:"library,omitempty"`
	API     int16  `json:"api,omitempty"`
	Name    string `json:"name,omitempty"`
	Value   int64  `json:"value,omitempty"`
}

// Triable reports whether a front can test a client's login at the other cluster before a switch. To test a SCRAM login, the front diverts
// a real login of the client to the other cluster, and then closes the connection.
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

// Gist returns n in a form that is the same whether a cluster has accepted or refused the login or request. It clears the fields that can
// differ between the two cases. The result serves as a map key, to find out whether an acceptance or a refusal came last.
func (n Need) Gist() Need {
	switch {
	case n.Kind == LogsIn && n.Repeatable():
		n.Library = ""
	case n.Kind == LogsIn:
		// Value may be WrongNonce, but that is unknown if the broker refuses the login before the client's last SCRAM message.
		n.Value = 0
	}
	return n
}

// These are the values of [Key.Refusal] that are not Kafka errors.
const (
	Closed = "a closed connection" // The broker closed the connection instead of responding.
	// The front didn't try the client's login at the other cluster. Its connection to that cluster is less secure than the client's
	// connection, and could expose the secret.
	Withheld = "withheld"
)

// Key identifies one observation of what clients rely on, such as a login or an API version. Besides that login or version, it has the
// front that observed it, the cluster that it was sent to, and that cluster's refusal, if any. It is the key of a [Row].
type Key struct {
	Front string     `json:"front"` // the client's wave, or else its mirror
	Side  epoch.Side `json:"side"`
	Need
	Refusal string `json:"refusal,omitempty"` // the brokers' error; empty if the brokers have accepted the login or request
	Tried   bool   `json:"tried,omitempty"`   // The request was a front's test, and did not come from a client.
}

// acceptedFromClient reports whether the brokers have accepted the login or request from a real client, and not in a front's test.
func (k Key) acceptedFromClient() bool { return k.Refusal == "" && !k.Tried }

func (k Key) compare(o Key) int {
	return cmp.Or(cmp.Compare(k.Kind, o.Kind), cmp.Compare(k.User, o.User), cmp.Compare(k.Name, o.Name), cmp.Compare(k.API, o.API),
		cmp.Compare(k.Value, o.Value), cmp.Compare(k.Mechanism, o.Mechanism),
		cmp.Compare(k.Subject, o.Subject), cmp.Compare(k.Library, o.Library),
		cmp.Compare(k.Front, o.Front), cmp.Compare(k.Side, o.Side), cmp.Compare(k.Refusal, o.Refusal), cmp.Compare(k.Listener, o.Listener))
}

// ExampleClient is a client that a front has observed relying on something, such as a login, with the time of the observation. A [Row]
// keeps a few of them, so that messages can say which clients are affected.
type ExampleClient struct {
	clients.Client
	Library string    `json:"library,omitempty"` // the library's name, as the client sends it to the brokers (KIP-511)
	At      time.Time `json:"at"`
}

// Row is an observation that clients rely on something, such as a login or an API version. It has one cluster's response and a few example
// clients. All clients that rely on the same thing share one Row. So the number of rows doesn't grow when applications use new client ids
// at each start.
type Row struct {
	Key
	Open    bool            `json:"open,omitempty"`   // A connection that relies on the need is still open.
	First   time.Time       `json:"first,omitzero"`   // when a client first relied on the need, to the second
	Last    time.Time       `json:"last"`             // when a client last relied on the need
	Times   int             `json:"times,omitempty"`  // how often the need was refused
	Clients []ExampleClient `json:"clients"`          // the newest first
	More    bool            `json:"more,omitempty"`   // More says that Clients is incomplete.
	Prefix  string          `json:"prefix,omitempty"` // only for the kind Dropped
}

const maxExamples = 3

// lastRequested returns when a front last observed a request that matches the row.
func (r *Row) lastRequested() time.Time {
	if len(r.Clients) == 0 {
		return r.Last
	}
	return r.Clients[0].At
}

// merge merges another row with the same key into r. It allocates a new list of clients, so copies of a row may safely share their list.
func (r *Row) merge(o Row) {
	if r.Last.IsZero() {
		r.Prefix = o.Prefix // r is new.
	}
	r.Prefix = commonPrefix(r.Prefix, o.Prefix)
	if !o.First.IsZero() && o.First.Before(r.First) {
		r.First = o.First
	}
	r.Open = r.Open || o.Open
	r.More = r.More || o.More
	r.Times = max(r.Times, o.Times)
	r.Last = later(r.Last, o.Last)
	all := slices.Concat(o.Clients, r.Clients)
	slices.SortStableFunc(all, func(a, b ExampleClient) int { return b.At.Compare(a.At) })
	r.Clients = all[:0]
	for _, c := range all {
		switch {
		case slices.ContainsFunc(r.Clients, func(has ExampleClient) bool { return has.Client == c.Client }):
		case len(r.Clients) == maxExamples, len(r.Clients) == 1 && r.Kind.isAccess():
			// Rows about access to topics, groups and transactional ids are numerous, so each such row keeps only one client.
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

// Observations is a snapshot of what the fronts' clients rely on, such as logins and API versions, as observed by one instance or by all
// instances. It also has the results of the instances' test logins. The checks before a switch compare it with the other cluster.
type Observations struct {
	Rows []Row `json:"rows"`
	// Missed is when an observation was last dropped because of a size limit, without even a row of the kind [Dropped] in its place.
	Missed time.Time `json:"missed,omitzero"`
	Silent []string  `json:"-"` // the instances that have a front, but have stored no report in the ledger
	// Proofs has the results of the test logins of each running instance that has a front.
	Proofs []LoginReport `json:"-"`
}

// Merge combines several Observations. The result has one row for each key, and the rows are sorted.
func Merge(parts ...Observations) (all Observations) {
	most := 0
	for _, s := range parts {
		most = max(most, len(s.Rows))
	}
	// Rows are large, and each verdict merges them. So the result gets its room at once.
	all.Rows = slices.Grow(all.Rows, most)
	places := make(map[Key]int, most)
	for _, s := range parts {
		all.Missed = later(all.Missed, s.Missed)
		all.Silent = append(all.Silent, s.Silent...)
		all.Proofs = append(all.Proofs, s.Proofs...)
		for _, r := range s.Rows {
			if i, known := places[r.Key]; known {
				all.Rows[i].merge(r)
			} else {
				places[r.Key] = len(all.Rows)
				all.Rows = append(all.Rows, r)
			}
		}
	}
	slices.SortStableFunc(all.Rows, func(a, b Row) int { return a.compare(b.Key) })
	return all
}

// Of returns a copy of s that has only the observations of one mirror's or wave's clients. sel has the patterns that assign clients to
// waves, and may be nil if there are no waves. A client belongs to the wave whose patterns match it now, even if the client was observed
// before that wave was configured.
func (s Observations) Of(mirror string, sel *waves.Selection) Observations {
	waveOf := map[clients.Client]string{} // a cache, because a client appears in many rows
	belongs := func(c ExampleClient) bool {
		if waveOf[c.Client] == "" {
			waveOf[c.Client] = sel.OfClient(c.Client)
		}
		return waveOf[c.Client] == mirror
	}
	s.Rows = filterRows(s.Rows, func(r Row) bool {
		if sel == nil || len(r.Clients) == 0 || r.Clients[0].Front != sel.Mirror() {
			return r.Front == mirror
		}
		switch {
		case r.Tried:
			return true // A front has tested this login at the other cluster, and the result applies to every wave.
		case r.More && r.Front == mirror:
			// r.Front is the wave that the clients belonged to when they were observed. The row lists only some of its clients, and the
			// unlisted clients may still belong to that wave.
			return true
		}
		return slices.ContainsFunc(r.Clients, belongs)
	})
	return s
}

// Storable returns a copy of s that is safe to store in the ledger. It omits a refused login unless some cluster has accepted the same user
// name, because the name may be a mistyped password. The parameter all has the observations in which accepted user names are looked up.
func (s Observations) Storable(all Observations) Observations {
	users := map[string]bool{"": true}
	for _, r := range all.Rows {
		users[r.User] = users[r.User] || r.Refusal == ""
	}
	s.Rows = filterRows(s.Rows, func(r Row) bool { return r.Refusal == "" || users[r.User] })
	return s
}

func filterRows(rows []Row, keep func(Row) bool) (kept []Row) {
	for i, r := range rows {
		if !keep(r) {
			continue
		}
		if kept == nil {
			kept = make([]Row, 0, len(rows)-i) // Rows are large, so growing the slice would cost more than the filter.
		}
		kept = append(kept, r)
	}
	return kept
}

// latestNeeds maps each client id to the login, API versions and timeouts that the client used last. It is used to recognise values that a
// client has since replaced. Such values no longer matter for a switch.
type latestNeeds map[needSlot]latestNeed

// needSlot identifies one setting of one client, such as the client's login or its version of one API. A client has only one value for such
// a setting at a time. needSlot is the map key under which the latest value is stored.
type needSlot struct {
	kind Kind
	api  int16
	id   string
}

// latestNeed is the value that a client used last for one of its settings, such as its login or its version of one API, with the time of
// that use. It shows whether the client has replaced an older value.
type latestNeed struct {
	Need
	at time.Time
}

func slotOf(n Need, c ExampleClient) needSlot {
	if n.Kind == Speaks || n.Kind == Assumes {
		return needSlot{Speaks, n.API, c.ID}
	}
	return needSlot{n.Kind, 0, c.ID}
}

func latestNeedsIn(rows []Row) latestNeeds {
	s := latestNeeds{}
	for _, r := range rows {
		for _, c := range r.Clients {
			// For each client id, keep the login, API versions and timeouts that it used last. Count only what the brokers accepted from
			// the client itself. A refused request, or a test login that a front has made, doesn't show that the client has given up its
			// older value.
			if k := slotOf(r.Need, c); r.Kind.isExclusive() && r.acceptedFromClient() && c.At.After(s[k].at) {
				s[k] = latestNeed{r.Need, c.At}
			}
		}
	}
	return s
}

// replaced reports whether the clients in r have given up the login, API version or timeout that r describes. That is so if all of them
// have disconnected, and have since used a different one, such as a newer API version.
func (s latestNeeds) replaced(r Row) bool {
	return !r.Open && r.Kind.isExclusive() && !slices.ContainsFunc(r.Clients, func(c ExampleClient) bool {
		next := s[slotOf(r.Need, c)]
		return next.Need == r.Need || !next.at.After(c.At)
	})
}
