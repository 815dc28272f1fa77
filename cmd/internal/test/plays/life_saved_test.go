//go:build stories && !race

package plays

import "testing"

// Between them, these lives have every step that the generator writes.
func TestSavedLives(t *testing.T) {
	s := lives(t)
	s.Run(t, s.MustParse(t,
		// Changes through a front, on both clusters, with the same topics at both measurements.
		"acls: create t1 2; write t1 0 3; transact t1 1 1; commit g1 t1 0 1; visit; allow u1; quota u1 1; config t1 retention.ms=-1; "+
			"trim t1 0 1; delete-group g1; look; switch; revoke u1; quota u1 0; grow t1; look; delete t1; autocreate t1; write t1 0 1; look; "+
			"weigh; create t2 3; write t2 0 3; abort t2 1 1; commit g2 t2 0 1; visit; look; switch; delete t2; create t2 1; look; weigh",
		// Changes past the fronts, and what the brokers do by themselves.
		"acls: direct-create t1 2; write t1 0 3; commit g1 t1 0 1; commit g2 t1 0 2; commit g3 lasting0 0 0; direct-allow u1; look; "+
			"direct-trim t1 0 1; direct-grow t1; direct-config t1 retention.ms=3600000; expire 2; elect used; direct-quota u1 2; sleep 10h; "+
			"sweep used; switch; renumber used 7; direct-revoke u1; direct-delete-group g3; write t1 1 2; look; direct-delete t1; "+
			"direct-autocreate t1; look; write t1 0 1; lose",
		// What happens to the machines.
		"tls: create t1 1; write t1 0 2; restart used; write t1 0 1; kill copy; look; dusk; write t1 0 1; delete t1; create t1 2; wait 20; "+
			"look; lapse; outgrow; sleep 8d; sleep 8d; look; renew; look",
		// All records have expired, and only the copy has deleted them when the clients move. One topic ends with aborted records.
		": create t1 1; config t1 retention.ms=86400000; write t1 0 2; write lasting0 0 2; switch; write lasting0 0 3; sleep 2d; "+
			"abort t1 0 2; sleep 8d; restart copy; look; switch; look; switch",
		// Two deletions past the fronts stay harmless when clients delete most other topics, and the copies stay hidden at a switch.
		": create t1 1; create t2 1; write t1 0 1; look; direct-delete t1; direct-delete t2; wait 70; delete lasting1; delete lasting2; "+
			"delete lasting3; look; switch",
		// An election on the copy hides a compacted topic's newest batch, whose records a client then deletes.
		": create t1 1; config t1 cleanup.policy=compact,delete; write t1 0 3; look; elect used; wait 3; elect copy; write t1 0 4; "+
			"trim t1 0 7; write t1 0 1; look; switch",
		// A source that comes back empty.
		"acls: create t1 2; config t1 retention.ms=-1; write t1 1 3; commit g1 t1 1 2; switch; write t1 0 2; wipe",
	))
}
