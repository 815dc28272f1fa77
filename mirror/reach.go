package mirror

// inHand is the source offset below which a stop would keep everything that has
// committed, without asking the source. mu is held.
func (p *Partition) inHand() int64 { return p.tail.position }
