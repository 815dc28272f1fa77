package sim

import (
	"cmp"
	"slices"
	"strings"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
)

func (r *run) countTxnGuarantee(l *loss) {
	switch t := l.reported.Transactions; {
	case t.Whole:
		r.Count(plot.Events, "a report calls transactions whole", 1)
	case r.Has("txn") && l.protectedTxns:
		r.Count(plot.Events, "a report can't confirm transactions that were protected: "+t.Cause, 1)
	case r.Has("txn"):
		r.Count(plot.Events, "a report can't confirm transactions: "+t.Cause, 1)
	}
}

// txnsGuaranteed reports whether the verdict before the loss l, or the report after it, has guaranteed that transactions are whole.
func (a *auditor) txnsGuaranteed(l *loss) bool {
	if l.reported.Transactions.Whole && !l.unreportedLift {
		return true // The report gives the guarantee, and its condition that no hold was lifted is true.
	}
	// The verdict's guarantee doesn't apply if clients may continue without the other cluster, or if a lift may have been in force.
	return l.protectedTxns && !a.Has("goon") && !a.liftedBefore(l)
}

// checkTransactions checks what zero_loss guarantees for transactions, if Lockstep has given that guarantee at every loss. A record that
// was restored from an export counts as absent, because the failover had omitted it.
func (a *auditor) checkTransactions() error {
	if !a.Has("txn") || slices.ContainsFunc(a.losses, func(l *loss) bool { return !a.txnsGuaranteed(l) }) {
		return nil
	}
	torn := violations{kind: "a protected transaction is torn"}
	lost := violations{kind: "a protected commit is lost"}
	shown := violations{kind: "a transaction shows whose producer was told to repeat it"}
	inexact := violations{kind: "the protected application is not exact"}
	firstOfTxn, outputs := map[string]*write{}, map[string]int{}
	there := func(w *write) bool { return len(a.locations[w.value]) > 0 && !a.exported[w.value] }
	for value, w := range a.observed.writes {
		input, _, isOutput := strings.Cut(value, "/")
		name, _, isOrder := strings.Cut(value, ".")
		switch {
		case w.topic == outputTopic && isOutput && there(w):
			outputs[input]++
		case w.topic != ordersTopic || !isOrder:
		case firstOfTxn[name] == nil:
			firstOfTxn[name] = w
		case there(firstOfTxn[name]) != there(w):
			torn.add("%v is at %v, and %v at %v; %s",
				w, a.locations[value], firstOfTxn[name], a.locations[firstOfTxn[name].value], a.describeLosses())
		}
		transactional := isOutput || isOrder
		if transactional && w.outcome == acknowledged && a.shown[w.location] != value {
			lost.add("%v; %s", w, a.describeLosses())
		} else if w.outcome == denied && there(w) {
			shown.add("%v is at %v; %s", w, a.locations[value], a.describeLosses())
		}
	}
	for at, value := range a.shown {
		if at.topic == eventsTopic && outputs[value] != len(a.locations[value]) {
			inexact.add("%v has %d outputs; %s", a.observed.writes[value], outputs[value], a.describeLosses())
		}
	}
	return cmp.Or(torn.err(), lost.err(), shown.err(), inexact.err())
}
