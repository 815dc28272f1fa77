package crowd

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// spelled expands the names in events and records, which are separated by semicolons.
func spelled(text string) []string {
	text = strings.NewReplacer("$i", "java-idempotent", "$p", "java-plain", "$t", "java-txn", "$r", "franz-plain", "$c", "java-classic").Replace(text)
	return strings.FieldsFunc(text, func(r rune) bool { return r == ';' })
}

// heard returns a history with moves at the times 100 and 200. The consumer $c reads only the producer $r, and has
// committed the first record of partition 2.
func heard(t *testing.T, events string) *history {
	t.Helper()
	h := newHistory([]Client{{Java, Idempotent, 0}, {Java, Plain, 0}, {Java, Transactional, 0}, {Franz, Plain, 1}, {Java, Classic, 1}}, 1)
	h.moveStarts = []int64{100, 200}
	h.members["java-classic"].committed = map[int32]int64{2: 1}
	for _, line := range spelled(events) {
		require.NoError(t, h.handleEvent(line))
	}
	return h
}

func TestJudgeFindsEachFault(t *testing.T) {
	const committed = "$t 2 ACK $t 0 1 0 5 1;$t 2 ACK $t 1 1 1 5 1"
	for _, c := range []struct {
		name, events, log string
		want              []Fault
	}{
		{"all is well", "$r 2 ACK $r 0 0 0 7 1;$c 3 GOT $r 0 0 0 7;" + committed, "$r 0 0 0 7;$t 0 1 0 5;$t 1 1 1 5", nil},
		{"lost", "$p 2 ACK $p 0 0 0 0 1", "", []Fault{Lost}},
		{"doubled", "", "$i 0 0 0 0;$i 0 0 0 1", []Fault{Doubled}},
		{"swapped", "", "$i 1 0 0 0;$i 0 0 0 1", []Fault{OutOfOrder}},
		{"partitions have no common order", "", "$i 1 0 0 0;$i 0 0 1 0", nil},
		{"a producer without an id may double and swap", "", "$p 1 0 0 0;$p 0 0 0 1;$p 0 0 0 2", nil},
		{"skipped", "$c 3 GOT $r 1 0 0 1", "$r 0 0 0 0;$r 1 0 0 1", []Fault{Skipped}},
		{
			"rewound", "$c 3 GOT $r 0 0 2 0;$c 3 GOT $r 1 0 2 1;$c 4 GOT $r 0 0 2 0;$c 4 GOT $r 1 0 2 1",
			"$r 0 0 2 0;$r 1 0 2 1",
			[]Fault{Rewound},
		},
		{"half a transaction", committed, "$t 0 1 0 5", []Fault{Partial, Lost}},
		{"an aborted transaction", "$t 2 ABORT x", "$t 0 0 0 0;$t 1 0 1 0", []Fault{Partial}},
		{"acknowledged elsewhere", "$i 2 ACK $i 0 0 0 4 1", "$i 0 0 0 5", []Fault{Misplaced}},
		{"read and gone", "$c 3 GOT $r 0 0 0 0", "", []Fault{Misplaced}},
		{"an error", "$c 3 ERR x", "", []Fault{APIError}},
		{"an abort in each move", "$t 199 ABORT x;$t 200 ABORT x", "", nil},
		{"two aborts in one move", "$t 100 ABORT x;$t 199 ABORT x", "", []Fault{Aborts}},
	} {
		t.Run(c.name, func(t *testing.T) {
			h := heard(t, c.events)
			var log []record
			for _, text := range spelled(c.log) {
				r, _, err := h.parse(text)
				require.NoError(t, err)
				log = append(log, r)
			}
			v := h.verify(log)
			var found []Fault
			for kind, all := range v.Faults {
				for range all {
					found = append(found, kind)
				}
			}
			require.ElementsMatch(t, c.want, found)
			require.Equal(t, c.want == nil, v.Err() == nil)
		})
	}
}

// In the first move the producer is stopped, and in the second one partition stands still.
func TestWaits(t *testing.T) {
	moves := heard(t, "$r 90 ACK $r 0 0 0 0 89;$r 90 IDLE 1;$c 91 GOT $r 0 0 0 0;$c 150 GOT $r 0 0 0 0;$r 190 ACK $r 1 0 0 1 189;$c 199 GOT $r 1 0 0 1;"+
		"$r 210 ACK $r 3 0 0 2 209;$r 230 ACK $r 2 0 1 0 201;$c 231 GOT $r 2 0 1 0;$c 260 GOT $r 3 0 0 2").verify(nil).Moves
	const ms = time.Millisecond
	require.Equal(t, []Move{
		{Producers: Waits{"franz-plain": 100 * ms}, Consumers: Waits{"java-classic": 108 * ms}, Aborts: map[string]int{}, ReadAgain: 1},
		{Producers: Waits{"franz-plain": 29 * ms}, Consumers: Waits{"java-classic": 50 * ms}, Aborts: map[string]int{}},
	}, moves)
}

func TestProgressNeedsNewRecordsInARow(t *testing.T) {
	require.ElementsMatch(t,
		[]string{"java-idempotent gets no answers", "java-plain gets no answers", "java-classic doesn't get the records of franz-plain"},
		heard(t, "$i 20 ACK $i 0 0 0 0 9;$i 20 ACK $i 1 0 1 0 11;$p 20 ACK $p 0 0 0 0 11;$p 20 ACK $p 2 0 0 1 11;"+
			"$t 20 ACK $t 0 0 0 0 11;$t 20 ACK $t 1 0 1 0 11;$r 20 ACK $r 0 0 0 0 11;$r 20 ACK $r 1 0 1 0 11;$c 21 GOT $r 1 0 1 0").laggingClients(10, 2))
}

func TestDeadClientsAndInventedRecordsEndTheRun(t *testing.T) {
	for _, line := range spelled("$t 1 DEAD fenced;$c 1 GOT nobody 0 0 0 0;$c 1 GOT $r x 0 0 0;nonsense") {
		require.Error(t, heard(t, "").handleEvent(line), line)
	}
}
