package seats

import "time"

// Timeouts are the longest session and rebalance timeouts that any member of a group has joined with. They are stored in the ledger for the
// group's future seats, because only a JoinGroup contains them, and a member may send none for months.
//
// Only timeouts above the clients' defaults are stored. If none are stored, a seat gets the defaults. These may be longer than its
// consumer's own timeouts, which is safe: only a timeout that is too short could evict the consumer.
type Timeouts struct {
	SessionMillis   int32 `json:"session_ms,omitempty"`
	RebalanceMillis int32 `json:"rebalance_ms,omitempty"`
}

// These are the default timeouts of the Java client and librdkafka.
const defaultSessionMillis, defaultRebalanceMillis = 45_000, 300_000

// Max returns the longer of each timeout.
func (t Timeouts) Max(o Timeouts) Timeouts {
	return Timeouts{max(t.SessionMillis, o.SessionMillis), max(t.RebalanceMillis, o.RebalanceMillis)}
}

// longTimeouts returns the member's timeouts that are longer than the defaults. A timeout that is not longer is zero in the result.
func (t Terms) longTimeouts() (long Timeouts) {
	if t.SessionMillis > defaultSessionMillis {
		long.SessionMillis = t.SessionMillis
	}
	if t.RebalanceMillis > defaultRebalanceMillis {
		long.RebalanceMillis = t.RebalanceMillis
	}
	return long
}

// Timeouts returns, by group, the longest session and rebalance timeouts with which the members have joined. Only timeouts above the Java
// client's defaults count, and a group without such a timeout is left out. Members that have been idle for longer than their session
// timeout are ignored.
func (r *MemberTable) Timeouts(now time.Time) map[string]Timeouts {
	r.mu.Lock()
	defer r.mu.Unlock()
	byGroup := map[string]Timeouts{}
	for _, m := range r.members {
		long := m.longTimeouts()
		session := time.Duration(m.SessionMillis) * time.Millisecond
		if long != (Timeouts{}) && now.Sub(m.lastSeen) < session {
			byGroup[m.Group] = byGroup[m.Group].Max(long)
		}
	}
	return byGroup
}

// Version returns a number that rises whenever a member is added or changed.
func (r *MemberTable) Version() int64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.version
}
