package engine

import (
	"errors"
	"reflect"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	judged "github.com/lockstep-kafka/lockstep/internal/status/verdict"
)

// The monitor and the failovers may query a partition before its goroutine has read its state from the ledger, or after it has failed to.
// Reflection makes the test cover methods that are added later.
func TestEveryMethodWorksWithoutARecord(t *testing.T) {
	for name, damage := range map[string]error{"not begun": nil, "unusable entry": errors.New("damaged")} {
		takenOver := func() *Partition {
			was := runningPartition(t)
			entry := was.eng.Store.Partition("t", 0)
			entry.Checkpoint, entry.Err = &ledger.Checkpoint{Position: 7}, damage
			entry.Command = &ledger.Command{Seq: 1, Desired: epoch.StateStopped, CatchUp: true}
			p := newPartition(was.eng, Spec{Topic: "t"})
			require.False(t, damage != nil && p.loadState())
			return p
		}
		for m := range reflect.TypeFor[*Partition]().Methods() {
			if m.Name == "HeadersFailed" || m.Name == "Omits" { // their arguments come from a record
				continue
			}
			args := []reflect.Value{reflect.ValueOf(takenOver())}
			for i := 1; i < m.Type.NumIn(); i++ {
				if in := m.Type.In(i); in.Kind() == reflect.Pointer {
					args = append(args, reflect.New(in.Elem()))
				} else {
					args = append(args, reflect.Zero(in))
				}
			}
			assert.NotPanics(t, func() { m.Func.Call(args) }, "%s: %s", name, m.Name)
		}
		r := judged.Reading{Records: -1}
		takenOver().Measure(&r, time.Now())
		require.EqualValues(t, -1, r.Records, name)
		require.Zero(t, r.Safe, name)
	}
}
