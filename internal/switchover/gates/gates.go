// Package gates answers one question: can clients move from a mirror's source to
// its destination now?
//
// A gate says no only if the move would lose data, strand clients or can't finish.
// What can't be found out is never ok. The gates ask the clusters and the ledger,
// so that they also cover the partitions that other instances mirror.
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

// Ledger is the part of a [ledger.View] that the gates read.
type Ledger interface {
	ledger.Notes
	Fresh() bool
	All() []*ledger.Partition
	TopicIDs(topic string) ledger.TopicIDs
}

// Options holds what the gates look at. All fields but Orphan, Unfenced, Paired and Seats are required.
type Options struct {
	switchover.Clusters
	Config    *config.Mirror
	Listeners []config.Listener
	Ledger    Ledger
	Clients   Clients
	Parity    Parity
	// Orphan returns the note of a topic that the source has deleted, or nil. It may be nil itself.
	Orphan func(topic string) *deletenote.Deletion
	// Unfenced says that the clients have left the destination without a fence, so its topics may need an operator's failback.
	Unfenced bool
	// Paired says that the installation is at two sites, where members move to the destination's Seats.
	Paired bool
	Seats  seatnote.Book
	// ACLs compares the mirror's ACLs on both clusters.
	ACLs func(ctx context.Context, mirror string) (*control.ACLs, error)
	// Topics are those that this instance knows not to be mirrored.
	Topics []control.Topic
	// Groups returns the state of the offsets that this instance syncs.
	Groups func(keep func(mirror, group, topic string) bool) []control.Group
}

// askLimit bounds each of the two rounds of questions.
const askLimit = 5 * time.Second

// survey is one run of the gates.
type survey struct {
	Options
	src, dst *cluster
	offers   needs.Offers
	known    needs.Case // before this run
	progress verdict.Progress
	parts    []*ledger.Partition // those of the mirror's selected topics
	orphans  map[string]*deletenote.Deletion
	entries  map[string]*ledger.Partition // the same, by name
	refused  map[string]string            // why the mirror refuses a topic
	retired  map[string]bool              // those among them that were deleted here after a failover
	retried  map[string]bool              // the topics that the mirror could not look at for a reason that passes
}

// Run returns the gates in a fixed order. If a cluster does not answer, it returns
// only the gates about the clusters themselves.
func Run(ctx context.Context, o Options) []switchover.Gate {
	s := &survey{
		Options: o,
		src:     &cluster{name: "source", cl: o.Source, adm: kadm.NewClient(o.Source)},
		dst:     &cluster{name: "destination", cl: o.Destination, adm: kadm.NewClient(o.Destination)},
	}
	s.src.offer = &s.offers.Source
	s.dst.offer = &s.offers.Destination
	s.setOrphansAside()
	for _, p := range o.Ledger.All() {
		if s.Topic(p.Topic) && (p.Record == nil || p.Record.Mirror == o.Mirror) {
			s.parts = append(s.parts, p)
		}
	}
	s.index()
	s.progress = o.Progress()
	first := gatesOf(together(ctx, []check{{"source", s.source}, {"destination", s.destination}}))
	if slices.ContainsFunc(first, func(g switchover.Gate) bool { return g.Firm }) {
		return first
	}
	s.known = o.Clients.Case(o.Mirror)
	rest := together(ctx, []check{
		{needs.GateVersions, s.versions},
		{"partitions", s.partitions},
		{"lag", s.lag},
		{needs.GateTopics, s.otherTopics},
		{"topic ids", s.topicIDs},
		{"ports", s.ports},
		{"groups", s.groups},
		{needs.GateMembers, s.members},
		{"rebalance", s.rebalance},
		{"transactions", s.transactions},
		{needs.GateRights, s.rights},
		{needs.GateUsers, s.users},
		{"group configs", s.groupConfigs},
		{"quotas", s.quotas},
		{"tiered topics", s.tiering},
		{needs.GateSettings, s.settings},
		{needs.GateSafety, s.safety},
	})
	s.judgeClients(rest)
	return append(first, gatesOf(rest)...)
}

type check struct {
	name string
	look func(context.Context, *findings)
}

func together(ctx context.Context, gates []check) []*findings {
	ctx, cancel := transit.WithTimeout(ctx, askLimit)
	defer cancel()
	out := make([]*findings, len(gates))
	var wg sync.WaitGroup
	for i, g := range gates {
		out[i] = &findings{name: g.name, late: func() bool { return ctx.Err() != nil }}
		wg.Go(func() { g.look(ctx, out[i]) })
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

// findings collects what one gate finds.
type findings struct {
	switchover.Measures
	name           string
	late           func() bool // whether the time for questions is over
	well           string      // what the gate says if it finds nothing
	noes, warnings []problem.Problem
	named          problem.Commands // those that their sentences may name
	firm           bool
	passing        int      // how many of the noes end by themselves
	bad            []string // the partitions without which a forced switch goes on
	replaced       []string // see [switchover.Gate]
}

func (f *findings) no(cause, remedy string) {
	f.noes = append(f.noes, problem.Problem{Blocks: true, Cause: cause, Remedy: remedy})
}

// notYet is a no that ends by itself.
func (f *findings) notYet(cause, remedy string) {
	f.no(cause, remedy)
	f.passing++
}

// never is a no that --force does not pass.
func (f *findings) never(text, remedy string) {
	f.no(text, remedy)
	f.firm = true
}

func (f *findings) warn(cause, remedy string) {
	f.warnings = append(f.warnings, problem.Problem{Cause: cause, Remedy: remedy})
}

// unknown warns of a question that got no answer. Its remedy is for a refusal: a right can't mend a timeout.
func (f *findings) unknown(what string, err error, remedy string) {
	if f.late() || kconn.Name(err) == "timeout" || errors.Is(err, kerr.RequestTimedOut) {
		f.notKnown(what, fmt.Sprintf("it is not known %s, because the brokers did not answer within %v", what, askLimit),
			"check again when they are less busy")
		return
	}
	if kconn.Name(err) != "other" { // a connection has failed
		remedy = f.askCheck()
	}
	f.notKnown(what, fmt.Sprintf("it is not known %s (%v)", what, err), remedy)
}

// gate tells all findings, the gravest first.
func (f *findings) gate() switchover.Gate {
	found := slices.Concat(f.noes, f.warnings)
	if len(found) == 0 {
		return switchover.Gate{Name: f.name, Level: switchover.OK, Text: f.well, Measures: f.Measures}
	}
	g := switchover.GateOf(found...)
	g.Name = f.name
	g.Text = plain.Cause(g.Text)
	g.Firm = f.firm
	g.Broken = f.bad
	g.Measures = f.Measures
	g.Commands.Add(f.named.In(g.Text + g.Remedy)...)
	g.Passing = f.passing > 0 && f.passing == len(f.noes)
	g.Replaced = slices.Sorted(slices.Values(f.replaced))
	return g
}

func some(noun string, names []string) string { return problem.Counted(noun, names, 3) }

// quoted makes a name that a client has chosen safe to show.
func quoted(name string) string { return problem.Name(name, 200) }

func partitionName(topic string, partition int32) string {
	return partkey.Of(topic, partition).String()
}

// command suggests a verb for this mirror.
func (s *survey) command(f *findings, verb string, topics ...string) string {
	return f.named.Sprintf("%s", problem.Run(verb).Each("--topic", topics...).With("--mirror", s.Mirror))
}

func (f *findings) askCheck() string {
	return f.named.Sprintf("run %s, which tests addresses, logins and rights", problem.Run("check"))
}
