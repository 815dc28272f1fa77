package virtual

// RefusalObserver is an optional interface of an [Exchange]. Handlers use it to report that a request was refused because the client is
// connected to the wrong cluster, for example for a topic that is read-only on this cluster.
type RefusalObserver interface {
	// ObserveRefusal is called with a description of what was refused, such as: the topic "orders".
	ObserveRefusal(what string)
}

// ReportRefusal reports to x that a request was refused because its client is on the wrong cluster. It does nothing unless x is a
// [RefusalObserver]. Temporary refusals must not be reported.
func ReportRefusal(x Exchange, what string) {
	if d, ok := x.(RefusalObserver); ok {
		d.ObserveRefusal(what)
	}
}
