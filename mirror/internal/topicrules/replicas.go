package topicrules

import "fmt"

const minInSync = "min.insync.replicas"

// Replicas holds a topic's replication factor on the source and on the destination, where 0 means unknown. It is used to choose the copy's
// min.insync.replicas, and to warn if the copy has fewer replicas than the source.
type Replicas struct {
	Source, Destination int
	Configured          bool // the mirror's replication_factor is set
}

// cappedMinInSync returns the source's min.insync.replicas, lowered to fit the copy's replication factor. If the source's topic accepts
// writes while one replica is down, the copy should too. So if the copy has fewer replicas than such a topic, the result is at most the
// copy's factor minus one, but at least 1.
func (f Facts) cappedMinInSync() int64 {
	n := f.Source.Int(minInSync)
	srcReplicas := int64(f.Replicas.Source)
	dstReplicas := int64(f.Replicas.Destination)
	if dstReplicas < srcReplicas && n < srcReplicas {
		return min(n, max(dstReplicas-1, 1))
	}
	return min(n, dstReplicas)
}

// minInSync returns the min.insync.replicas to set on the copy, or 0 to leave the config unchanged. A value that an operator has set takes
// precedence. The destination's default stays in force if it is at least as high as the source's default.
func (f Facts) minInSync() int64 {
	n := f.cappedMinInSync()
	src := f.Source[minInSync]
	have := f.Topic[minInSync]
	if f.Replicas.Destination == 0 || !f.Rules.Filter.Selects(minInSync) {
		return 0
	}
	// Dynamic means that the value is set on the topic itself. f.Set has the values that Lockstep has set on the topic.
	setByOperator := have.Dynamic && have.Value != f.Set[minInSync]
	if setByOperator && (!src.Dynamic || number(have.Value) != n) {
		// The operator's value takes precedence, with one exception: the source's topic sets the config too, and the operator has chosen
		// the value that Lockstep would set. Lockstep then treats the value as its own, so that later changes on the source are copied.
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

// ReplicationWarnings returns a warning if the copy has fewer replicas than the source, unless the operator has configured the mirror's
// replication_factor.
func (f Facts) ReplicationWarnings() []string {
	r := f.Replicas
	if r.Configured || r.Destination == 0 || r.Destination >= r.Source {
		return nil
	}
	text := fmt.Sprintf("the replication factor is %d on the source and %d on the destination", r.Source, r.Destination)
	if srcMinInSync := f.Source.Int(minInSync); f.cappedMinInSync() < srcMinInSync {
		text += fmt.Sprintf(", which is too few for its min.insync.replicas of %d", srcMinInSync)
	}
	return []string{text +
		", so the copy is less safe: add replicas with kafka-reassign-partitions.sh once the destination has the brokers, " +
		fmt.Sprintf("or accept it by setting the mirror's replication_factor to %d", r.Destination)}
}
