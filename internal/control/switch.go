package control

import (
	"context"
	"fmt"

	"github.com/lockstep-kafka/lockstep/internal/groups/groupreport"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// GroupsAtStop reports on the groups of STOPPED partitions. others are the reports on partitions that are only complete.
func (s *Service) GroupsAtStop(ctx context.Context, parts []*ledger.Partition, others ...*groupreport.Report) *GroupReport {
	return s.groupsAtStop(ctx, parts, others...)
}

// LookAtSource has a mirror take in its source's new topics now. If that fails, the next refresh finds them.
func (s *Service) LookAtSource(ctx context.Context, mirror string) {
	_ = s.lookAtSources(ctx, Request{Verb: ledger.VerbSwitch, Selection: Selection{Mirror: mirror, All: true}})
}

// switchAllows refuses a verb that would interfere with a switch, or cut what its clients have written.
func (s *Service) switchAllows(r Request, found []*ledger.Partition) error {
	stopsAll := r.Verb == Stop && r.All
	for _, p := range found {
		mirror := mirrorOf(p)
		switch clients := s.o.View.ClientLocation(mirror); {
		case r.Poll:
			// A poll only waits for a request that was allowed earlier.
		case ledger.IsDrillTopic(p.Topic):
			// A drill's stand-in topic has none of the mirror's clients.
		case r.Verb == Recover && clients.Moving && clients.Lost:
			// Its command could cross the failover's stop and replace it. The failover never gives up, so it would wait for ever.
			return &Error{
				Kind: Refused, Cause: fmt.Sprintf("recover is refused: the failover of mirror %s is under way", mirror),
				Remedy: "wait for its end, because it stops FAILED partitions too",
			}
		case r.Verb == Recover:
			// Any other recover is allowed, even during a planned switch, which may be waiting for it.
		case clients.Moving:
			return Error{
				Kind: Refused, Cause: fmt.Sprintf("%s is refused: the switch of mirror %s is under way", r.Verb.Name(), mirror),
			}.Advise("wait for its end; if the source is lost, run %s", problem.Run("switch --mirror", mirror, "--source-lost"))
		case r.Verb == Start && clients.OnThisCluster:
			return Error{
				Kind:  Refused,
				Cause: fmt.Sprintf("failback is refused: the clients of mirror %s were switched here, and it would cut their records", mirror),
			}.Advise("%s moves them to the source, and mirrors that again", problem.Run("switch --mirror", mirror, "--back"))
		case stopsAll && !clients.OnThisCluster && s.hasFront(mirror):
			// The mirror's clients are still on the source, and connect through a front. A failover moves no client, so that front
			// would go on passing their writes to the source, and nothing would copy them.
			return Error{
				Kind:  Refused,
				Cause: fmt.Sprintf("failover is refused: the clients of mirror %s would go on writing to the source", mirror),
			}.Advise("run %s, or %s if the source is lost",
				problem.Run("switch --mirror", mirror), problem.Run("switch --mirror", mirror, "--source-lost"))
		case r.Verb == Stop && s.o.View.WritesBlocked(p):
			return Error{
				Kind: Refused,
				Cause: fmt.Sprintf("%s is STOPPED already, but takes no writes while the clients of mirror %s are on the source",
					name(p), mirror),
			}.Advise("%s mirrors the source again, so that a switch can bring them here", problem.Run("failback --mirror", mirror, "--all"))
		}
	}
	return nil
}

func (s *Service) hasFront(mirror string) bool {
	for _, m := range s.o.View.SwitchAcks(mirror) {
		if m.Front {
			return true
		}
	}
	return false
}
