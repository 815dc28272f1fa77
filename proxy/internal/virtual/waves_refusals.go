package virtual

// Doorkeeper is an [Exchange] that wants to know when its client is on the wrong cluster for something.
type Doorkeeper interface {
	// TurnedAway hears what was refused, as in: the topic "orders".
	TurnedAway(what string)
}

// TurnAway tells x of such a refusal, if x is a [Doorkeeper]. A refusal that ends by itself is none.
func TurnAway(x Exchange, what string) {
	if d, ok := x.(Doorkeeper); ok {
		d.TurnedAway(what)
	}
}
