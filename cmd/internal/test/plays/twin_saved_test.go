//go:build !race

package plays

import (
	"testing"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/twin"
)

func TestHistoriesThatFoundFaults(t *testing.T) {
	s := twins(t)
	s.Run(t, s.MustParse(t, savedTwinHistories()...))
}

func TestThoseFaultsAreMended(t *testing.T) {
	s := twins(t)
	s.Run(t, s.MustParse(t, faultsOfARelease()...))
}

func faultsOfARelease() (histories []string) {
	for _, f := range twin.KnownFaults() {
		histories = append(histories, f.History)
	}
	return histories
}

// Each of these histories has found a fault. They are kept as text, because a seed changes its meaning with the generator.
func savedTwinHistories() []string {
	return []string{
		// A deleted topic whose copy had not begun was back, and the report did not name it.
		"peer: create alpha 1; mend; reset readers beta 0 9; delete alpha; switch",
		// The gate advised a failback that was refused.
		"peer: create alpha 1; settle; stop alpha; switch",
		// The peer took an empty topic over when its stopped copy was deleted.
		"peer: create alpha 1; stop alpha; switch",
		// The failover of one topic began a failback on the cluster that the clients used.
		"peer: create alpha 1; write alpha 0 4; settle; stop alpha; break-file; write alpha 0 1",
		"peer: switch; create alpha 1; write alpha 0 4; settle; stop alpha; break-file; write alpha 0 1; switch",
		// A partition that DeleteRecords had emptied could not follow.
		"peer: create alpha 1; write alpha 0 4; switch; trim alpha 0 4; switch; switch; write alpha 0 1; settle",
		// A way back that began before the peer had taken the topics over hung behind its fence.
		"peer slow: create alpha 2; write alpha 0 4; switch; write alpha 0 1; switch; write alpha 0 1",
		"peer: create alpha 2; write alpha 0 4; switch; switch; switch",
		// A log that never had a record refused the sequence number of a producer that had moved.
		"peer: create beta 1; settle; stall; write beta 0 4; trim beta 0 4; mend; settle; restart first; switch; write beta 0 4; switch; write beta 0 1",
		": create beta 1; settle; stall; abort beta 0 4; mend; settle; switch; write beta 0 4",
		": create beta 1; settle; stall; write beta 0 1; abort beta 0 2; trim beta 0 2; mend; settle; switch; write beta 0 4; trim beta 0 3",
		"peer: settle; stall; create beta 1; write beta 0 1; abort beta 0 2; trim beta 0 2; mend; switch; switch; write beta 0 4; switch; switch",
		// The filler that prevents this counted as records that the destination had deleted, and as hidden ones.
		"peer: create beta 1; switch; settle; abort beta 0 2; switch; write beta 0 5; settle; switch; settle; check",
		"peer: create beta 1; abort beta 0 2; switch; config beta cleanup.policy=compact; write beta 0 2; settle; switch; settle; switch; settle",
		// A way back without a peer undid changes that no gate had named.
		": create alpha 1; write alpha 0 3; switch; delete alpha; switch",
		"slow: create alpha 1; write alpha 0 3; switch; direct-delete alpha; switch",
		": create alpha 1; write alpha 0 3; switch; trim alpha 0 1; switch",
		": create alpha 1; switch; config alpha retention.ms=-1; switch",
		// A group came back that clients had used on both clusters.
		"peer: create alpha 1; write alpha 0 4; switch; commit billing alpha 0 3; switch; delete-group billing; switch",
		// A topic was deleted before the side that follows had aligned it.
		"peer: create alpha 1; write alpha 0 4; switch; switch; delete alpha; switch; settle",
		"peer follow: create alpha 1; write alpha 0 3; switch; switch; switch; delete alpha; settle",
		"peer follow: create alpha 1; write alpha 0 3; switch; delete alpha; switch",
		"peer: create alpha 2; write alpha 0 3; restart first; switch; delete alpha; settle",
		"peer: create alpha 2; write alpha 0 3; restart first; switch; delete alpha; switch; settle",
		"peer: create alpha 2; write alpha 0 3; restart first; switch; delete alpha; create alpha 1; write alpha 0 1; settle; switch",
		"peer follow: switch; create alpha 1; write alpha 0 7; settle; switch; direct-delete alpha; kill first; switch",
		// The cluster that clients used began a failback while the front restarted.
		"peer: create alpha 1; write alpha 0 4; stop alpha; settle; restart first; restart first; restart first; write alpha 0 1; switch",
		// So did one that had not asked for that front before its restart.
		"peer: create alpha 1; write alpha 0 4; stop alpha; restart first; restart first; restart first; write alpha 0 1; switch",
		// An offset that was carried back outlived its group.
		"slow: create alpha 1; write alpha 0 8; switch; reset readers alpha 0 5; switch; delete-group readers; switch",
		// A new topic waited for the next regular sync of an instance that had not seen it.
		"slow: settle; create alpha 2; second; settle",
		// No gate named a topic whose failed-over copy was deleted, and every switch was given up.
		"peer: create alpha 1; write alpha 0 2; settle; switch; settle; stop alpha; stray-delete alpha; restart peer; switch",
		// The copy of a new topic began with the id of the stopped one that had just been deleted.
		"peer slow: create beta 1; write beta 0 9; settle; delete beta; create beta 2; stop beta; write beta 0 8; switch",
		// A failback never ended if it came while the records of its deleted topic were being removed.
		"peer: create gamma 2; write gamma 0 8; stop gamma; stray-delete gamma; kill first; switch",
		// A topic that began anew after a lost source kept its old id until the next regular sync.
		"peer slow: create gamma 2; write gamma 0 3; switch; switch; settle; lose; delete gamma; create gamma 2; write gamma 0 7; switch",
		"peer follow: create alpha 1; write alpha 0 5; switch; delete alpha; create alpha 1; write alpha 0 7; switch",
		"peer follow: create alpha 1; write alpha 0 2; settle; lose; delete alpha; create alpha 1; write alpha 0 4; settle",
		// So did an empty topic that was taken over.
		"peer follow slow: create gamma 2; switch; restart peer; delete gamma; create gamma 2; write gamma 0 6; settle; switch",
		// A new topic's records got the id of the deleted one from the previous sync.
		"peer follow slow: create gamma 1; write gamma 0 9; stop gamma; delete gamma; create gamma 2; write gamma 0 4; switch",
		// A group that was deleted just after a switch stayed in the partitions that were aligned late.
		"peer slow: create beta 2; write beta 0 3; commit odd beta 0 9; settle; grow beta; write beta 2 4; switch; delete-group odd; settle",
		// A failover's copy of a compacted topic began below the log's start, and never ended.
		"peer: create beta 1; write beta 0 4; write beta 0 3; trim beta 0 4; switch; config beta cleanup.policy=compact; switch",
		// Every switch was given up over a topic that the peer mirrored from the new cluster.
		"peer: create alpha 1; stray-create; write own 0 2; switch; switch",
		// One instance had seen a new partition, and waited until the other's next regular sync.
		"peer slow: create beta 2; settle; second; write beta 0 9; grow beta; write beta 2 1; settle",
		// A deleted group came back if its copy had been raised to the log start.
		"slow: create beta 1; write beta 0 9; commit billing beta 0 0; settle; trim beta 0 5; settle; switch; delete-group billing; switch",
		// The way back suggested a command for the peer without its address, and that command then waited for ever.
		"peer follow: create gamma 2; write gamma 0 6; settle; switch; write gamma 0 6; settle; commit readers gamma 0 7; settle; lose; reset readers gamma 1 1; write gamma 0 7; stray-commit readers gamma 0 8; switch",
		// A write past the proxy met a partition that was empty at the switch. Status advised a command that didn't help, or that
		// was refused because no operator had begun the failback.
		"peer sites: create gamma 1; settle; switch; kill peer; stray-write gamma 0; settle",
		"peer: create gamma 2; settle; switch; kill peer; stray-write gamma 0; settle",
		"peer sites: create gamma 1; settle; switch; settle; switch; settle; switch; kill peer; stray-write gamma 0; settle",
		// A switch brought back a topic without a word, because it noticed the deletion only behind the fence.
		"peer slow: create alpha 1; restart first; settle; write alpha 0 1; delete alpha; switch",
		// The way back hung behind its fence, because an earlier look at the topics still waited for a deleted one.
		"peer follow slow: create gamma 1; write gamma 0 5; restart first; settle; switch; write gamma 0 2; delete gamma; switch",
		// The verdict vouched for the commit of a new group that polling had not listed yet.
		": settle; create alpha 2; write alpha 0 1; settle; commit billing alpha 1 0; transact alpha 1 3; lose",
		// The peer's one look at its source failed, and it mirrored nothing until the next refresh.
		"peer slow: switch; restart first; settle",
		// A topic that was deleted before its copy was aligned came back.
		"peer: create beta 1; write beta 0 2; delete beta; create beta 1; write beta 0 2; switch; settle",
		"peer follow: create gamma 1; write gamma 0 3; delete gamma; settle",
		// A switch went to a copy that had got a partition since the last sync.
		"peer: create alpha 2; write alpha 0 5; settle; stray-grow alpha; switch",
		// The peer brought a deleted topic back from a copy that an operator had stopped.
		"peer: create alpha 1; write alpha 0 5; settle; stop alpha; kill peer; delete alpha; restart peer; restart second; write anchor 0 1; switch",
		// A peer that came back after it was lost advised a check, which ended nothing.
		"peer: switch; switch; settle; lose; settle",
		// DeleteRecords in a hole moved the start to the next record.
		": create alpha 1; write alpha 0 3; abort alpha 0 1; write alpha 0 4; switch; trim alpha 0 3; trim alpha 0 1",
		"peer: create alpha 1; abort alpha 0 3; write alpha 0 4; switch; trim alpha 0 2; settle; switch; switch",
		// The start of an emptied log jumped over the hole that came next.
		"peer: create gamma 1; write gamma 0 2; switch; trim gamma 0 2; settle; switch; abort gamma 0 1; switch",
		"peer: create gamma 1; write gamma 0 2; trim gamma 0 2; switch; abort gamma 0 1; write gamma 0 1; switch; switch",
		// A failback that was refused made a HELD partition writable, and the new topic kept the old one's id.
		"peer follow: create alpha 1; write alpha 0 8; switch; switch; settle; lose; delete alpha; create alpha 1; write alpha 0 1; switch",
		// A topic that had grown during its pause could not be resumed.
		"peer: create gamma 1; settle; pause gamma; grow gamma; write gamma 1 2; switch",
		// A gate waited for offsets in a topic that only the switch would take in.
		"slow: create alpha 2; write alpha 0 9; commit billing alpha 0 7; check",
		// A trouble outlived its topic.
		"peer slow: create gamma 2; write gamma 0 9; switch; delete gamma; create gamma 2; write gamma 1 2; switch; settle",
		// No command ended the trouble with a lost cluster's topic that the clients had deleted meanwhile.
		"peer follow slow: create alpha 1; write alpha 0 6; switch; switch; settle; lose; delete alpha; settle; switch",
		"peer: create alpha 2; write alpha 0 6; switch; switch; settle; lose; delete alpha; settle; switch",
		// A failback told of one deleted topic in two ways, and the second advice failed after the first.
		"peer: create alpha 2; write alpha 0 6; switch; switch; lose; delete alpha; switch",
		// An instance that owned no partition kept a misspelt pattern to itself. Which one owns them is left to chance.
		"peer: create alpha 1; second; settle; restart second; misspell; restart first; settle; misspell",
		// A copy that began anew behind the fence ignored the switch's command, and the clients waited to the limit.
		"follow: create gamma 1; write gamma 0 1; settle; stray-delete gamma; switch",
		// A switch deleted the copy of a topic that no client had deleted through the front.
		"peer follow slow: create alpha 1; write alpha 0 3; settle; direct-delete alpha; switch; settle; direct-delete alpha; switch",
		// A front did not note the deletion of a topic that the mirror had listed and not yet entered, so it came back.
		"peer follow: create beta 2; delete beta; switch",
		// A switch did not wait for a deletion that a regular sync had just begun, and left the topic's successor behind.
		"peer follow sites: create beta 1; write beta 0 4; switch; switch; check; switch; delete beta; create beta 1; write beta 0 5; switch",
		// An offset that arrived after the failover counted as a client's own, so it came back after its deletion.
		"peer sites: create alpha 1; commit readers alpha 0 9; second; switch; restart peer; reset readers alpha 0 3; kill first; delete-offset readers alpha 0; settle; switch",
		// A switch right after a lost site's return took a topic that needed a failback for an echo, and left its records behind.
		"follow peer sites: create beta 2; commit readers beta 1 5; transact beta 1 2; settle; write beta 2 9; lose; commit readers beta 1 11; switch",
		// Two instances announced partitions of two topics of one name, and the earlier topic's waited for ever.
		"peer follow: create alpha 2; create gamma 1; write gamma 0 9; config gamma max.message.bytes=; delete alpha; create alpha 1; second; create beta 2; write beta 0 9; write gamma 0 3; settle",
		// Fresh histories seldom compact a topic that has hidden records.
		"peer: create alpha 1; write alpha 0 3; stray-write alpha 0; settle; write alpha 0 2; switch; config alpha cleanup.policy=compact; write alpha 0 1",
		// The advice after a loss of most topics must end it too.
		"follow: create alpha 1; create beta 1; write alpha 0 3; settle; kill first; direct-delete alpha; direct-delete beta; settle; switch",
		// The advice for a group that is ahead must work in both directions.
		"peer: create alpha 1; write alpha 0 9; commit readers alpha 0 2; settle; stray-commit readers alpha 0 5; switch",
		"peer: create alpha 1; write alpha 0 9; switch; commit readers alpha 0 2; settle; stray-commit readers alpha 0 5; switch",
		// A topic was created again before the other side had taken it over. The original counted as a stranger's, and the advice failed.
		"peer follow: create alpha 1; write alpha 0 3; switch; kill peer; delete alpha; create alpha 1; write alpha 0 2; settle",
		"peer follow slow: create alpha 1; write alpha 0 3; switch; stall; delete alpha; create alpha 2; write alpha 0 2; settle; switch",
		"peer sites follow: create alpha 2; switch; kill peer; delete alpha; create alpha 1; write alpha 0 2; switch",
		// A deletion at the brokers, while Lockstep is down, may be a loss. The switch keeps the topic, and must say so.
		"follow: create beta 1; settle; stray-write alpha 1; kill first; delete beta; switch",
		// The gates called a topic new that needed a failback, and the switch was given up behind its fence.
		"peer sites: create alpha 2; write alpha 0 3; settle; lose; switch",
		"peer sites: settle; create alpha 2; write alpha 0 3; settle; write anchor 0 1; settle; lose; switch",
		// A switch was refused over a partition that had noticed its topic's deletion before the sync did.
		"peer: create gamma 1; write gamma 0 4; switch; settle; stall; delete gamma; create gamma 1; write gamma 0 9; switch",
		// The command that ends a move left waves behind, and did not name them.
		"peer sites waves: create beta 1; finish; switch; finish; switch; finish",
		// While waves were apart, the brokers accepted changes of what lives on the other cluster, and those were lost.
		"peer sites waves: create alpha 1; write alpha 0 9; commit readers alpha 0 8; commit queue alpha 0 5; switch; as tools; config alpha retention.ms=-1; as tools; reset readers alpha 0 3; as tools; delete-group readers; as tools; delete-offset queue alpha 0; as tools; reset queue alpha 0 1; as tools; create beta 1",
		"waves: create beta 1; write beta 0 9; commit billing beta 0 8; commit billing-queue beta 0 5; switch; switch; as dc1; delete-group billing; as dc1; delete-offset billing beta 0; as dc1; reset billing-queue beta 0 1; as dc1; create gamma 1; delete beta; as dc1; write beta 0 1",
		// A write that was refused counted as a use of its topic, and forbade the wave's next switch.
		"peer sites waves: create alpha 1; switch; as tools; write alpha 0 1; back; switch",
		// A topic that a moved client had created existed only on the second cluster.
		"peer sites waves: create beta 1; switch; as tools; create alpha 1; switch; as billing; create alpha 1; write alpha 0 3; back; write alpha 0 2; switch; finish",
		// A group's offsets in other waves' topics stayed behind, or came back after their deletion.
		"peer sites waves: create alpha 1; create beta 1; write beta 0 9; commit readers beta 0 2; switch; switch; commit readers beta 0 3; delete-group readers; switch",
		"peer sites waves: settle; create alpha 1; write alpha 0 9; commit tools alpha 0 2; switch",
		"waves: create alpha 2; write alpha 0 9; commit tools alpha 0 2; commit tools alpha 1 0; settle; delete-offset tools alpha 0; switch",
		// A share group that was deleted right after a switch came back with the clients.
		"peer sites: create alpha 1; write alpha 0 4; reset queue alpha 0 2; switch; delete-group queue; switch",
		// Groups waited for the copy of a topic that was deleted and created again, and the switch was given up.
		"peer sites: create beta 1; create gamma 1; write gamma 0 4; settle; delete beta; create beta 1; write beta 0 2; commit readers gamma 0 2; switch",
		// A wave's group took its offset along from one topic to another of the same name.
		"peer sites waves: create alpha 1; write alpha 0 4; commit tools alpha 0 3; switch; delete alpha; create alpha 1; write alpha 0 9; back; commit tools alpha 0 1; switch",
		// A topic that had become compacted was copied at its failover, and that copy ended before a transaction's marker.
		"peer: create gamma 1; settle; config gamma cleanup.policy=compact; transact gamma 0 3; settle; switch",
		// A command for a moved wave's topic went to the instance's part that copies the other way.
		"peer sites waves: create beta 1; switch; switch; settle; delete beta; look dc1",
		// A wave whose only topic was deleted before its copy began was given up, for offsets that no group could have.
		"peer sites waves: create alpha 1; write alpha 0 7; create beta 1; write beta 0 9; write alpha 0 3; switch; delete beta; switch",
		// The advice for a wave that needed a failback went to the instance's part for its mirror, which had gone back.
		"peer sites waves: create gamma 1; switch; transact gamma 0 4; settle; transact gamma 0 3; lose; back; create beta 1; write beta 0 9; back",
		// Responses about the other cluster came from a copy or a leftover, and an end fell below a transaction's marker.
		"peer sites waves: create alpha 1; create beta 1; transact alpha 0 2; commit tools alpha 0 2; look tools; switch; look tools; delete-group tools; switch; config beta compression.type=gzip; look dc1",
		// A switch was refused instead of waiting for the copy of a new partition that its clients read.
		"peer sites waves: create alpha 1; write alpha 0 7; create gamma 1; write gamma 0 4; as billing; trim alpha 0 6; look tools; look tools; finish; pause beta; commit billing gamma 0 10; grow alpha; write alpha 1 2; as dc1; grow gamma; write gamma 1 1; create beta 2; grow alpha; write alpha 2 2; switch",
		// The front still refuses compaction when a trim has removed the hidden records.
		"peer: create beta 1; write beta 0 2; switch; stray-write beta 0; switch; trim beta 0 5; config beta cleanup.policy=compact,delete",
		// An instance that was killed just after the decision said "switched" before the failovers had followed.
		"peer follow: create beta 1; write beta 0 2; crash-switch first 204",
		// A group that a moved wave has adopted stays with that wave, whatever its name.
		"waves: create alpha 1; create beta 2; switch; as tools; commit odd alpha 0 7; switch; back; commit odd alpha 0 7",
		// A share group's start was silently lowered to the end of a copy that lagged.
		"peer sites waves: create alpha 1; create beta 1; as tools; grow alpha; write alpha 1 1; write beta 0 4; switch; as tools; commit queue alpha 1 8",
		// The verdict is ready before the fronts have watched long enough to let a wave move.
		"peer sites waves follow: create beta 2; write beta 0 5; create gamma 2; settle; check",
		// A failback never ended, because it started only as many partitions as a deleted topic of the same name had had.
		"peer sites: create alpha 1; switch; switch; direct-delete alpha; create alpha 2; write alpha 1 8; settle; lose; switch",
		// A share group can start behind aborted records, although the copy has no offset for them.
		"waves: create alpha 2; switch; abort alpha 1 3; as tools; reset queue alpha 1 3; write alpha 1 2; look tools",
		// A verdict can be older than a deletion also if the mirror follows deletions.
		"peer sites follow: create beta 1; switch; write beta 0 2; kill first; commit odd beta 0 7; delete beta; direct-create beta 2; check",
		// A wave's clients waited for the whole of --max-pause for the copy of an input that had failed.
		"waves: create alpha 1; write alpha 0 5; look tools; check; reset readers alpha 0 7; delete alpha; direct-create alpha 2; switch",
		// The check said ready, because the note about a deletion did not know yet that the name was in use again.
		"peer slow: create beta 2; write beta 0 9; write beta 0 9; config beta retention.bytes=1000000000; delete beta; commit queue beta 1 8; switch; start gamma; create beta 2; write beta 0 1; switch",
		// So it did while the earlier topic's copy was still being set up.
		"peer slow @8: create beta 2; write beta 0 9; write beta 0 9; config beta retention.bytes=1000000000; delete beta; commit queue beta 1 8; switch; start gamma; create beta 2; write beta 0 1; switch",
		// A peer that was killed while it created a moved wave's new topic left it alone for ever, because another wave had not moved.
		"peer waves: create beta 2; create alpha 1; write alpha 0 4; transact beta 1 1; switch; switch; delete-offset billing-queue alpha 0; create gamma 1; kill peer; as billing; write alpha 0 9; write alpha 0 1; trim beta 1 3; check; write beta 1 8; back; as tools; write beta 0 1; as tools; direct-delete beta; switch",
		// At two sites, the rewind that a switch suggests went to the cluster that the clients had left, and said that all was in step.
		"peer sites: create alpha 1; write alpha 0 7; crash-switch peer 0; reset odd alpha 0 5; settle; stray-commit odd alpha 0 10; switch",
		// After a loss, a share group's start at a marker is shown behind it.
		": create beta 1; transact beta 0 3; commit queue beta 0 3; settle; lose",
		// A verdict can't know of a deletion just before it, however long the switch then takes to be refused.
		"peer slow: create gamma 2; switch; reset readers gamma 0 6; config gamma retention.ms=3600000; commit odd gamma 0 8; delete gamma; create gamma 2; switch",
		// A check said ready for a topic that needed a failback, because a row from before the failover hid it.
		"peer sites: create gamma 2; write gamma 0 8; kill peer; transact beta 0 1; pause gamma; stall; commit queue gamma 0 4; stray-delete-group queue; settle; lose; commit queue gamma 0 9; grow gamma; write gamma 2 3; check; switch; create beta 1; write beta 0 9; switch; commit billing beta 0 1; switch",
		// The slower of two instances that added the same partitions took the brokers' response for a refusal.
		"peer sites slow: create gamma 2; write gamma 0 2; restart first; commit readers gamma 1 5; create alpha 2; delete-group queue; config alpha retention.ms=3600000; pause alpha; write alpha 1 6; settle; config gamma cleanup.policy=; config beta cleanup.policy=compact,delete; switch; write gamma 0 7; grow gamma; write gamma 2 1; write alpha 1 2; grow gamma; write gamma 3 1; switch",
	}
}
