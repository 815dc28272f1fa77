package control

import (
	"context"
	"fmt"

	"github.com/lockstep-kafka/lockstep/internal/groups/groupreport"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// GroupsAtFailover returns a report on which consumer groups have the same committed offsets on the destination as on the source. For the
// STOPPED partitions in parts, it reads this information from the ledger. During a switch, some partitions have caught up but are not
// STOPPED yet, and the caller passes their information as the last argument.
func (s *Service) GroupsAtFailover(ctx context.Context, parts []*ledger.Partition, others ...*groupreport.Report) *GroupReport {
	return s.groupsAtFailover(ctx, parts, others...)
}

// DiscoverNewTopics makes a mirror search its source for new topics now, and begin to copy them. If the search fails, the next periodic
// refresh finds the topics.
func (s *Service) DiscoverNewTopics(ctx context.Context, mirror string) {
	_ = s.discoverTopics(ctx, Request{Verb: ledger.VerbSwitch, Selection: Selection{Mirror: mirror, All: true}})
}

// checkSwitchAllows refuses a request that would interfere with a switch, or would truncate records that the switched clients have written.
func (s *Service) checkSwitchAllows(r Request, found []*ledger.Partition) error {
	failsOverAll := r.Verb == Failover && r.All
	for _, p := range found {
		mirror := mirrorOf(p)
		switch clients := s.o.View.ClientLocation(mirror); {
		case r.Poll:
			// A poll only waits for a request that was allowed earlier.
		case ledger.IsDrillTopic(p.Topic):
			// The mirror's clients don't use a drill's stand-in topic.
		case r.Verb == Recover && clients.Moving && clients.Lost:
			// A failover without the source is under way, so refuse `lockstep recover`. The ledger holds one command for each partition,
			// and this request could overwrite the failover's command. The failover never gives up, so it would then wait for ever.
			return &Error{
				Kind: Refused, Cause: fmt.Sprintf("recover is refused: the failover of mirror %s is under way", mirror),
				Remedy: "wait for its end, because it stops FAILED partitions too",
			}
		case r.Verb == Recover:
			// Otherwise `lockstep recover` is allowed, even during a planned switch, because the switch may be waiting for a FAILED
			// partition to recover.
		case clients.Moving:
			return Error{
				Kind: Refused, Cause: fmt.Sprintf("%s is refused: the switch of mirror %s is under way", r.Verb.Name(), mirror),
			}.Advise("wait for its end; if the source is lost, run %s", problem.Run("switch --mirror", mirror, "--source-lost"))
		case r.Verb == Failback && clients.OnThisCluster:
			return Error{
				Kind:  Refused,
				Cause: fmt.Sprintf("failback is refused: the clients of mirror %s were switched here, and it would hide their records", mirror),
			}.Advise("%s moves them to the source, and mirrors that again", problem.Run("switch --mirror", mirror, "--back"))
		case failsOverAll && !clients.OnThisCluster && s.hasFront(mirror):
			// The mirror's clients are still on the source, and connect through a front. A failover moves no client, so that front
			// would go on passing their writes to the source, and nothing would copy them.
			return Error{
				Kind:  Refused,
				Cause: fmt.Sprintf("failover is refused: the clients of mirror %s would go on writing to the source", mirror),
			}.Advise("run %s, or %s if the source is lost",
				problem.Run("switch --mirror", mirror), problem.Run("switch --mirror", mirror, "--source-lost"))
		case r.Verb == Failover && s.o.View.WritesBlocked(p):
			return Error{
				Kind: Refused,
				Cause: fmt.Sprintf("%s is STOPPED already, but takes no writes while the clients of mirror %s are on the source",
					partitionName(p), mirror),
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
