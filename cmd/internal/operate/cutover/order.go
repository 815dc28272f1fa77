package cutover

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/ledger/wavenote"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/waves"
)

// conflictsNamed bounds the clients that one gate names.
const conflictsNamed = 3

// orderGates says whether a mirror's clients can move while those of its siblings stay where they are.
func (s *Service) orderGates(r Request) []Gate {
	f := s.families()
	if len(f.siblings(r.Mirror)) == 0 || r.SourceLost {
		return nil
	}
	seen, now := s.seen(), time.Now()
	e := s.estate(f, r.Mirror, seen.Uses)
	var recent, old []waves.Conflict
	for _, c := range e.Conflicts(r.Mirror) {
		if now.Sub(c.Last) < waves.Recent {
			recent = append(recent, c)
		} else {
			old = append(old, c)
		}
	}
	found := slices.Concat(s.unwatched(f, r.Mirror), s.conflicts(r, recent, true), s.stuckInputs(r, e), s.conflicts(r, old, false))
	if now.Sub(seen.Missed) < waves.Recent {
		found = append(found, problem.Problem{
			Cause:  fmt.Sprintf("the fronts have missed some of what their clients do, because an instance keeps at most %d uses of names", waves.MostUses),
			Remedy: "check the order yourself; a client that is on the wrong side gets an error",
		})
	}
	if len(found) == 0 {
		return []Gate{{Name: "order", Level: OK, Text: "no client is parted from what it writes or reads, " + watched(seen.Since, now)}}
	}
	g := GateOf(found...)
	g.Name = "order"
	return []Gate{g}
}

func watched(since, now time.Time) string {
	if since.IsZero() {
		return "but no front has watched yet"
	}
	return "as far as the fronts have seen in " + now.Sub(since).Round(time.Second).String()
}

// unwatched finds the fronts that would neither close the source nor tell of their clients.
func (s *Service) unwatched(f families, mirror string) []problem.Problem {
	ids := map[string]bool{}
	for _, name := range append(f.siblings(mirror), mirror) {
		for id, m := range s.o.View.Members(name) {
			if i := s.instance(id); m.Front && id != s.o.ID && i != nil && time.Now().Before(i.Lease) && !wavenote.Watches(s.o.View, i) {
				ids[id] = true
			}
		}
	}
	if len(ids) == 0 {
		return nil
	}
	return []problem.Problem{{
		Blocks: true, Cause: "instance " + some(slices.Sorted(maps.Keys(ids))) + " has not told what its clients write and read",
		Remedy: "check again in a moment, and upgrade it if it runs an earlier release",
	}}
}

func (s *Service) conflicts(r Request, all []waves.Conflict, blocks bool) (found []problem.Problem) {
	all = slices.CompactFunc(all, func(a, b waves.Conflict) bool { return a.ID == b.ID })
	for _, c := range all[:min(len(all), conflictsNamed)] {
		p := problem.Problem{Blocks: blocks, Cause: describeConflict(c), Remedy: s.mend(r, c)}
		if !blocks {
			p.Cause += fmt.Sprintf(", last seen %s ago", plural.Of(int64(time.Since(c.Last)/(24*time.Hour)), "day"))
		}
		found = append(found, p)
	}
	if more := len(all) - conflictsNamed; more > 0 {
		found[len(found)-1].Cause += fmt.Sprintf(" (and %s more)", plural.Of(more, "client"))
	}
	return found
}

func clientName(c waves.Client) string { return "client " + quote(c.ID) + " at " + c.Host }

func describeConflict(c waves.Conflict) string {
	who := clientName(c.Client) + " of mirror " + c.Mirror
	switch {
	case c.Kind == waves.Writes:
		return fmt.Sprintf("%s writes to topic %s of mirror %s", who, c.Name, c.Other)
	case c.Kind.Reading():
		return fmt.Sprintf("%s reads topic %s of mirror %s", who, c.Name, c.Other)
	case c.With == waves.Client{}:
		return fmt.Sprintf("%s uses group %s of mirror %s", who, quote(c.Name), c.Other)
	case c.Kind == waves.Joins:
		return fmt.Sprintf("group %s would be split between %s and %s of mirror %s", quote(c.Name), who, clientName(c.With), c.Other)
	}
	return fmt.Sprintf("transactional id %s would be split between %s and %s of mirror %s", quote(c.Name), who, clientName(c.With), c.Other)
}

func (s *Service) mend(r Request, c waves.Conflict) string {
	join := "give that client the address of the front of " + c.Other
	switch sel := s.selection(c.Other); {
	case sel == nil || sel.Mirror() != c.Front:
	case s.isWave(c.Other):
		join = "add that client to wave " + c.Other
	case c.Kind == waves.Writes:
		join = "add that topic to wave " + c.Mirror
	default:
		join = "take that client out of wave " + c.Mirror
	}
	switch {
	case !c.Kind.Reading():
		return join
	case r.Back:
		return "go back in reverse order, first with " + s.towards(c.Other, epoch.SideSource).Hint()
	}
	return "move the readers first with " + s.towards(c.Mirror, epoch.SideDestination).Hint() + ", or " + join
}

// stuckInputs finds the partitions of other mirrors that the clients read, and that would not catch up.
func (s *Service) stuckInputs(r Request, e *waves.Estate) []problem.Problem {
	var stuck []string
	for topic := range e.Inputs(r.Mirror) {
		s.o.View.EachOf(topic, func(p *ledger.Partition) {
			if !r.Back && !flows(p) {
				stuck = append(stuck, partkey.Of(topic, p.Partition).String())
			}
		})
	}
	if slices.Sort(stuck); len(stuck) == 0 {
		return nil
	}
	return []problem.Problem{{Blocks: true, Cause: "the clients read " + some(stuck) + ", which another mirror is not copying now", Remedy: "ask `lockstep describe` why"}}
}
