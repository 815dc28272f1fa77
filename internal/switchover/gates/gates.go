// Package gates checks whether clients can move from a mirror's source to its destination now.
//
// A gate refuses a switch only if the move would lose data, would leave clients unable to work, or could not finish. A gate that can't find
// something out never reports OK. The gates query the clusters and the ledger, so they also cover the partitions that other instances
// mirror.
package gates

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/lockstep-kafka/lockstep/internal/clients/needs"
	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/control"
	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/members/seatnote"
	"github.com/lockstep-kafka/lockstep/internal/network/transit"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/problem/plain"
	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/topics/deletenote"
)

// Ledger is the read-only access to the destination's ledger that the gates need. [ledger.View] implements it.
type Ledger interface {
	ledger.Notes
	Fresh() bool
	All() []*ledger.Partition
	TopicIDs(topic string) ledger.TopicIDs
}

// Options is the input for one run of the gates: the mirror's clusters, its configuration and its current status. All fields but Orphan,
// Unfenced, TwoSites and Seats are required.
type Options struct {
	switchover.Clusters
	Config    *config.Mirror
	Listeners []config.Listener
	Ledger    Ledger
	Clients   ClientNeeds
	Comparer  Comparer
	// Orphan returns the ledger's entry about a topic that the source has deleted, or nil for any other topic. The field may be nil.
	Orphan func(topic string) *deletenote.Deletion
	// Unfenced means that the clients used the destination earlier, and left it without a planned switch. Its topics may then have diverged
	// records, and are mirrored again only after an operator's failback.
	Unfenced bool
	// TwoSites means that the installation is at two sites. Group members then take over seats on the destination. The field Seats lists
	// these seats.
	TwoSites bool
	Seats    seatnote.Reader
	// ACLs compares the mirror's ACLs on both clusters.
	ACLs func(ctx context.Context, mirror string) (*control.ACLDiff, error)
	// Topics lists the topics that, as far as this instance knows, are not being mirrored.
	Topics []control.UnmirroredTopic
	// Groups returns the status of the groups' offsets that this instance copies.
	Groups func(keep func(mirror, group, topic string) bool) []control.Group
}

// roundTimeout limits each of the two rounds in which the gates run: first the probes of the clusters, and then all other gates.
const roundTimeout = 5 * time.Second

// checker is one run of all checks before a mirror's switch (the gates). It holds the data that the gates share, and has a method for each
// gate.
type checker struct {
	Options
	src, dst *cluster
	offers   needs.Offers
	known    needs.Input // the clients' needs and what the clusters support, as known before this run
	progress verdict.Progress
	parts    []*ledger.Partition // the partitions of the topics that the mirror selects
	orphans  map[string]*deletenote.Deletion
	entries  map[string]*ledger.Partition // the elements of parts, by partition name
	refused  map[string]string            // for each topic that the mirror refuses, the reason
	// retired has the topics that are no longer mirrored, because their copy was deleted on the destination after a failover. They are in
	// the map refused too.
	retired map[string]bool
	retried map[string]bool // the topics that the mirror could not examine because of a temporary error
}

// Run runs the gates, and returns their results in a fixed order. If a cluster does not respond, Run returns only the two gates that probe
// the clusters.
func Run(ctx context.Context, o Options) []switchover.Gate {
	s := &checker{
		Options: o,
		src:     &cluster{name: "source", cl: o.Source, adm: kadm.NewClient(o.Source)},
		dst:     &cluster{name: "destination", cl: o.Destination, adm: kadm.NewClient(o.Destination)},
	}
	s.src.offer = &s.offers.Source
	s.dst.offer = &s.offers.Destination
	s.excludeDeletedTopics()
	for _, p := range o.Ledger.All() {
		if s.Topic(p.Topic) && (p.Record == nil || p.Record.Mirror == o.Mirror) {
			s.parts = append(s.parts, p)
		}
	}
	s.index()
	s.progress = o.Progress()
	first := gatesOf(runConcurrently(ctx, []check{{"source", s.checkSource}, {"destination", s.checkDestination}}))
	if slices.ContainsFunc(first, func(g switchover.Gate) bool { return g.Unforceable }) {
		return first
	}
	s.known = o.Clients.Input(o.Mirror)
	rest := runConcurrently(ctx, []check{
		{needs.GateVersions, s.checkVersions},
		{"partitions", s.checkPartitions},
		{"lag", s.checkLag},
		{needs.GateTopics, s.checkOtherTopics},
		{"topic ids", s.checkTopicIDs},
		{"ports", s.checkPorts},
		{"groups", s.checkGroups},
		{needs.GateMembers, s.checkMembers},
		{"rebalance", s.checkRebalanceDelay},
		{"transactions", s.checkTransactions},
		{needs.GateRights, s.checkRights},
		{needs.GateUsers, s.checkUsers},
		{"group configs", s.checkGroupConfigs},
		{"quotas", s.checkQuotas},
		{"tiered topics", s.checkTiering},
		{needs.GateSettings, s.checkSettings},
		{needs.GateSafety, s.checkSafety},
	})
	s.checkClientNeeds(rest)
	return append(first, gatesOf(rest)...)
}

// check is the definition of one gate: its name, and the function that runs it.
type check struct {
	name string
	run  func(context.Context, *findings)
}

func runConcurrently(ctx context.Context, gates []check) []*findings {
	ctx, cancel := transit.WithTimeout(ctx, roundTimeout)
	defer cancel()
	out := make([]*findings, len(gates))
	var wg sync.WaitGroup
	for i, g := range gates {
		out[i] = &findings{name: g.name, timedOut: func() bool { return ctx.Err() != nil }}
		wg.Go(func() { g.run(ctx, out[i]) })
	}
	wg.Wait()
	return out
}

func gatesOf(all []*findings) (gates []switchover.Gate) {
	for _, f := range all {
		gates = append(gates, f.gate())
	}
	return gates
}

// findings collects the refusals, warnings and measurements of one gate while the gate runs. It is then turned into the gate's result.
type findings struct {
	switchover.Measurements
	name               string
	timedOut           func() bool // reports whether the round's time limit has passed
	okText             string      // the gate's text if there is no refusal and no warning
	refusals, warnings []problem.Problem
	commands           problem.Commands // the commands that the refusals and warnings may suggest
	unforceable        bool
	transient          int      // the number of refusals whose cause ends by itself
	broken             []string // the partitions that a forced switch doesn't wait for
	replaced           []string // the re-created topics that the gate warns of
}

func (f *findings) refuse(cause, remedy string) {
	f.refusals = append(f.refusals, problem.Problem{Blocks: true, Cause: cause, Remedy: remedy})
}

// refuseForNow adds a refusal whose cause ends by itself.
func (f *findings) refuseForNow(cause, remedy string) {
	f.refuse(cause, remedy)
	f.transient++
}

// refuseEvenForced adds a refusal that --force does not override.
func (f *findings) refuseEvenForced(text, remedy string) {
	f.refuse(text, remedy)
	f.unforceable = true
}

func (f *findings) warn(cause, remedy string) {
	f.warnings = append(f.warnings, problem.Problem{Cause: cause, Remedy: remedy})
}

// requestFailed adds a warning that something is unknown because a request has failed. The given remedy usually suggests granting a right,
// which would not help after a timeout or a failed connection. In these cases, the warning advises checking again, or running `lockstep
// check`.
func (f *findings) requestFailed(what string, err error, remedy string) {
	if f.timedOut() || kconn.Name(err) == "timeout" || errors.Is(err, kerr.RequestTimedOut) {
		f.notKnown(what, fmt.Sprintf("it is not known %s, because the brokers did not answer within %v", what, roundTimeout),
			"check again when they are less busy")
		return
	}
	if kconn.Name(err) != "other" { // a connection has failed
		remedy = f.suggestCheck()
	}
	f.notKnown(what, fmt.Sprintf("it is not known %s (%v)", what, err), remedy)
}

// gate turns the findings into the gate's result, with the refusals before the warnings.
func (f *findings) gate() switchover.Gate {
	found := slices.Concat(f.refusals, f.warnings)
	if len(found) == 0 {
		return switchover.Gate{Name: f.name, Level: switchover.OK, Text: f.okText, Measurements: f.Measurements}
	}
	g := switchover.GateOf(found...)
	g.Name = f.name
	g.Text = plain.Cause(g.Text)
	g.Unforceable = f.unforceable
	g.Broken = f.broken
	g.Measurements = f.Measurements
	g.Commands.Add(f.commands.In(g.Text + g.Remedy)...)
	g.Transient = f.transient > 0 && f.transient == len(f.refusals)
	g.Replaced = slices.Sorted(slices.Values(f.replaced))
	return g
}

func some(noun string, names []string) string { return problem.ListCounted(noun, names, 3) }

// quoted makes a name that a client has chosen safe to show.
func quoted(name string) string { return problem.Name(name, 200) }

func partitionName(topic string, partition int32) string {
	return partkey.Of(topic, partition).String()
}

// command formats a Lockstep command for this mirror, to be suggested in a remedy.
func (s *checker) command(f *findings, verb string, topics ...string) string {
	return f.commands.Sprintf("%s", problem.Run(verb).Each("--topic", topics...).With("--mirror", s.Mirror))
}

func (f *findings) suggestCheck() string {
	return f.commands.Sprintf("run %s, which tests addresses, logins and rights", problem.Run("check"))
}
