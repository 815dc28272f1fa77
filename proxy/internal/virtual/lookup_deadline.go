package virtual

import "time"

// lookupBudget is the time that one client request has left for looking up offsets in the broker's log. It keeps a request with thousands
// of partitions within the client's timeout. A client that times out closes the connection and sends the same request again, so it would
// never get a response. Once the time is used up, the remaining partitions get a retriable error, and the client requests only those again.
//
// If a look-up runs but can't finish for now, for example because remote storage is slow, its time is not counted. Otherwise a few such
// partitions would starve all later partitions.
type lookupBudget struct {
	now  func() time.Time
	left time.Duration
}

// fetchLookupTime limits how long a Fetch may spend on translating its offsets to the broker's. It leaves half of a client's timeout for
// fetching the records.
const fetchLookupTime = maxLookupWait / 2

// run runs one partition's look-up, which stores its error in code. If no time is left, run skips the look-up and sets code to retryLater.
func (t *lookupBudget) run(code *int16, lookup func(done func()), done func()) {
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
