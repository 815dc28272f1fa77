package protocol

// coordinators patches the addresses in a FindCoordinator response. Up to v3, the response has one coordinator at the top level. From v4,
// it has an array of coordinators (KIP-699). An entry with an error has node −1 and an empty host, and stays unchanged.
func (p *addressPatcher) coordinators(version int16) {
	r := &p.r
	if version >= 1 {
		r.i32() // throttle
	}
	if version <= 3 {
		r.i16() // error
		if version >= 1 {
			r.nullableString() // message
		}
		p.patchAddress()
		return
	}
	n, _ := r.arrayLen(13)
	for range n {
		r.str() // key
		p.patchAddress()
		r.i16() // error
		r.nullableString()
		r.tags()
	}
}
