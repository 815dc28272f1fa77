package seats

import "time"

// Timeouts are the longest that the members of a group have joined with. They are stored, because only a JoinGroup tells them, and a
// member may send none for months. Shorter ones than the usual are not: a seat that outlasts its client's timeout evicts nobody.
type Timeouts struct {
	SessionMillis   int32 `json:"session_ms,omitempty"`
	RebalanceMillis int32 `json:"rebalance_ms,omitempty"`
}

// These are the defaults of Java and librdkafka.
const usualSessionMillis, usualRebalanceMillis = 45_000, 300_000

// Max returns the longer of each timeout.
func (t Timeouts) Max(o Timeouts) Timeouts {
	return Timeouts{max(t.SessionMillis, o.SessionMillis), max(t.RebalanceMillis, o.RebalanceMillis)}
}

// unusual returns those of a member's timeouts that are longer than the usual ones. The others are zero.
func (t Terms) unusual() (long Timeouts) {
	if t.SessionMillis > usualSessionMillis {
		long.SessionMillis = t.SessionMillis
	}
	if t.RebalanceMillis > usualRebalanceMillis {
		long.RebalanceMillis = t.RebalanceMillis
	}
	return long
}

// Timeouts returns those of the groups that have a member with a long one. It goes by the members whose sessions may still last.
func (r *Roll) Timeouts(now time.Time) map[string]Timeouts {
	r.mu.Lock()
	defer r.mu.Unlock()
	byGroup := map[string]Timeouts{}
	for _, m := range r.members {
		long := m.unusual()
		session := time.Duration(m.SessionMillis) * time.Millisecond
		if long != (Timeouts{}) && now.Sub(m.heard) < session {
			byGroup[m.Group] = byGroup[m.Group].Max(long)
		}
	}
	return byGroup
}

// Version rises whenever the roll has news.
func (r *Roll) Version() int64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.version
}
