package needs

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/waves"
)

// These are the kinds of findings in the verdict.
const (
	KindUnmet    = "clients_unmet"    // the other cluster would refuse them
	KindGain     = "clients_gain"     // the destination would allow users what the source refuses them
	KindUnproven = "clients_unproven" // a trial of logins would tell
	KindUnserved = "clients_unserved" // the front refuses them
	KindRefused  = "clients_refused"  // the cluster that they have moved to refuses them
	KindConfig   = "config"           // the users file needs attention
)

// These are the gates of a switch that show the findings.
const (
	GateUsers    = "users"
	GateVersions = "versions"
	GateMembers  = "members"
	GateSettings = "settings"
	GateRights   = "rights"
	GateTopics   = "other topics"
	GateSafety   = "safety"
)

// IsGate reports whether a gate is one of those.
func IsGate(name string) bool {
	return slices.Contains([]string{GateUsers, GateVersions, GateMembers, GateSettings, GateRights, GateTopics, GateSafety}, name)
}

// These are the unknowns of findings.
const (
	UnknownLogins = "whether the destination accepts the clients' logins"
	UnknownRights = "whether the clients have their rights on the destination"
	unknownLimits = "whether the settings of the destination allow what the clients do"
	unknownNeeds  = "what some clients rely on"
	unknownOffer  = "what the destination offers to clients"
)

// atWork is how long a client counts as running after it was last seen.
const atWork = 10 * time.Minute

// Finding is a need that is not met, or a difference between the clusters. One that blocks forbids a planned switch.
type Finding struct {
	problem.Problem
	Gate string
	// Last is when a client last relied on it. It is zero if only a check shows the finding.
	Last    time.Time
	Mild    bool // the verdict only warns, because no client is known to be refused
	Passing bool // it ends by itself, so a switch waits
}

// Troubles returns the findings that the verdict shows. It has no --force, so only a client that is at work makes it say no. The
// differences that no client depends on stay out, because they would keep an alert firing for good.
func Troubles(found []Finding, now time.Time) (troubles []problem.Problem) {
	for _, f := range found {
		if !f.Last.IsZero() {
			f.Blocks = f.Blocks && !f.Mild && now.Sub(f.Last) <= atWork
			troubles = append(troubles, f.Problem)
		}
	}
	return troubles
}

// Unknowns returns what could stop the clients, although no finding says no to it. Unlike a trouble it raises no alert, so it may
// be something that Lockstep can never find out.
func Unknowns(c Case, found []Finding) (unknowns []string) {
	if len(c.Seen.Rows) > 0 && !c.read() {
		unknowns = append(unknowns, unknownOffer)
	}
	for _, f := range found {
		if f.Unknown != "" {
			unknowns = append(unknowns, f.Unknown)
		}
	}
	return unknowns
}

// Case is all that a judgement rests on.
type Case struct {
	Now    time.Time
	Mirror string     // or a wave
	To     epoch.Side // the side that is the destination
	Seen   Seen       // of that mirror
	Silent time.Time  // when the destination last failed to answer Lockstep itself
	Offers
	Copied  func(topic string) bool // whether a mirror will bring a topic
	Ways    Ways
	Entries Entries // nil if Ways is
}

type judge struct {
	Case
	next  successors
	needs map[Kind][]Row // what the source has accepted
	there answers        // of the destination
	found []Finding
}

// newJudge collects the needs that the destination must meet. A need is something that a client relies on, such as a login or
// an API version. Each row has one need, the cluster (Side) at which a front has seen it, and whether that cluster accepted it.
func newJudge(c Case) *judge {
	c.Seen.Rows = c.named(where(c.Seen.Rows, func(r Row) bool { return c.Now.Sub(r.Last) <= waves.Memory }))
	j := &judge{Case: c, next: successorsIn(c.Seen.Rows), needs: map[Kind][]Row{}, there: answersOf(c.Seen.Rows, c.To)}
	for _, r := range c.Seen.Rows {
		switch {
		case !r.acceptedFromClient():
			// The brokers have refused it, or a front has only tried it in a client's place. So no working client relies on it.
		case r.Side == c.To && !r.Kind.lasting():
			// It was seen at the destination, which therefore meets it. A lasting need, such as a timeout, counts all the same,
			// because a client states it once and then relies on it at either cluster.
		case j.recent(r) || !j.next.replaced(r):
			// An old need may be that of a monthly job. So it counts too, unless its clients have since come back with another
			// one in its place, as with a newer API version after an upgrade.
			j.needs[r.Kind] = append(j.needs[r.Kind], r)
		}
	}
	for _, n := range c.Source.Groups {
		j.needs[Members] = append(j.needs[Members], Row{Key: Key{Need: n}, Open: true, Last: c.Now})
	}
	return j
}

// Judge says what stands between the source's clients and the destination. The findings that block come first.
func Judge(c Case) []Finding {
	j := newJudge(c)
	j.logins()
	j.swapped()
	j.prepared()
	j.unserved()
	j.gaps()
	if c.read() {
		j.versions()
		j.protocols()
		j.settings()
		j.topics()
		j.rights()
		j.safety()
	}
	rank := map[bool]int{false: 1}
	slices.SortStableFunc(j.found, func(a, b Finding) int { return rank[a.Blocks] - rank[b.Blocks] })
	return j.found
}

func (j *judge) recent(r Row) bool { return j.Now.Sub(r.Last) <= waves.Recent }

// current reports whether a need forbids a switch. That of a nightly job does.
func (j *judge) current(r Row) bool { return j.recent(r) && !j.next.replaced(r) }

// unmet adds that the destination would refuse the clients of some rows, if there are any. why ends a sentence.
func (j *judge) unmet(gate, what string, rows []Row, why, remedy string, command problem.Command) {
	if len(rows) == 0 {
		return
	}
	f := Finding{
		Gate:    gate,
		Problem: problem.Problem{Kind: KindUnmet, Title: "the destination would refuse " + what, Remedy: remedy, Command: command},
	}
	if now := where(rows, j.current); len(now) > 0 {
		f.Last = lastOf(now)
		f.Blocks = true
		rows = now
	}
	f.Cause = "the destination would refuse " + who(rows) + ", because " + why
	if last := lastOf(rows); !f.Blocks || j.Now.Sub(last) > atWork {
		f.Cause += " (last seen so at " + last.UTC().Format(time.RFC3339) + ")"
	}
	j.found = append(j.found, f)
}

// warn adds what only a check shows.
func (j *judge) warn(gate, cause, remedy string, command problem.Command) {
	j.found = append(j.found, Finding{Gate: gate, Problem: problem.Problem{Cause: cause, Remedy: remedy, Command: command}})
}

// notKnown is warn for something that could not be found out, and that could stop clients.
func (j *judge) notKnown(gate, unknown, cause, remedy string, command problem.Command) {
	j.found = append(j.found, Finding{
		Gate:    gate,
		Problem: problem.Problem{Unknown: unknown, Cause: cause, Remedy: remedy, Command: command},
	})
}

// gaps says what the fronts have not told.
func (j *judge) gaps() {
	if len(j.Seen.Silent) > 0 {
		j.notKnown(GateSettings, unknownNeeds, "it is not known what the clients of "+some("instance", j.Seen.Silent)+" rely on",
			"Run the newest release on all instances.", nil)
	}
	if j.Now.Sub(j.Seen.Missed) <= waves.Recent {
		p := problem.Problem{
			Unknown: unknownNeeds,
			Cause:   "the clients use more topics, groups or logins than an instance notes, so only some were compared",
		}
		p.Advise("Look at %s right after the switch.", problem.Run("status"))
		j.found = append(j.found, Finding{Gate: GateSettings, Problem: p})
	}
}

func lastOf(rows []Row) (last time.Time) {
	for _, r := range rows {
		last = later(last, r.Last)
	}
	return last
}

// who names the first few clients of some rows. A row without any stands for the members of a group.
func who(rows []Row) string {
	var clients, groups []string
	more := false
	for _, r := range rows {
		more = more || r.More
		if len(r.Clients) == 0 {
			groups = append(groups, quoted(r.Name))
		}

		// The client library is named where the operator has to upgrade it. It chooses the API versions, which Speaks and
		// Unserved are about. And librdkafka before 2.6.1 sends a wrong nonce in its SCRAM login, which Kafka 4 refuses.
		wrongNonce := r.Kind == LogsIn && r.Value == WrongNonce
		libraryMatters := r.Kind == Speaks || r.Kind == Unserved || wrongNonce
		for _, c := range r.Clients {
			name := quoted(c.ID) + " at " + c.Host
			if c.Library != "" && libraryMatters {
				name += " with " + quoted(c.Library)
			}
			clients = append(clients, name)
		}
	}
	clients = sorted(clients)
	switch n := len(clients); {
	case len(groups) > 0:
		return "the members of " + some("group", groups)
	case more || n > examples:
		return "clients such as " + listed(clients[:min(n, 2)])
	case n > 1:
		return "clients " + listed(clients)
	}
	return "client " + clients[0]
}

func sorted(names []string) []string { return slices.Compact(slices.Sorted(slices.Values(names))) }

func listed(names []string) string {
	if n := len(names) - 1; n > 0 {
		return strings.Join(names[:n], ", ") + " and " + names[n]
	}
	return names[0]
}

func some(noun string, names []string) string { return problem.ListCounted(noun, names, 10) }

func quoted(name string) string { return problem.Name(name, 100) }

func namesOf(rows []Row) (names []string) {
	for _, r := range rows {
		names = append(names, quoted(r.Name))
	}
	return names
}

// each calls do for the rows of each key, in order. It leaves out those with the zero key.
func each[K cmp.Ordered](rows []Row, key func(Row) K, do func(K, []Row)) {
	by := map[K][]Row{}
	var zero K
	for _, r := range rows {
		if k := key(r); k != zero {
			by[k] = append(by[k], r)
		}
	}
	for _, k := range slices.Sorted(maps.Keys(by)) {
		do(k, by[k])
	}
}
