package control

import (
	"cmp"
	"context"
	"fmt"
	"regexp"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/timing"
	"github.com/lockstep-kafka/lockstep/internal/topics/deletenote"
	"github.com/lockstep-kafka/lockstep/internal/waves/wavenote"
)

// Selection selects the partitions of one mirror or of all mirrors. It takes topics by name, by an RE2 expression for
// the whole name, or all of them.
type Selection struct {
	Mirror string   `json:"mirror,omitempty"`
	Topics []string `json:"topics,omitempty"`
	Regex  string   `json:"regex,omitempty"`
	All    bool     `json:"all,omitempty"`
}

// Command returns a verb's command for the selection.
func (s Selection) Command(verb string) problem.Command {
	c := problem.Run(verb)
	if s.Mirror != "" {
		c = c.With("--mirror", s.Mirror)
	}
	c = c.Each("--topic", s.Topics...)
	if s.Regex != "" {
		c = c.With("--regex", s.Regex)
	}
	if s.All {
		c = c.With("--all")
	}
	return c
}

const maxTopics = 10_000

// matcher returns a function that reports whether a topic is selected. An empty selection means all topics, unless
// change is set, which makes it an error. A drill's stand-ins are selected only by name.
func (s Selection) matcher(change bool) (func(topic string) bool, error) {
	n := 0
	for _, given := range []bool{len(s.Topics) > 0, s.Regex != "", s.All} {
		if given {
			n++
		}
	}
	switch {
	case n > 1:
		return nil, &Error{
			Kind:   BadRequest,
			Cause:  "topics are selected in more than one way",
			Remedy: "give one of --topic (repeated), --regex, --all",
		}
	case n == 0 && change:
		return nil, &Error{Kind: BadRequest, Cause: "no topics are selected", Remedy: "give --topic (repeated), --regex or --all"}
	case len(s.Topics) > maxTopics:
		return nil, &Error{
			Kind:   BadRequest,
			Cause:  fmt.Sprintf("%d topics are too many in one request", len(s.Topics)),
			Remedy: "use --regex or --all",
		}
	case s.Regex != "":
		re, err := regexp.Compile("^(?:" + s.Regex + ")$")
		if err != nil {
			return nil, &Error{Kind: BadRequest, Cause: err.Error(), Remedy: "write an RE2 expression that matches whole topic names"}
		}
		return func(t string) bool { return !ledger.IsDrillTopic(t) && re.MatchString(t) }, nil
	case len(s.Topics) > 0:
		set := map[string]bool{}
		for _, t := range s.Topics {
			set[t] = true
		}
		return func(t string) bool { return set[t] }, nil
	}
	return func(t string) bool { return !ledger.IsDrillTopic(t) }, nil
}

// selected returns the partitions that a verb is to change. At two sites a failback also takes the topics that were never
// mirrored into this cluster, which only the other one's ledger names.
func (s *Service) selected(ctx context.Context, r Request) ([]*ledger.Partition, error) {
	if err := s.awaitLedger(ctx); err != nil {
		return nil, err
	}
	unknown := s.unknown(ctx, r)
	// Only a start takes over topics that the ledger lacks. If it names none, they are known only if there is a second site to ask.
	asksOtherSite := unknown != nil && len(r.Topics) == 0 && s.o.Left != nil
	if !asksOtherSite {
		found, err := s.find(r.Selection, true, unknown)
		takesOverAndDiscards := unknown != nil && r.DiscardLocal
		if err == nil && takesOverAndDiscards {
			// The leave to discard must also reach the partitions of the named topics that the ledger lacks.
			return s.withUnannounced(found, r.Topics, unknown)
		}
		return found, err
	}

	reading, cancel := context.WithTimeout(ctx, timing.Lease)
	defer cancel()
	left, err := s.o.Left(reading)
	if err != nil {
		return nil, &Error{
			Kind:   Unavailable,
			Cause:  "the source can't tell which topics have failed over to it, because " + err.Error(),
			Remedy: "mend the link between the sites, and run it again",
		}
	}
	return s.find(r.Selection, true, unknown, left...)
}

// withUnannounced adds the partitions that the ledger lacks of topics whose copies have not begun. An instance that dies
// while it takes a topic over leaves only some records, and its successor needs leave to discard for all.
func (s *Service) withUnannounced(
	found []*ledger.Partition,
	topics []string,
	unknown func(string) ([]*ledger.Partition, error),
) ([]*ledger.Partition, error) {
	for _, topic := range topics {
		if c := deletenote.CopyOf(s.o.View, topic); c.Records == 0 || c.Begun {
			continue
		}
		all, err := unknown(topic)
		if err != nil {
			return nil, err
		}
		found = append(found, slices.DeleteFunc(all, func(p *ledger.Partition) bool {
			return s.o.View.Partition(topic, p.Partition) != nil
		})...)
	}
	return found, nil
}

// find returns the selected partitions, sorted. If unknown is not nil, find asks it for the partitions of the topics that
// the ledger lacks, among the named ones and the further ones.
func (s *Service) find(
	sel Selection,
	change bool,
	unknown func(topic string) ([]*ledger.Partition, error),
	further ...string,
) ([]*ledger.Partition, error) {
	match, err := sel.matcher(change)
	if err != nil {
		return nil, err
	}
	if err := s.stale(); err != nil {
		return nil, err
	}

	var out []*ledger.Partition
	seen := map[string]bool{}
	all := s.o.View.All()
	belongs := s.belongingTo(sel.Mirror, all, change)
	for _, p := range all {
		if !match(p.Topic) || !belongs(p) {
			continue
		}
		out = append(out, p)
		seen[p.Topic] = true
	}
	if sel.Mirror != "" && !s.known(sel.Mirror) {
		return nil, Error{
			Kind:  NotFound,
			Cause: fmt.Sprintf("there is no mirror %q", sel.Mirror),
		}.Advise("%s shows the mirrors", problem.Run("list"))
	}

	for _, t := range slices.DeleteFunc(further, func(t string) bool { return seen[t] || !match(t) }) {
		ps, err := unknown(t)
		if err != nil {
			return nil, err
		}
		out = append(out, ps...)
	}
	for _, t := range sel.Topics {
		if !seen[t] && unknown != nil {
			ps, err := unknown(t)
			if err != nil {
				return nil, err
			}
			out = append(out, ps...)
			seen[t] = len(ps) > 0
		}
		if !seen[t] {
			return nil, s.notMirrored(t, sel.Mirror)
		}
	}

	if len(out) == 0 && change {
		return nil, Error{
			Kind:  NotFound,
			Cause: "no mirrored topic is selected",
		}.Advise("%s shows the mirrored topics", problem.Run("describe"))
	}
	return out, nil
}

// belongingTo returns the test for a mirror's partitions, or for all if the name is empty. change is set for a verb that changes
// partitions. The partitions of a topic go from a mirror to its wave one by one. Such a verb takes the whole topic meanwhile, because
// it would otherwise report success for a part.
func (s *Service) belongingTo(mirror string, all []*ledger.Partition, change bool) func(*ledger.Partition) bool {
	topics := map[string]bool{}
	for _, p := range all {
		if change && mirrorOf(p) == mirror {
			topics[p.Topic] = true
		}
	}
	return func(p *ledger.Partition) bool {
		if mirror == "" || mirrorOf(p) == mirror {
			return true
		}
		// topics has those of which some partition belongs to the mirror. Their other partitions count too if they may be on their
		// way: both names are parts of one mirror, their clients are on the same cluster, and neither is being switched.
		return topics[p.Topic] && wavenote.CanReassign(s.o.View, mirrorOf(p), mirror)
	}
}

// named fills in the one mirror of an installation at two sites.
func (s *Service) named(r Request) Request {
	declared := s.Declared()
	twoSites := s.o.Left != nil
	// A start may take over topics that the ledger lacks, and these need a mirror to belong to.
	startsWithoutMirror := r.Mirror == "" && r.Verb == Start
	if twoSites && startsWithoutMirror && len(declared) == 1 {
		r.Mirror = declared[0].Name
	}
	return r
}

// taker returns the mirror that a request lets take over a topic which the ledger lacks, or "". At two sites, a topic stays with its wave.
func (s *Service) taker(r Request, topic string) string {
	if s.o.Left == nil {
		return r.Mirror
	}
	if with := s.o.LeftWith(topic); r.Mirror == "" || with == "" || with == r.Mirror {
		return cmp.Or(with, r.Mirror)
	}
	return ""
}

func by(mirror string) string {
	if mirror == "" {
		return ""
	}
	return fmt.Sprintf(" by %q", mirror)
}

// known reports whether a mirror is declared here, or whether it or one of its waves has partitions.
func (s *Service) known(name string) bool {
	if slices.ContainsFunc(s.Declared(), func(m Mirror) bool { return m.Name == name }) {
		return true
	}
	return slices.ContainsFunc(s.o.View.All(), func(p *ledger.Partition) bool {
		return mirrorOf(p) == name || wavenote.MirrorOf(s.o.View, mirrorOf(p)) == name
	})
}

// mirrorOf is the partition's mirror, "" when its record can't be read.
func mirrorOf(p *ledger.Partition) string {
	if p.Record == nil {
		return ""
	}
	return p.Record.Mirror
}

func stateOf(p *ledger.Partition) ledger.State {
	switch {
	case p.Err != nil:
		return stateUnreadable
	case p.Record == nil:
		return epoch.StateUnknown
	}
	return cmp.Or(p.Record.State, "UNKNOWN")
}

// stateUnreadable stands for the state of a partition whose ledger entry can't
// be read.
const stateUnreadable ledger.State = "UNREADABLE"

func name(p *ledger.Partition) string { return partkey.Of(p.Topic, p.Partition).String() }

// staleWait is how long a verb that changes something waits for a ledger whose link may just have come back.
const staleWait = 3 * time.Second

// awaitLedger fails unless the view is fresh, or becomes so in a moment.
func (s *Service) awaitLedger(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, staleWait)
	defer cancel()
	for !s.o.View.Fresh() && !s.o.View.Gone() && backoff.Sleep(ctx, 20*time.Millisecond) {
	}
	return s.stale()
}

func (s *Service) stale() error {
	switch {
	case s.o.View.Fresh():
		return nil
	case s.o.View.Gone():
		return Error{Kind: Unavailable, Cause: "the ledger was deleted"}.Advise(
			"keep this instance running, and save its copy with %s", problem.Run("ledger export --output ledger.json"))
	}
	bringBack := problem.Say("bring it back, and run this again; if it is running, %s tests this instance's way there",
		problem.Run("check"))
	read := s.o.View.FreshAt()
	silence := time.Since(read)
	switch {
	case read.IsZero():
		return &Error{
			Kind:   Unavailable,
			Cause:  "the destination has not answered since this instance started, and this needs its ledger",
			Remedy: bringBack.Words,
			Named:  bringBack.Commands,
		}
	case silence > timing.ReportTTL:
		return &Error{
			Kind: Unavailable,
			Cause: fmt.Sprintf("the destination is down or cut off: it has not answered for %v, and this needs its ledger",
				silence.Round(time.Second)),
			Remedy: bringBack.Words,
			Named:  bringBack.Commands,
		}
	}
	return &Error{
		Kind:   Unavailable,
		Cause:  "this instance has not read the ledger to its end within the last seconds, so its answer could be out of date",
		Remedy: "look at /readyz, then run it again, or ask another instance",
	}
}
