package virtual

import (
	"math"
	"math/rand/v2"
)

// If a fetch session has ever included a mirrored partition, the proxy manages the session in place of the broker. It follows KIP-227 and
// Kafka's FetchSession.scala. An incremental response depends on what the client has received. The broker doesn't know that, because the
// proxy removes hidden batches and changes offsets (M3).

// These session epochs have a special meaning (see Kafka's FetchMetadata).
const (
	sessionEpochInitial int32 = 0
	sessionEpochFinal   int32 = -1
)

// requestedPart is one partition's entry in a client's Fetch request, with the offsets and epochs as the client sent them.
type requestedPart struct {
	topic        string   // the topic's name in Fetch v0–12, otherwise ""
	id           [16]byte // the topic's id in Fetch v13+, otherwise zero
	partition    int32
	offset       int64
	currentEpoch int32 // -1 if the client sent none
	lastEpoch    int32 // -1 if the client sent none
	logStart     int64 // sent only by followers
	maxBytes     int32
}

// requestedKey is the map key for a partition in a Fetch request or fetch session. It identifies the topic as the client does, by name or
// by id.
type requestedKey struct {
	topic     string
	id        [16]byte
	partition int32
}

func (w *requestedPart) key() requestedKey { return requestedKey{w.topic, w.id, w.partition} }

// sessionPart is a partition of an incremental fetch session, with the high watermark and log start that the client last received. The
// proxy compares these offsets to decide whether the next response must include the partition.
type sessionPart struct {
	requestedPart
	hw, logStart int64 // -1 forces the partition into the next response
}

// fetchSession is an incremental fetch session (KIP-227) that the proxy keeps for a client in place of the broker. It remembers the
// client's partitions between Fetch requests.
type fetchSession struct {
	id    int32
	epoch int32 // the session epoch that the next request must have
	byID  bool
	parts map[requestedKey]*sessionPart
	order []*sessionPart // reading order; a partition that got records moves to the end
}

func nextSessionEpoch(e int32) int32 {
	switch {
	case e < 0:
		return sessionEpochFinal
	case e == math.MaxInt32:
		return 1
	}
	return e + 1
}

// newSession opens a session for the partitions of a full request. It returns nil if there are no partitions or too many. The client then
// gets no session, as from a broker whose cache is full.
func (s *ConnState) newSession(byID bool, parts []requestedPart) *fetchSession {
	if len(parts) == 0 || len(parts) > maxPartitionsPerSess {
		return nil
	}
	if s.sessions == nil {
		s.sessions = map[int32]*fetchSession{}
	}
	if len(s.sessions) >= maxSessionsPerConn {
		clear(s.sessions) // The client opens a new session after FETCH_SESSION_ID_NOT_FOUND.
	}
	fs := &fetchSession{epoch: nextSessionEpoch(sessionEpochInitial), byID: byID, parts: map[requestedKey]*sessionPart{}}
	for fs.id == 0 || s.sessions[fs.id] != nil {
		fs.id = rand.Int32N(math.MaxInt32-1) + 1
	}
	fs.update(parts, nil)
	s.sessions[fs.id] = fs
	return fs
}

// update adds, changes and forgets partitions as an incremental request says. It returns false if the session would
// grow too large.
func (fs *fetchSession) update(parts []requestedPart, forgotten []requestedKey) bool {
	for i := range parts {
		k := parts[i].key()
		if sp := fs.parts[k]; sp != nil {
			sp.requestedPart = parts[i]
			continue
		}
		if len(fs.parts) >= maxPartitionsPerSess {
			return false
		}
		sp := &sessionPart{requestedPart: parts[i], hw: -1, logStart: -1}
		fs.parts[k] = sp
		fs.order = append(fs.order, sp)
	}
	if len(forgotten) == 0 {
		return true
	}
	for _, k := range forgotten {
		delete(fs.parts, k)
	}
	kept := fs.order[:0]
	for _, sp := range fs.order {
		if fs.parts[sp.key()] == sp {
			kept = append(kept, sp)
		}
	}
	clear(fs.order[len(kept):])
	fs.order = kept
	return true
}

// requested lists the session's partitions in the order in which to read them.
func (fs *fetchSession) requested() []requestedPart {
	out := make([]requestedPart, len(fs.order))
	for i, sp := range fs.order {
		out[i] = sp.requestedPart
	}
	return out
}

// partSummary is a summary of one partition's entry in a Fetch response. The fetch session uses it to decide whether an incremental
// response must include the partition.
type partSummary struct {
	key          requestedKey
	hw, logStart int64
	data         bool // the entry has records
	always       bool // the entry has an error, a diverging epoch or a preferred replica
	failed       bool // the entry has an error
}

// trackResponse remembers the offsets of a partition's response, and reports whether an incremental response must include the partition. It
// corresponds to Kafka's CachedPartition.maybeUpdateResponseData.
func (fs *fetchSession) trackResponse(a partSummary) bool {
	sp := fs.parts[a.key]
	if sp == nil {
		return true
	}
	// A client learns a new high watermark or log start only from a response that includes the partition.
	offsetsChanged := sp.hw != a.hw || sp.logStart != a.logStart
	must := a.data || a.always || offsetsChanged
	sp.hw = a.hw
	sp.logStart = a.logStart
	if a.failed {
		sp.hw = -1 // After an error, the next response must include the partition even if nothing has changed.
	}
	return must
}

// rotate moves the partitions that got records to the end of the reading order, so that a size limit starves no partition.
func (fs *fetchSession) rotate(data map[requestedKey]bool) {
	if len(data) == 0 {
		return
	}
	kept := make([]*sessionPart, 0, len(fs.order))
	var moved []*sessionPart
	for _, sp := range fs.order {
		if data[sp.key()] {
			moved = append(moved, sp)
		} else {
			kept = append(kept, sp)
		}
	}
	fs.order = append(kept, moved...)
}
