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

// Route describes how one of Lockstep's listeners connects its clients to one cluster: whether it swaps their logins, which broker port it
// uses, and with which TLS identity.
type Route struct {
	Swap     bool   `json:"swap,omitempty"` // Lockstep verifies the clients' credentials, and logs in on their behalf.
	Port     int    `json:"port,omitempty"` // the brokers' port; 0 means the port that Lockstep uses itself
	TLS      bool   `json:"-"`
	Identity bool   `json:"-"` // the brokers see the subject of each client's certificate
	Subject  string `json:"-"` // the certificate subject that the brokers see for all clients, if Identity is false; may be empty
}

// Routes describes how each of Lockstep's listeners connects its clients to each of the two clusters. It is indexed by listener and then by
// cluster. It is nil in the default setup, in which no listener swaps logins or is configured with a different broker port.
type Routes [][2]Route

// Index returns the index of the listener that a login uses. If that listener has been removed, Index returns 0, for the first listener.
func (w Routes) Index(l Login) int {
	if l.Listener < 0 || l.Listener >= len(w) {
		return 0
	}
	return l.Listener
}

func (w Routes) of(l Login) (both [2]Route) {
	if len(w) > 0 {
		both = w[w.Index(l)]
	}
	return both
}

func swapsLogins(both [2]Route) bool { return both[0].Swap || both[1].Swap }

// Swap reports whether any listener swaps logins at either cluster.
func (w Routes) Swap() bool { return slices.ContainsFunc(w, swapsLogins) }

// Pass reports whether some listener passes its clients' logins through to both clusters.
func (w Routes) Pass() bool {
	return len(w) == 0 || slices.ContainsFunc(w, func(both [2]Route) bool { return !swapsLogins(both) })
}

// Claim returns the fields of a login that are used to find its entry in the users file. If the login uses SASL, Claim drops the
// certificate's subject.
func (l Login) Claim() Login {
	if l.Mechanism != "" {
		l.Subject = ""
	}
	return l
}

// verifiable reports whether Lockstep could look up the login in n in its users file. That file has the passwords and certificate subjects
// with which Lockstep verifies clients itself. A login without SASL must have a certificate's subject. A SASL login must include the user's
// name, which only the kind LogsIn has.
func (n Need) verifiable() bool {
	if n.Mechanism == "" {
		return n.Kind == Connects && n.Subject != ""
	}
	if n.Kind != LogsIn || n.User == "" {
		return false // Without the user's name, which some mechanisms hide, no entry can be looked up.
	}

	// The users file has passwords, and only SCRAM and PLAIN use a password.
	return n.SCRAM() || n.Mechanism == "PLAIN"
}

// Logins returns a copy of s that has only the rows about logins.
func (s Observations) Logins() Observations {
	s.Rows = filterRows(s.Rows, func(r Row) bool { return r.Kind.isLogin() })
	return s
}

// Claims adds to the set "into" the logins that clients have used successfully at a listener that swaps logins. Each instance must test
// these logins with the credentials from the users file. The logins are added in the form of [Login.Claim].
func (s Observations) Claims(w Routes, now time.Time, into map[Login]bool) {
	for _, r := range s.Rows {
		if !r.verifiable() || !r.acceptedFromClient() {
			continue // The users file can't have this login, or no client is known to have logged in with it successfully.
		}

		// The users file matters only at a listener that swaps logins. Ignore a login that was last used more than 35 days ago
		// (waves.Memory).
		if swapsLogins(w.of(r.Login)) && now.Sub(r.Last) <= waves.Memory {
			into[r.Claim()] = true
		}
	}
}

// Current returns a copy of s that has only the logins, API versions and other things that clients still rely on. Only these can forbid a
// switch. Current omits old observations, and anything that the clients have since replaced, such as an API version after an upgrade.
func (s Observations) Current(now time.Time) Observations {
	s.Rows = filterRows(s.Rows, newJudge(Input{Now: now, Seen: s}).isCurrent)
	return s
}

// Entries looks up principals in the users file. That file lists the users whose logins Lockstep swaps, with each user's account on each
// cluster.
type Entries interface {
	// Principal returns the principal of a login's user in the given cluster's ACLs, or "" if the users file doesn't determine the
	// principal.
	Principal(l Login, side epoch.Side) string
	// Principals returns the principals, on the given cluster, of all users in the users file.
	Principals(side epoch.Side) map[string]bool
}

// State is the result of an instance's test of a login or a broker port at one cluster, such as accepted, failed or pending. The values are
// stored in the ledger.
type State string

// These are the values of [State].
const (
	Accepted       State = "accepted"
	PartlyAccepted State = "partly" // The users file has two passwords for the user, and the cluster accepts only one.
	Failed         State = "failed"
	Missing        State = "missing" // the users file has no entry
	Unsafe         State = "unsafe"  // The login is not tested, because a test would send its secret over a less secure connection.
	Pending        State = "pending" // The test has not run yet, or has got no response.
)

// Result is the result of a test login at one cluster. It says whether the login worked, the reason for a failure, and whether real clients
// use the login. Logins with an equal Result are grouped into one [Outcome].
type Result struct {
	Side  epoch.Side `json:"side"`
	Swap  bool       `json:"swap,omitempty"` // The test used the credentials that Lockstep swaps in, and not the client's own.
	State State      `json:"state"`
	Why   string     `json:"why,omitempty"`
	Seen  bool       `json:"seen,omitempty"` // A front has observed clients that use the login.
	Felt  bool       `json:"felt,omitempty"` // The login has recently failed for a real client too.
}

// Outcome summarises a set of logins that an instance has tested at one cluster, all with the same result. It has that result, the number
// of logins, and a few user names for messages.
type Outcome struct {
	Result
	Count int      `json:"count"`
	Names []string `json:"names,omitempty"` // the names of the first few users
	// Marks identifies the logins in this outcome, so that a login that the instance has not tested doesn't count as accepted. It lists
	// only the logins that real clients have used at a front. It is a sorted concatenation of short hashes, one for each login. User names
	// and certificate subjects can be long, but with hashes 10,000 logins fit into a ledger note.
	Marks string `json:"marks,omitempty"`
}

// Port is the result of testing whether the brokers can be used at a certain port. By default, Lockstep connects clients to the same broker
// port that it uses for its own requests. A listener's config key "at" can name a different broker port, which then needs this test.
type Port struct {
	Side     epoch.Side `json:"side"`
	Listener int        `json:"listener"`
	Number   int        `json:"number"`
	State    State      `json:"state"`
	Why      string     `json:"why,omitempty"`
}

// LoginReport is one instance's report on whether the logins in its users file, and the broker ports of its listeners, work at each
// cluster. The instance stores the report in the ledger for the checks before a switch. The report contains no secret, and no hash of a
// secret.
type LoginReport struct {
	Instance string `json:"-"`
	Untold   bool   `json:"-"` // The instance is running, but has not stored a report in the ledger yet.

	Ways     Routes    `json:"ways"`
	Ports    []Port    `json:"ports,omitempty"`
	Outcomes []Outcome `json:"outcomes,omitempty"`
	// Asked shows how recent the results are. The instances can be requested to repeat their test logins, and Asked is the time of the
	// latest request that this instance has completed.
	Asked time.Time `json:"asked,omitzero"`

	Broken string    `json:"broken,omitempty"` // the error, if the instance's users file or a file that it refers to is broken
	Digest string    `json:"digest,omitempty"` // a hash of the names and principals in the users file
	Since  time.Time `json:"since,omitzero"`   // when Digest last changed
}

// Of returns a copy of the report with Instance set. If p is nil, Of returns an empty report. p is nil for an instance that has nothing to
// test: no swapped logins, and no specially configured broker ports.
func (p *LoginReport) Of(instance string) LoginReport {
	named := *cmp.Or(p, &LoginReport{})
	named.Instance = instance
	return named
}

// These limits keep a LoginReport below half of the maximum size of a ledger note.
const (
	hashLen    = 8
	maxHashes  = 40_000
	maxResults = 30
	maxNames   = 5
)

func loginHash(l Login) string {
	sum := sha256.Sum256(fmt.Appendf(nil, "%d %q %q %q", l.Listener, l.Mechanism, l.User, l.Claim().Subject))
	return base64.RawURLEncoding.EncodeToString(sum[:])[:hashLen]
}

// Tally groups the results of single test logins into a bounded list of [Outcome] values, for an instance's report in the ledger. The zero
// value is ready for use.
type Tally struct {
	outcomes  []Outcome
	hashes    [][]string
	hashCount int
}

// Add adds the result of one test login.
func (t *Tally) Add(l Login, r Result) {
	same := func(o Outcome) bool { return o.Result == r }
	if len(t.outcomes) >= maxResults && !slices.ContainsFunc(t.outcomes, same) {
		r.Why = ""
	}
	i := slices.IndexFunc(t.outcomes, same)
	if i < 0 {
		i = len(t.outcomes)
		t.outcomes = append(t.outcomes, Outcome{Result: r})
		t.hashes = append(t.hashes, nil)
	}
	o := &t.outcomes[i]
	o.Count++
	if r.State != Accepted && len(o.Names) < maxNames {
		o.Names = append(o.Names, quoted(cmp.Or(l.User, l.Subject)))
	}
	if r.Seen && t.hashCount < maxHashes {
		t.hashes[i] = append(t.hashes[i], loginHash(l))
		t.hashCount++
	}
}

// Outcomes returns the added logins, grouped by result.
func (t *Tally) Outcomes() []Outcome {
	for i := range t.outcomes {
		t.outcomes[i].Marks = strings.Join(sorted(t.hashes[i]), "")
	}
	return t.outcomes
}

// resultOf returns the instance's result for the login with the given hash at one cluster, and the reason for the result. It returns
// Pending if the report doesn't have the login.
func (p *LoginReport) resultOf(hash string, side epoch.Side) (State, string) {
	for _, o := range p.Outcomes {
		if o.Side == side && o.has(hash) {
			return o.State, o.Why
		}
	}
	return Pending, ""
}

// failedForClient reports whether a login has recently failed at the given cluster for a real client of the instance.
func (p *LoginReport) failedForClient(l Login, side epoch.Side) bool {
	return slices.ContainsFunc(p.Outcomes, func(o Outcome) bool { return o.Felt && o.Side == side && o.has(loginHash(l)) })
}

func (o Outcome) has(hash string) bool {
	_, found := sort.Find(len(o.Marks)/hashLen, func(i int) int { return cmp.Compare(hash, o.Marks[i*hashLen:][:hashLen]) })
	return found
}

func (o Outcome) describeUsers() string {
	if o.Count > len(o.Names) {
		return fmt.Sprintf("%d users (%s and %d more)", o.Count, strings.Join(o.Names, ", "), o.Count-len(o.Names))
	}
	return countAndList("user", o.Names)
}

// Explain says what is wrong with the logins of an outcome that is not [Accepted].
func (o Outcome) Explain(cluster string) problem.Problem {
	return o.explain(o.describeUsers(), cluster)
}

func (r Result) explain(users, cluster string) problem.Problem {
	what := "the password that the users file has for " + users
	if r.Swap {
		what = "the login that Lockstep makes for " + users
	}
	var p problem.Problem
	switch {
	case r.State == Missing:
		p.Cause = "the users file has no entry for " + users
		p.Remedy = "Add an entry for each user."
	case r.State == Failed && r.Swap:
		p.Cause = what + " fails at " + cluster + inParentheses(r.Why)
		p.Remedy = "Correct each user's sasl in the users file, or its account at that cluster."
	case r.State == Failed:
		p.Cause = what + " fails at " + cluster + inParentheses(r.Why)
		p.Remedy = "Give both client.password_file and that cluster the password that the clients have."
	case r.State == PartlyAccepted:
		p.Cause = cluster + " accepts only one of the two passwords that the users file has for " + users
		p.Remedy = finishChange
	case r.State == Unsafe:
		p.Cause = what + " is not tried at " + cluster
		p.Remedy = "Try it yourself, because Lockstep sends it only to brokers whose certificate it verifies."
	default:
		p.Cause = what + " is not proven at " + cluster + " yet" + inParentheses(r.Why)
		p.Remedy = awaitTrialAdvice().Words
	}
	return p
}

// finishChange is the advice for an unfinished change of password. The text fits whether the cluster has the old password or the new one.
const finishChange = "Finish the change of password: " +
	"set the new one at that cluster, give it to all clients, and then remove the old one from client.password_file."

func awaitTrialAdvice() problem.Text {
	return problem.Say("Wait for the next trial, or run %s on that machine.", problem.Run("check"))
}

// Explain says what is wrong with a port that is not [Accepted].
func (p Port) Explain(cluster string) problem.Problem {
	what := fmt.Sprintf("port %d of %s, to which listeners[%d] leads,", p.Number, cluster, p.Listener)
	if p.State == Failed {
		return problem.Problem{
			Cause:  what + " can't be used" + inParentheses(p.Why),
			Remedy: fmt.Sprintf("Correct listeners[%d].at, or let each broker listen at that port, on a host of its own.", p.Listener),
		}
	}
	return problem.Problem{Cause: what + " is not proven yet", Remedy: awaitTrialAdvice().Words}
}

func inParentheses(why string) string {
	if why == "" {
		return ""
	}
	return " (" + why + ")"
}
