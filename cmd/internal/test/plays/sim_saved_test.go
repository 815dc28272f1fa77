//go:build !race

package plays

import "testing"

func TestSimFound(t *testing.T) {
	s := simulation(t)
	s.Run(t, s.MustParse(t, found()...))
}

func TestSimAfterTheDecision(t *testing.T) {
	s := simulation(t)
	s.Run(t, s.MustParse(t, afterTheDecision()...))
}

// The way back has its own paths: through a mirror's handlers at two sites, and by orders to a peer's instances.
func TestSimPastTheFront(t *testing.T) {
	s := simulation(t)
	s.Run(t, s.MustParse(t, "sites peer: switch; meddle pointed write offsets 2000", "peer pair: switch; meddle held grow none 0"))
}

// The pipelines get the time to commit. Then their output is paused, so that they must write it again (W46).
func TestSimPipelines(t *testing.T) {
	s := simulation(t)
	s.Run(t, s.MustParse(t,
		"sites peer pipes: wait 15000; pause output; wait 5000; lose",
		"sites peer pair pipes: wait 15000; pause output; wait 5000; sever; wait 3000; mend; switch",
		"sites peer waves kip848 pipes: wait 15000; switch; pause output; wait 5000; lose",
	))
}

// A commit is stuck on a broken link when its client goes. The first switch may have to wait for it, and a later one must succeed (W7).
func TestSimSwitchAfterAnUnansweredWrite(t *testing.T) {
	s := simulation(t)
	s.Run(t, s.MustParse(t, "sites peer far zero waves acks1 hasty rash pipes @1: lull 962; move shop; lull 249; move readers; wait 1; "+
		"aim app; mute peer-1 old; wait 523; elect old; wait 2966; switch"))
}

func TestSimWithZeroLoss(t *testing.T) {
	s := simulation(t)
	s.Run(t, s.MustParse(t, withZeroLoss()...))
}

// Each of these histories has found a fault. They are kept as text, because a seed changes its meaning with the generator.
func found() []string {
	return []string{
		// An import wrote a record whose producer was about to send it again (H19).
		"sites peer far zero packed rash: lull 1892; switch; wait 49; freeze peer-1 6219; wait 23; kill peer-1; wait 2588; lose; restart front-1; wait 483",
		// The bounds left out the topics that waited for a failback, a new one, and one that was created again (H37).
		"sites peer: lose; create 9000",
		// They vouched for a copy that a recopy had just deleted, and for its groups.
		"brokers same rash: elect new; wait 11555",
		// At two sites, the check's command for an old ledger lacked --cluster.
		"sites peer rash: move-ledger 19947",
		// An instance that started while the ledger was being moved ended with an error.
		"pair brokers same rash: crash old 1; wait 34; lose; crash old 1; wait 4022; kill front-2; wait 449; wipe; move-ledger 22267",
		// A wave moved before the fronts had seen a heartbeat of its share group, which stayed behind.
		"sites peer far zero waves packed @1: divide; wait 216; move shop",
		// A source that was lost right after the way back killed the idempotent producer (W22).
		"peer far: switch; switch; sever",
		// The peer went on reading a ledger that had been made anew, missed a failover, and called itself ready.
		"peer: drop-ledger; sever",
		// The application had been adopted at the source, and was fenced when it came back from there.
		"peer: switch; switch; wait 30; lose",
		// An instance ended between taking a transactional id and storing that, and the producer was fenced (W23).
		"pair: switch; drop-ledger",
		// An instance woke up to an old response, and the report took the source for unchanged until then.
		"pair far: freeze front-1 9000; freeze front-2 9000; wait 2000; sever",
		// The verdict counted on records that a killed instance had had only in memory.
		"peer pair far: restart peer-1; wait 6363; elect old; wait 2; settle; kill front-2; wait 1624; elect new; wait 217; lose; wipe",
		// The verdict counted batches that had landed under a new leader epoch, and the failover dropped them (H31).
		"same: elect new; wait 2404; mend; sever",
		// The failover wrote them again, and only the detach said that this had shifted the copy.
		"same: elect new; wait 2404; mend; sever; detach",
		// A group was copied ahead of its output in a paused topic (R9).
		"pair: pause output; wait 8000; lose",
		// The same happened with the output of a wave that had just gone back.
		"sites peer pair brokers far waves packed: lull 122; move dc1; lull 291; move app; freeze peer-2 9894; pause orders; lose",
		// A drill took batches under a new leader epoch for missing while they were written again.
		"peer: elect new; wait 485; slow front-1 old 44; wait 40; drill",
		// The clients came back to topics that had never followed, and a transactional producer's sequences were not lowered.
		"sites peer brokers far: switch; lose; wipe; lose; slow front-1 new 204; wait 13118",
		// They came back to topics that were about to follow. The producer failed, and a consumer skipped records (W11).
		"sites: switch; kill front-1; wait 1338; sever",
		// A write past the front, in the moment before the peer follows, must come back from an export.
		"peer: switch; probe",
		// The verdict was still green right after a recopy had deleted the copies.
		"peer same: wait 3000; rebuild-ledger; lose",
		// A recopy took a share group for one that the source lacks.
		"same: wait 2000; rebuild-ledger",
		// After a way back, a group was copied ahead of its output in partitions that waited to mirror again (R9).
		"peer: lose; cut old peer-1; wait 289; switch; slow new front-1 374; wait 92; restart peer-1; wait 11156; lose; mute new front-1; wait 175; wipe",
		// The link was cut while an instance read the other ledger for the first time, and that cluster came back empty.
		"sites peer brokers far: wait 4000; restart front-1; wait 329; sever; wait 12610; wipe",
		// A failover brought the readers' wave back before the one that it reads, and they were refused as strays (W30).
		"sites peer waves: move shop; die new",
		// A switch right after the check had said yes was refused with LOG_ALIGNMENT, and a failback right after the link's return found no topic.
		"sites peer: switch; switch; sever; settle",
		// A wave that had moved before a failover could never go back to a cluster that had come back empty.
		"sites peer waves: move readers; lose; wipe; move readers",
		// While waves were apart, the only advice about a cluster that had come back empty was to fail over to it.
		"sites peer waves: move app; empty",
		// The check said yes, although members that a failover had left behind kept a share group's offsets from being written.
		"peer hasty: kill peer-1; wait 2874; slow clients new 217; wait 11; rebuild-ledger; mute new front-1; wait 2131; slow new old 57; wait 2862; lose; cut front-1 new; wait 11747; kill peer-1; wait 10; late; restart front-1; wait 32; fence old writing; switch; haunt",
		// The instances started over with the moved ledger, and forgot a batch whose producer had no response yet (W3).
		"pair far same: move-ledger 21874; cut front-1 old; wait 2793; fence new silent; lose; elect new; wait 10904; kill front-1; wait 1379; wipe; detach; kill front-1; wait 357; mute new front-1; wait 331; haunt; meddle armed replace none 0",
		// A site was cut off from clients and brokers. It then delivered an old InitProducerId, which fenced its own producer (W21).
		"sites peer far waves hasty: mute new old; wait 2138; mute clients new; wait 369; divide; wait 20; lull 22; move readers; wait 2846; aim dc1; empty",
		// A killed owner's checkpoint said that it had caught up, although records behind an open transaction were only in its memory.
		"sites peer brokers far waves acks1 packed: lull 51; move readers; wait 2589; aim dc1; meddle complete create none 0; slow new old 409; wait 2182; kill front-1; wait 27; mend; move app; move readers; wait 230; aim shop; kill front-1; wait 10332; freeze peer-1 11377; wait 102; fence old writing; die old; haunt",
		// The lost side copied a new topic before its ledger had heard of the failover, and its bound left the other topics out.
		"peer: begin-switch 218; switch; lose; create 7729",
		// An offset was lowered to the log's end from before its records had arrived, and the bound counted it as copied.
		"peer brokers far acks1 packed hasty rash: kill peer-1; wait 123; kill peer-1; wait 42; rebuild-ledger; settle; begin-switch 28; cut peer-1 new; wait 23; crash new 0; wait 39; probe; freeze peer-1 5391; wait 217; kill front-1; wait 24; mend; meddle pointed none offsets 44",
		// A killed driver left members behind. They kept offsets from being written, and the bound took their group for one that had moved.
		"sites peer far zero txn hasty rash: settle; begin-switch 0; pointed; kill front-1; wait 30; settle; settle; lull 854; begin-switch 350; kill front-1; wait 22; slow new old 211; wait 11469; probe",
		// A sync of the groups came just after a failback, whose truncation made the source's commits look complete (R9).
		"sites peer far acks1 rash pipes: kill front-1; wait 2506; slow new old 43; wait 3610; lose; late",
		// franz-go gave no name after two connections were reset, and heard that it was no member. About one schedule in ten shows it.
		"sites peer zero txn waves packed pipes: move dc1; lull 2358; move shop; wait 477; aim app; wait 4000; restart peer-1; wait 476; freeze peer-1 11657; wait 47; sever; probe; settle; move app; lull 35; move app; wait 1313; aim shop; settle; lull 77; begin-switch 3; die old",
		// The bound on the groups passed over a partition that the way back had only just aligned.
		"sites peer far zero goon packed hasty rash: settle; begin-switch 0; pointed; cut old new; wait 468; freeze front-1 15115; wait 387; settle; hang; wait 168; lose; settle; kill peer-1; wait 28; cut new clients; wait 1340; fence new silent; switch; haunt",
	}
}

// Most partitions stop only after a switch's decision. Something dies in between (W35).
func afterTheDecision() []string {
	return []string{
		"peer pair far: settle; begin-switch 0; pointed; kill front-1; wait 12000; probe",
		"pair brokers far: settle; begin-switch 0; pointed; crash new 0; wait 3000; probe",
		"sites peer pair far: settle; begin-switch 0; pointed; freeze front-2 12000; wait 13000; probe",
		"sites peer far zero txn: settle; begin-switch 0; pointed; kill front-1; wait 3000; probe",
		"sites peer far: settle; begin-switch 0; pointed; die old",
		// The clients came back to a ledger that was still HELD, and no note told the producers to abort (W5).
		"sites peer far: settle; begin-switch 0; pointed; die new",
		// The topics are idle (W36).
		"sites peer pair far: settle; lull 4000; begin-switch 0; pointed; kill front-1; wait 3000; probe",
	}
}

// These are two acceptance cases, and the histories that have found faults.
func withZeroLoss() []string {
	return []string{
		"sites peer pair brokers far zero: elect new; lose",
		"sites peer pair far zero: freeze front-1 12000; wait 11900; lose; wipe",
		// An owner that lives is evicted: by mistake, in a short hang, and while only its requests get through (M30).
		// In the first, an evicted owner's late entry in the spool hid those of its successor, and a commit was lost (Z3).
		"sites peer pair far zero txn: wait 4000; evict front-1; wait 300; evict front-2; wait 400; lose",
		// In the second, an owner that came back set a share group back to what it had read before.
		"sites peer pair far zero: settle; freeze front-1 2500; wait 2600; lose",
		"sites peer pair brokers zero: settle; mute new front-1; wait 3000; mend; wait 100; lose",
		// Retries of batches that a killed owner had mirrored left a gap in the sequences, and killed the producer (W3).
		"sites peer zero: kill front-1; wait 2932; mend; freeze peer-1 5320; wait 1836; lose",
		// The clients came back before their cluster had followed them, and the diverged records could not be imported.
		"sites peer zero: switch; wait 28; sever; probe",
		// The report named the offsets from the copy's end on, but readers had got a transaction below it that lacked its marker.
		"sites peer zero far: pause orders; wait 74; lift; wait 1537; lose",
		// A producer was fenced by what the coordinator remembered of its own earlier stay (W5).
		"sites peer zero pair brokers far txn goon: wait 4000; switch; wait 9691; mute old new; wait 45; kill front-2; wait 2873; lose; settle; blackout new; wait 5299; lose",
		"sites peer zero goon: switch; wait 23; kill peer-1; wait 4648; lose; late",
		// A successor left an aborted transaction out. The report named it as lost, and its producer's next one was appended again.
		"sites peer zero far txn: elect old; wait 359; kill front-1; wait 12792; lose; late",
		// The owners lost their partitions with the destination, and forgot the batches whose responses were held (W3).
		"sites peer zero far goon: blackout new; wait 3858; collapse",
		"sites peer zero brokers goon: blackout new; wait 3638; collapse",
		// The response to a commit is lost at a switch. Only the epoch of its markers tells that it has succeeded.
		"sites peer zero far txn: wait 4000; settle; begin-switch 379; mute new clients; wait 4939; probe",
		// A commit had waited behind a cut link, and ended its producer's next transaction when that came back (W21).
		"sites peer zero far: switch; wait 3323; pause output; wait 7; cut front-1 new; wait 6254; sever; probe; late",
		// A failback was advised when the lost cluster's ledger had heard of only one wave's failover, and was refused for another.
		"sites peer zero waves: move shop; move readers; wait 2000; collapse",
		// Two fronts lifted the hold at once, and the higher lift never ended.
		"sites peer zero far goon: move-ledger 17955; settle",
		// A front's kernel kept a commit while the link was cut. Its client had left, and it ended a later transaction (W21).
		"sites peer pair zero waves: elect new; wait 33; mute new clients; wait 14570; divide; wait 26; lull 1933; move dc1; move shop; wait 378; aim readers; freeze front-1 12256; wait 17; lose; freeze front-1 9805; wait 2310; settle; lull 3670; move readers; wait 45; aim shop; switch; wait 344; cut clients new; wait 13283; sever; probe; slow new old 291; wait 13",
		// A client sent a Produce without a batch, and the broker's INVALID_RECORD counted as a refusal by the new cluster.
		"sites peer brokers far zero acks1: lull 166; begin-switch 160; die new; settle; hang; wait 11; lose",
		// The successor had just been adopted on the lost cluster, where its predecessor had the same producer id (W32).
		"sites peer far zero pair acks1 packed hasty kip848: settle; fence new writing; begin-switch 0; pointed; freeze front-1 13871; wait 31; settle; freeze front-1 3359; wait 13815; collapse; settle; mute old clients; mute new clients; wait 418; kill front-2; lose; haunt",
		// A wave's failback left out a partition that was still on its way to that wave.
		"sites peer brokers far zero goon waves hasty kip848: switch; divide; wait 5; cut old peer-1; wait 17; sever; probe; mend; wait 107; pause orders; wait 13; crash new 0; wait 161",
		// The lost cluster closed connections while it was down, and that counted as a refusal of the clients.
		"sites peer far zero waves acks1: fence old silent; move readers; move readers; wait 13; aim readers; elect new; wait 5435; lose; haunt",
		// New waves were cut out in the lost cluster's ledger before it knew of the failover, and stayed there.
		"sites peer far zero waves acks1 hasty: kill peer-1; wait 468; kill front-1; wait 6479; divide; wait 2579; hang; wait 447; lose; settle; elect new; wait 1993; collapse",
		// An offset was released while its partition was recovering, and the bound on the groups passed it.
		"sites peer zero kip848 rash: mute old clients; mute new clients; wait 223; kill front-1; collapse; create 8518; settle; switch; wait 13027; slow front-1 new 235; wait 4814; elect new; wait 12492; fence new silent; lose; wipe; haunt",
		// The operator ran recover as the verdict said. It replaced the failover's stops, and the failover never ended.
		"sites peer far zero goon packed rash: switch; wait 143; lose; create 902; elect new; wait 11; mend; wait 2607; slow clients new 315; wait 290; mute peer-1 old; wait 1265; settle; lose; kill front-1; wait 3934",
		// The cluster died just after a switch, and the connections that it closed at once counted as a refusal of the clients.
		"sites peer far zero acks1 packed kip848 rash: settle; begin-switch 0; pointed; kill front-1; wait 37; blackout new; wait 5693; settle; restart front-1; wait 441; blackout old; wait 335; sever; probe; mute old front-1; wait 2535",
		// An instance that started on the first way back took the output for a first copy, and let offsets pass it (R9).
		"sites peer brokers far zero packed kip848 rash: lull 17; switch; wait 27; restart peer-1; wait 40; kill front-1; wait 4789; lose; wipe",
	}
}
