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

// Selection specifies the topics to which an operator's request applies, within one mirror or across all mirrors. It selects topics by
// name, by an RE2 expression that must match the whole name, or all at once.
type Selection struct {
	Mirror string   `json:"mirror,omitempty"`
	Topics []string `json:"topics,omitempty"`
	Regex  string   `json:"regex,omitempty"`
	All    bool     `json:"all,omitempty"`
}

// Command returns the command line that runs the subcommand verb, such as "failover", for the selected topics.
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

// matcher returns a function that reports whether a topic is selected. change is true for a request that changes partitions. An empty
// selection is an error for such a request, and otherwise selects all topics. A drill's stand-in topics can be selected only by name.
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

// selectPartitions returns the partitions that the request is to change.
//
// A failback may also cover topics that this cluster's ledger doesn't contain, because they began on this cluster and have only ever been
// mirrored out of it. In an installation with two sites, selectPartitions finds these topics in the other cluster's ledger.
func (s *Service) selectPartitions(ctx context.Context, r Request) ([]*ledger.Partition, error) {
	if err := s.awaitLedger(ctx); err != nil {
		return nil, err
	}
	lookup := s.unregisteredLookup(ctx, r)
	// Only a failback can begin to mirror into an existing topic that is not in the ledger. If the failback names no topics, such topics
	// can be found only in the other cluster's ledger, which requires an installation with two sites.
	readsOtherLedger := lookup != nil && len(r.Topics) == 0 && s.o.FailedOverTopics != nil
	if !readsOtherLedger {
		found, err := s.find(r.Selection, true, lookup)
		takesOverAndDiscards := lookup != nil && r.DiscardLocal
		if err == nil && takesOverAndDiscards {
			// --discard-local must also apply to those partitions of the named topics that are not in the ledger.
			return s.withUnregistered(found, r.Topics, lookup)
		}
		return found, err
	}

	reading, cancel := context.WithTimeout(ctx, timing.Lease)
	defer cancel()
	failedOver, err := s.o.FailedOverTopics(reading)
	if err != nil {
		return nil, &Error{
			Kind:   Unavailable,
			Cause:  "the source can't tell which topics have failed over to it, because " + err.Error(),
			Remedy: "mend the link between the sites, and run it again",
		}
	}
	return s.find(r.Selection, true, lookup, failedOver...)
}

// withUnregistered completes the selection of a `failback --discard-local`. If an instance died while it was registering a topic, the
// ledger has only some of the topic's partitions. The next instance needs --discard-local for the remaining partitions too, to truncate the
// records that the source lacks. So withUnregistered adds these partitions, for each named topic whose copying has not begun.
func (s *Service) withUnregistered(
	found []*ledger.Partition,
	topics []string,
	lookup func(string) ([]*ledger.Partition, error),
) ([]*ledger.Partition, error) {
	for _, topic := range topics {
		if c := deletenote.CopyOf(s.o.View, topic); c.Records == 0 || c.Begun {
			continue
		}
		all, err := lookup(topic)
		if err != nil {
			return nil, err
		}
		found = append(found, slices.DeleteFunc(all, func(p *ledger.Partition) bool {
			return s.o.View.Partition(topic, p.Partition) != nil
		})...)
	}
	return found, nil
}

// find returns the selected partitions, sorted. If lookup is not nil, the result can also include topics that are not in the ledger, whose
// partitions lookup supplies. The candidates are the topics that sel names, and the topics in the last argument that match sel.
func (s *Service) find(
	sel Selection,
	change bool,
	lookup func(topic string) ([]*ledger.Partition, error),
	further ...string,
) ([]*ledger.Partition, error) {
	match, err := sel.matcher(change)
	if err != nil {
		return nil, err
	}
	if err := s.checkLedgerFresh(); err != nil {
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
		if len(sel.Topics) == 0 && deletenote.StaysBehind(s.o.View, p) {
			continue // Only a request that names a deleted topic applies to its hidden copy.
		}
		out = append(out, p)
		seen[p.Topic] = true
	}
	if sel.Mirror != "" && !s.mirrorExists(sel.Mirror) {
		return nil, Error{
			Kind:  NotFound,
			Cause: fmt.Sprintf("there is no mirror %q", sel.Mirror),
		}.Advise("%s shows the mirrors", problem.Run("list"))
	}

	for _, t := range slices.DeleteFunc(further, func(t string) bool { return seen[t] || !match(t) }) {
		ps, err := lookup(t)
		if err != nil {
			return nil, err
		}
		out = append(out, ps...)
	}
	for _, t := range sel.Topics {
		if !seen[t] && lookup != nil {
			ps, err := lookup(t)
			if err != nil {
				return nil, err
			}
			out = append(out, ps...)
			seen[t] = len(ps) > 0
		}
		if !seen[t] {
			return nil, s.notMirroredError(t, sel.Mirror)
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

// belongingTo returns a function that reports whether a partition belongs to the mirror. If mirror is "", every partition matches.
//
// change is true for a request that changes partitions. When a topic is reassigned from a mirror to a wave, its partitions move one by one.
// With change, all partitions of such a topic match, because the request would otherwise report success for only a part of the topic.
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
		// The partition is assigned to a different wave or mirror from the requested one. It still matches if its topic may be halfway
		// through a reassignment between the two. In that case another partition of the topic has the requested assignment, and a
		// reassignment is allowed. That means that both are parts of one mirror, their clients use the same cluster, and no switch is under
		// way.
		return topics[p.Topic] && wavenote.CanReassign(s.o.View, mirrorOf(p), mirror)
	}
}

// withDefaultMirror fills in the mirror of a failback request that names none, if the installation has two sites and only one mirror.
func (s *Service) withDefaultMirror(r Request) Request {
	declared := s.DeclaredMirrors()
	twoSites := s.o.FailedOverTopics != nil
	// A failback may cover topics that have never been mirrored into this cluster. The ledger has no mirror for these topics, so the
	// request must supply one.
	failbackWithoutMirror := r.Mirror == "" && r.Verb == Failback
	if twoSites && failbackWithoutMirror && len(declared) == 1 {
		r.Mirror = declared[0].Name
	}
	return r
}

// adoptingMirror chooses the mirror or wave for a failback's topic that exists on the destination but is not in the ledger. It returns ""
// if there is none.
//
// Normally the request names the mirror. In an installation with two sites, the topic must return to the mirror or wave that it belonged to
// at its failover. If the request names a different one, the result is "".
func (s *Service) adoptingMirror(r Request, topic string) string {
	if s.o.FailedOverTopics == nil {
		return r.Mirror
	}
	if with := s.o.FailoverMirror(topic); r.Mirror == "" || with == "" || with == r.Mirror {
		return cmp.Or(with, r.Mirror)
	}
	return ""
}

func byMirror(mirror string) string {
	if mirror == "" {
		return ""
	}
	return fmt.Sprintf(" by %q", mirror)
}

// mirrorExists reports whether a mirror is in this instance's configuration, or whether the ledger has partitions of the mirror or of one
// of its waves.
func (s *Service) mirrorExists(name string) bool {
	if slices.ContainsFunc(s.DeclaredMirrors(), func(m Mirror) bool { return m.Name == name }) {
		return true
	}
	return slices.ContainsFunc(s.o.View.All(), func(p *ledger.Partition) bool {
		return mirrorOf(p) == name || wavenote.MirrorOf(s.o.View, mirrorOf(p)) == name
	})
}

// mirrorOf returns the name of the partition's mirror, or "" if the partition's ledger entry is missing or unreadable.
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

// stateUnreadable is the state that is reported for a partition whose ledger entry can't be read.
const stateUnreadable ledger.State = "UNREADABLE"

func partitionName(p *ledger.Partition) string { return partkey.Of(p.Topic, p.Partition).String() }

// staleWait is how long a request that changes something waits for the instance's copy of the ledger to become up to date. The link to the
// ledger's cluster may have only just come back.
const staleWait = 3 * time.Second

// awaitLedger waits briefly for the instance's copy of the ledger to be up to date, and returns an error if the copy stays out of date.
func (s *Service) awaitLedger(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, staleWait)
	defer cancel()
	for !s.o.View.Fresh() && !s.o.View.Gone() && backoff.Sleep(ctx, 20*time.Millisecond) {
	}
	return s.checkLedgerFresh()
}

func (s *Service) checkLedgerFresh() error {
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
