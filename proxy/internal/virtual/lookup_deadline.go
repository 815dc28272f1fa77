package virtual

import "time"

// lookupTime keeps a request with thousands of partitions within its client's timeout. A client that times out closes
// the connection and sends the same request again, so it would never get an answer. Once the time is used up, the
// remaining partitions get retryLater instead, and the client asks again for only those.
//
// Look-ups that end in retryLater are not counted. Otherwise a few partitions that can't be served, such as those that
// wait for remote storage, would keep all later ones from their turn.
type lookupTime struct {
	now  func() time.Time
	left time.Duration
}

// fetchLookupTime leaves half of a client's timeout for the read that follows the look-ups.
const fetchLookupTime = lookupPatience / 2

// run runs one partition's look-up, which leaves its error in code. If no time is left, run sets code itself.
func (t *lookupTime) run(code *int16, lookup func(done func()), done func()) {
	if t.left <= 0 {
		*code = retryLater
		done()
		return
	}
	began := t.now()
	lookup(func() {
		if *code != retryLater {
			t.left -= t.now().Sub(began)
		}
		done()
	})
}
