package sim

import (
	"cmp"
	"slices"
	"strings"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
)

// standing is what a verdict or a report says about transactions.
type standing struct {
	Protected, Whole, Conditional bool
	Cause                         string
}

func (r *run) noteTransactions(l *loss) {
	switch t := l.assured.Transactions; {
	case t.Whole:
		r.Count(plot.Events, "a report calls transactions whole", 1)
	case r.Has("txn") && l.protectedTxns:
		r.Count(plot.Events, "a report can't confirm transactions that were protected: "+t.Cause, 1)
	case r.Has("txn"):
		r.Count(plot.Events, "a report can't confirm transactions: "+t.Cause, 1)
	}
}

// exactThrough reports whether the verdict before a loss, or the report after it, has promised that transactions are whole.
func (a *auditor) exactThrough(l *loss) bool {
	if l.assured.Transactions.Whole && !l.unheardLift {
		return true // The report has promised it, and its condition that no hold was lifted is true.
	}
	// The verdict's promise doesn't count if clients may go on without the other cluster, or if a lift may have been in force.
	return l.protectedTxns && !a.Has("goon") && !a.liftedBefore(l)
}

// transactions checks what zero_loss promises for those, if it has done so at every loss. A record that has come back from an
// export counts as absent, because the failover has left it out.
func (a *auditor) transactions() error {
	if !a.Has("txn") || slices.ContainsFunc(a.losses, func(l *loss) bool { return !a.exactThrough(l) }) {
		return nil
	}
	torn := findings{kind: "a protected transaction is torn"}
	lost := findings{kind: "a protected commit is lost"}
	shown := findings{kind: "a transaction shows whose producer was told to repeat it"}
	inexact := findings{kind: "the protected application is not exact"}
	members, outputs := map[string]*write{}, map[string]int{}
	there := func(w *write) bool { return len(a.places[w.value]) > 0 && !a.exported[w.value] }
	for value, w := range a.journal.writes {
		input, _, isOutput := strings.Cut(value, "/")
		name, _, isOrder := strings.Cut(value, ".")
		switch {
		case w.topic == outputTopic && isOutput && there(w):
			outputs[input]++
		case w.topic != ordersTopic || !isOrder:
		case members[name] == nil:
			members[name] = w
		case there(members[name]) != there(w):
			torn.add("%v is at %v, and %v at %v; %s", w, a.places[value], members[name], a.places[members[name].value], a.said())
		}
		transactional := isOutput || isOrder
		if transactional && w.fate == acknowledged && a.shown[w.place] != value {
			lost.add("%v; %s", w, a.said())
		} else if w.fate == denied && there(w) {
			shown.add("%v is at %v; %s", w, a.places[value], a.said())
		}
	}
	for at, value := range a.shown {
		if at.topic == eventsTopic && outputs[value] != len(a.places[value]) {
			inexact.add("%v has %d outputs; %s", a.journal.writes[value], outputs[value], a.said())
		}
	}
	return cmp.Or(torn.err(), lost.err(), shown.err(), inexact.err())
}
