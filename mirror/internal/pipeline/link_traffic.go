package pipeline

import "time"

// One fetcher copies a distant broker's light traffic as quickly as many fetchers do. So the broker gets further fetchers only while its
// traffic needs them, and for wideFor afterwards.

const (
	// trafficTrips is the number of round trips over which traffic is measured.
	trafficTrips = 20
	// heavyBytes is the traffic in that time which fills half of the smallest TCP window.
	heavyBytes = trafficTrips * laneBytes / 2
	// frequentResponses is the number of responses in that time from which topics with zero_loss get further fetchers. A record that arrives
	// during a response waits for the fetcher's next request, and so does its producer.
	frequentResponses = 2
)

// traffic measures what all fetchers of a distant source broker receive. The link's lock guards it.
type traffic struct {
	heavyAt          time.Time // when the traffic last needed several fetchers; zero if that was long ago
	since            time.Time // the start of the measurement in progress
	bytes, responses int
}

// count takes the size of a response with records.
func (t *traffic) count(bytes int, protected bool, rtt time.Duration, now time.Time) {
	if now.Sub(t.since) > trafficTrips*rtt {
		*t = traffic{heavyAt: t.heavyAt, since: now}
	}
	t.bytes += bytes
	t.responses++
	if t.bytes >= heavyBytes {
		t.heavyAt = now
	}
	if protected && t.responses >= frequentResponses {
		t.heavyAt = now
	}
}
