package topicrules

import "fmt"

const minInSync = "min.insync.replicas"

// Replicas says how many replicas a topic's partitions have at least. 0 means unknown.
type Replicas struct {
	Source, Here int
	Chosen       bool // the mirror's replication_factor is set
}

// inSync returns the source's min.insync.replicas, as far as the copy's replicas allow it. A copy with fewer replicas
// stays writable without one of them, if the source does.
func (f Facts) inSync() int64 {
	n := f.Source.Int(minInSync)
	there := int64(f.Replicas.Source)
	here := int64(f.Replicas.Here)
	if here < there && n < there {
		return min(n, max(here-1, 1))
	}
	return min(n, here)
}

// minInSync returns the value to set, or 0 to leave the key alone. The operator's own value wins. A default of the
// destination stays if it is no lower than the source's default.
func (f Facts) minInSync() int64 {
	n := f.inSync()
	src := f.Source[minInSync]
	have := f.Topic[minInSync]
	if f.Replicas.Here == 0 || !f.Rules.Filter.Selects(minInSync) {
		return 0
	}
	// Dynamic means set on the topic itself, and f.Set has the values that Lockstep has set there.
	setByOperator := have.Dynamic && have.Value != f.Set[minInSync]
	if setByOperator && (!src.Dynamic || number(have.Value) != n) {
		// The operator's value wins. The exception is a value that equals n while the source's topic sets the key too. Lockstep then treats
		// it as its own, so that it follows the source's later changes.
		return 0
	}

	inherited := have
	if have.Dynamic || f.Topic == nil {
		inherited = f.Defaults[minInSync]
	}
	switch {
	case src.Dynamic:
		return n // The source's topic has the key set, so the copy gets it too.
	case n == 1:
		return 0 // The destination's default can't be below 1, so it is high enough.
	case !inherited.Dynamic && number(inherited.Value) >= n:
		return 0 // The destination's default is known, and is high enough.
	}
	return n
}

// Weaker describes how the copy is less safe than the source, apart from what its operator has chosen.
func (f Facts) Weaker() []string {
	r := f.Replicas
	if r.Chosen || r.Here == 0 || r.Here >= r.Source {
		return nil
	}
	text := fmt.Sprintf("the replication factor is %d on the source and %d on the destination", r.Source, r.Here)
	if there := f.Source.Int(minInSync); f.inSync() < there {
		text += fmt.Sprintf(", which is too few for its min.insync.replicas of %d", there)
	}
	return []string{text +
		", so the copy is less safe: add replicas with kafka-reassign-partitions.sh once the destination has the brokers, " +
		fmt.Sprintf("or accept it by setting the mirror's replication_factor to %d", r.Here)}
}
