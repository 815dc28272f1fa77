//go:build long

package main

import (
	"testing"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/sim"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/world"
)

func TestSimFreshWithZeroLoss(t *testing.T) {
	world.Require(t)
	sim.ZeroLoss(execute).Fresh(t, 100)
}

// These are two acceptance cases, and the histories that have found faults.
func TestSimWithZeroLoss(t *testing.T) {
	world.Require(t)
	s := sim.Series(execute)
	s.Run(t, s.Parsed(t,
		"sites peer pair brokers far zero: elect new; lose",
		"sites peer pair far zero: freeze front-1 12000; wait 11900; lose; wipe",
		// Retries of batches that a killed owner had mirrored left a gap in the sequences, and killed the producer (W3).
		"sites peer zero: kill front-1; wait 2932; mend; freeze peer-1 5320; wait 1836; lose",
		// The clients came back before their cluster had followed them, and the cut records could not be imported.
		"sites peer zero: switch; wait 28; sever; probe",
		// The report named the offsets from the copy's end on, but readers had got a transaction below it that lacked its marker.
		"sites peer zero far: pause orders; wait 74; lift; wait 1537; lose",
		// A producer was fenced by what the coordinator remembered of its own earlier stay (W5).
		"sites peer zero pair brokers far txn goon: wait 4000; switch; wait 9691; mute old new; wait 45; kill front-2; wait 2873; lose; settle; blackout new; wait 5299; lose",
		"sites peer zero goon: switch; wait 23; kill peer-1; wait 4648; lose; late",
		// A successor left an aborted transaction out. The report named it as lost, and its producer's next one was appended again.
		"sites peer zero far txn: elect old; wait 359; kill front-1; wait 12792; lose; late",
		// The owners lost their partitions with the destination, and forgot the batches whose answers were held (W3).
		"sites peer zero far goon: blackout new; wait 3858; collapse",
		"sites peer zero brokers goon: blackout new; wait 3638; collapse",
		// The answer to a commit is lost at a switch. Only the epoch of its markers tells that it has succeeded.
		"sites peer zero far txn: wait 4000; settle; begin-switch 379; mute new clients; wait 4939; probe",
		// A commit had waited behind a cut link, and ended its producer's next transaction when that came back (W21).
		"sites peer zero far: switch; wait 3323; pause output; wait 7; cut front-1 new; wait 6254; sever; probe; late",
		// Two fronts lifted the hold at once, and the higher lift never ended.
		"sites peer zero far goon: move-ledger 17955; settle",
	))
}
