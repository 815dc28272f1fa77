package producers

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func holder(id int64, epoch int16, state string, start int64) *Holder {
	return &Holder{ProducerID: id, Epoch: epoch, State: state, StartMillis: start, TimeoutMillis: 60000}
}

func TestHandoverW5(t *testing.T) {
	const open, done, aborted = "Ongoing", "CompleteCommit", "CompleteAbort"
	vacant := &Holder{ProducerID: 7, Epoch: 6, State: "Empty", StartMillis: -1, TimeoutMillis: FenceTimeoutMillis}
	for name, row := range map[string]struct {
		Handover
		ownEpoch    bool
		want        Treatment
		uncommitted bool
	}{
		"first move":        {Handover{Remote: holder(7, 3, open, 20)}, false, Reinitialise, true},
		"same id and epoch": {Handover{Local: holder(7, 3, done, 10), Remote: holder(7, 3, open, 20)}, false, Reinitialise, true},
		"wrote nothing there": {
			Handover{Local: holder(1, 0, done, 10), Remote: holder(7, 3, "Empty", -1)},
			false,
			Reinitialise,
			true,
		},
		"commit without answer":       {Handover{Remote: holder(7, 3, done, 20)}, false, Reinitialise, false},
		"the same with KIP-890":       {Handover{Remote: holder(7, 4, done, 20)}, true, Reinitialise, false},
		"next transaction of KIP-890": {Handover{Remote: holder(7, 3, done, 20)}, true, Reinitialise, true},
		"aborted by the failback":     {Handover{Remote: holder(7, 4, aborted, 20)}, false, Reinitialise, true},
		"slept, and was taken over":   {Handover{Local: vacant}, false, Reinitialise, true},
		"slept inside a transaction":  {Handover{Local: holder(7, 3, open, 10)}, false, Reinitialise, true},
		"source lost, same id":        {Handover{Local: holder(7, 3, open, 10), RemoteUnknown: true}, false, Reinitialise, false},
		"source lost":                 {Handover{Local: holder(1, 3, done, 10), RemoteUnknown: true}, false, PassThrough, false},
		"slept":                       {Handover{Local: holder(7, 3, done, 20), Remote: holder(1, 0, done, 10)}, false, PassThrough, false},
		"slept, and has a successor":  {Handover{Local: holder(7, 3, done, 10), Remote: holder(1, 0, done, 20)}, false, Zombie, false},
		"had a successor there":       {Handover{Remote: holder(7, 4, done, 20)}, false, Zombie, false},
	} {
		txn := Txn{ProducerID: 7, Epoch: 3, OwnEpoch: row.ownEpoch}
		require.Equal(t, row.want, row.TreatmentOf(txn), name)
		if row.want == Reinitialise {
			require.Equal(t, row.uncommitted, row.Uncommitted(txn), name)
		}
	}

	o := Handover{Local: holder(7, 3, open, 10)}
	for now, want := range map[*Holder]bool{
		nil: false, o.Local: false, vacant: false, holder(7, 4, aborted, 10): false,
		holder(7, 5, "Empty", -1): true, holder(7, 5, aborted, 30): true, holder(8, 3, open, 10): true,
	} {
		require.Equal(t, want, o.UsedSinceSwitch(now), "%+v", now)
	}
}
