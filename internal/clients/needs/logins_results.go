package needs

import (
	"cmp"
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"slices"
	"sort"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/waves"
)

// Way says how the clients of one of Lockstep's listeners enter one cluster.
type Way struct {
	Swap     bool   `json:"swap,omitempty"` // Lockstep verifies them, and logs in for them
	Port     int    `json:"port,omitempty"` // 0 is the one that Lockstep uses itself
	TLS      bool   `json:"-"`
	Identity bool   `json:"-"` // the brokers see the subject of each client's certificate
	Subject  string `json:"-"` // or else this one, if any
}

// Ways has those of each listener, by side. It is nil unless some listener swaps logins or has a port of its own.
type Ways [][2]Way

// Index returns a login's listener. The clients of one that has been removed count for the first.
func (w Ways) Index(l Login) int {
	if l.Listener < 0 || l.Listener >= len(w) {
		return 0
	}
	return l.Listener
}

func (w Ways) of(l Login) (both [2]Way) {
	if len(w) > 0 {
		both = w[w.Index(l)]
	}
	return both
}

func swaps(both [2]Way) bool { return both[0].Swap || both[1].Swap }

// Swap reports whether any listener swaps logins at either side.
func (w Ways) Swap() bool { return slices.ContainsFunc(w, swaps) }

// Pass reports whether the clients of any listener log in at both clusters themselves.
func (w Ways) Pass() bool {
	return len(w) == 0 || slices.ContainsFunc(w, func(both [2]Way) bool { return !swaps(both) })
}

// Claim returns the part of a login by which the users file knows it. SASL outranks a certificate.
func (l Login) Claim() Login {
	if l.Mechanism != "" {
		l.Subject = ""
	}
	return l
}

// verifiable reports whether a need is a whole login of a kind that an entry of the users file can have. That file has the
// passwords and certificate subjects by which Lockstep verifies clients itself. A need of the kind Connects has only a
// mechanism and a certificate's subject. One of the kind LogsIn has a SASL login's user too.
func (n Need) verifiable() bool {
	if n.Mechanism == "" {
		return n.Kind == Connects && n.Subject != ""
	}
	if n.Kind != LogsIn || n.User == "" {
		return false // Without the user's name, which some mechanisms hide, no entry can be looked up.
	}

	// The users file has passwords, and only these mechanisms prove one.
	return n.SCRAM() || n.Mechanism == "PLAIN"
}

// Logins leaves out the rows of all other kinds.
func (s Seen) Logins() Seen {
	s.Rows = where(s.Rows, func(r Row) bool { return r.Kind.login() })
	return s
}

// Claims adds the logins that each instance is to test at the clusters with the credentials of its users file. It takes them
// from the rows, each of which is a login or another need that a front has seen.
func (s Seen) Claims(w Ways, now time.Time, into map[Login]bool) {
	for _, r := range s.Rows {
		if !r.verifiable() || !r.acceptedFromClient() {
			continue // No entry can have this login, or no client is known to work with it: it was refused, or only a front has tried it.
		}

		// The users file matters only at a listener that swaps logins. A login that no client has used for waves.Memory is
		// taken to be gone.
		if swaps(w.of(r.Login)) && now.Sub(r.Last) <= waves.Memory {
			into[r.Claim()] = true
		}
	}
}

// Current leaves out the logins that no longer forbid a switch, because they are old or their clients have others now.
func (s Seen) Current(now time.Time) Seen {
	s.Rows = where(s.Rows, newJudge(Case{Now: now, Seen: s}).current)
	return s
}

// Entries are those of the users file.
type Entries interface {
	// Principal returns what a side's ACLs call the user of a login, or "" if no entry tells.
	Principal(l Login, side epoch.Side) string
	// Principals returns all that have an entry.
	Principals(side epoch.Side) map[string]bool
}

// State is what an instance knows of a login or a port at one cluster. The ledger stores these words.
type State string

// These are the states.
const (
	Accepted State = "accepted"
	Partly   State = "partly" // only one of the entry's two passwords is accepted
	Failed   State = "failed"
	Missing  State = "missing" // the users file has no entry
	Unsafe   State = "unsafe"  // it is not tried, because its secret would be less protected
	Pending  State = "pending" // it has had no trial yet, or no answer
)

// Result is what the logins of an [Outcome] have in common.
type Result struct {
	Side  epoch.Side `json:"side"`
	Swap  bool       `json:"swap,omitempty"` // they are those that Lockstep makes for the users, and not their clients' own
	State State      `json:"state"`
	Why   string     `json:"why,omitempty"`
	Seen  bool       `json:"seen,omitempty"` // a front has seen them in use
	Felt  bool       `json:"felt,omitempty"` // lately, they have failed for a client too
}

// Outcome lists the logins that have one result.
type Outcome struct {
	Result
	Count int      `json:"count"`
	Names []string `json:"names,omitempty"` // of the first few users
	// Marks has a short hash of each seen login's name, in order. So a login of which the instance has not heard yet is not taken
	// for proven, and 10,000 long subjects still fit into a note.
	Marks string `json:"marks,omitempty"`
}

// Port is one that the key at of a listener names.
type Port struct {
	Side     epoch.Side `json:"side"`
	Listener int        `json:"listener"`
	Number   int        `json:"number"`
	State    State      `json:"state"`
	Why      string     `json:"why,omitempty"`
}

// Proof is what one instance has found out by trying its users file and its listeners' ports. It has no secret, nor a hash of one.
type Proof struct {
	Instance string `json:"-"`
	Untold   bool   `json:"-"` // the instance runs, but has no note yet

	Ways     Ways      `json:"ways"`
	Ports    []Port    `json:"ports,omitempty"`
	Outcomes []Outcome `json:"outcomes,omitempty"`
	Asked    time.Time `json:"asked,omitzero"` // of the newest request after which it has tried everything

	Broken string    `json:"broken,omitempty"` // what is wrong with its files
	Digest string    `json:"digest,omitempty"` // of the entries' names and principals
	Since  time.Time `json:"since,omitzero"`   // when that last changed
}

// Of returns a copy with its instance's name. p is nil if that instance has no ways.
func (p *Proof) Of(instance string) Proof {
	named := *cmp.Or(p, &Proof{})
	named.Instance = instance
	return named
}

// These keep a proof below half of a note.
const (
	markLen     = 8
	mostMarks   = 40_000
	mostResults = 30
	mostNames   = 5
)

func markOf(l Login) string {
	sum := sha256.Sum256(fmt.Appendf(nil, "%d %q %q %q", l.Listener, l.Mechanism, l.User, l.Claim().Subject))
	return base64.RawURLEncoding.EncodeToString(sum[:])[:markLen]
}

// Tally collects results within bounds. Its zero value is ready.
type Tally struct {
	outcomes []Outcome
	marks    [][]string
	marked   int
}

// Add takes the result of one login.
func (t *Tally) Add(l Login, r Result) {
	same := func(o Outcome) bool { return o.Result == r }
	if len(t.outcomes) >= mostResults && !slices.ContainsFunc(t.outcomes, same) {
		r.Why = ""
	}
	i := slices.IndexFunc(t.outcomes, same)
	if i < 0 {
		i = len(t.outcomes)
		t.outcomes = append(t.outcomes, Outcome{Result: r})
		t.marks = append(t.marks, nil)
	}
	o := &t.outcomes[i]
	o.Count++
	if r.State != Accepted && len(o.Names) < mostNames {
		o.Names = append(o.Names, quoted(cmp.Or(l.User, l.Subject)))
	}
	if r.Seen && t.marked < mostMarks {
		t.marks[i] = append(t.marks[i], markOf(l))
		t.marked++
	}
}

// Outcomes returns all that was added.
func (t *Tally) Outcomes() []Outcome {
	for i := range t.outcomes {
		t.outcomes[i].Marks = strings.Join(sorted(t.marks[i]), "")
	}
	return t.outcomes
}

// resultOf returns what the instance knows of a seen login.
func (p *Proof) resultOf(mark string, side epoch.Side) (State, string) {
	for _, o := range p.Outcomes {
		if o.Side == side && o.has(mark) {
			return o.State, o.Why
		}
	}
	return Pending, ""
}

// felt reports whether a seen login has lately failed for a client of the instance.
func (p *Proof) felt(l Login, side epoch.Side) bool {
	return slices.ContainsFunc(p.Outcomes, func(o Outcome) bool { return o.Felt && o.Side == side && o.has(markOf(l)) })
}

func (o Outcome) has(mark string) bool {
	_, found := sort.Find(len(o.Marks)/markLen, func(i int) int { return cmp.Compare(mark, o.Marks[i*markLen:][:markLen]) })
	return found
}

func (o Outcome) users() string {
	if o.Count > len(o.Names) {
		return fmt.Sprintf("%d users (%s and %d more)", o.Count, strings.Join(o.Names, ", "), o.Count-len(o.Names))
	}
	return some("user", o.Names)
}

// Explain says what is wrong with the logins of an outcome that is not [Accepted].
func (o Outcome) Explain(cluster string) (cause, remedy string) { return o.explain(o.users(), cluster) }

func (r Result) explain(users, cluster string) (cause, remedy string) {
	what := "the password that the users file has for " + users
	if r.Swap {
		what = "the login that Lockstep makes for " + users
	}
	switch {
	case r.State == Missing:
		return "the users file has no entry for " + users, "Add an entry for each user."
	case r.State == Failed && r.Swap:
		return what + " fails at " + cluster + aside(r.Why), "Correct each user's sasl in the users file, or its account at that cluster."
	case r.State == Failed:
		return what + " fails at " + cluster + aside(r.Why),
			"Give both client.password_file and that cluster the password that the clients have."
	case r.State == Partly:
		return cluster + " accepts only one of the two passwords that the users file has for " + users, finishChange
	case r.State == Unsafe:
		return what + " is not tried at " + cluster,
			"Try it yourself, because Lockstep sends it only to brokers whose certificate it verifies."
	}
	return what + " is not proven at " + cluster + " yet" + aside(r.Why), awaitTrial().Words
}

// finishChange fits whichever of the two passwords the cluster has.
const finishChange = "Finish the change of password: " +
	"set the new one at that cluster, give it to all clients, and then remove the old one from client.password_file."

func awaitTrial() problem.Text {
	return problem.Say("Wait for the next trial, or run %s on that machine.", problem.Run("check"))
}

// Explain says what is wrong with a port that is not [Accepted].
func (p Port) Explain(cluster string) (cause, remedy string) {
	what := fmt.Sprintf("port %d of %s, to which listeners[%d] leads,", p.Number, cluster, p.Listener)
	if p.State == Failed {
		return what + " can't be used" + aside(p.Why),
			fmt.Sprintf("Correct listeners[%d].at, or let each broker listen at that port, on a host of its own.", p.Listener)
	}
	return what + " is not proven yet", awaitTrial().Words
}

func aside(why string) string {
	if why == "" {
		return ""
	}
	return " (" + why + ")"
}
