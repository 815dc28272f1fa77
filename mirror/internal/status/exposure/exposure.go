// Package exposure measures how much of one partition a failover would lose, as a period of time.
//
// Records' timestamps can't be used for this, because producers choose them. Instead, suppose that a request is sent to the source at time
// t, and that the response has the high watermark h. Then every record that the source acknowledged with acks=all before t is below h. Once
// the mirror has reached h, a failover loses nothing that is older than t. Only this process's clock is involved.
package exposure

import (
	"slices"
	"time"
)

// maxSamples limits the memory used for a partition that is far behind.
const maxSamples = 32

// watermarkSample is a high watermark that the source returned, with the time at which the request was sent. Once the copy reaches that
// watermark, a failover loses no record that was acknowledged before that time.
type watermarkSample struct {
	high        int64
	requestedAt time.Time
}

// Meter measures one mirrored partition for the verdict: how many seconds of writes a failover would lose, and how fast the partition is
// copied. The zero value has no measurements. The partition's lock guards the Meter.
type Meter struct {
	samples []watermarkSample // in ascending order of both offset and time
	// furthest is the highest position that the mirror had reached when a response of the source arrived.
	furthest int64

	// WriteError is the newest error from the destination since it last accepted a batch.
	WriteError error

	rate      float64
	rateBytes int64
	rateAt    time.Time
	// caughtUp is the partition's progress when it was last seen without a lag. It is the starting point for measuring the next catch-up,
	// and is not used while one is being measured (baseline is set).
	caughtUp Observation
	baseline *paceBaseline
}

// ObserveWatermark stores the high watermark that the source returned for a request sent at requestedAt. position is how far the log is
// mirrored.
func (m *Meter) ObserveWatermark(high int64, requestedAt time.Time, position int64) {
	n := len(m.samples)
	m.furthest = max(m.furthest, position)
	if high < max(position, 0) {
		// A high watermark below what is mirrored comes from a new leader that has not caught up, or from a log that was truncated or
		// replaced. It would make the copy look complete.
		return
	}
	if n > 0 && !requestedAt.After(m.samples[n-1].requestedAt) {
		return // The samples' times must rise, so ignore a response whose request is no newer than the last stored sample.
	}

	for n > 0 && m.samples[n-1].high >= high {
		n--
	}
	m.samples = append(m.samples[:n], watermarkSample{high, requestedAt})
	if reached := m.newestReached(position); reached > 0 {
		m.samples = slices.Delete(m.samples, 0, reached)
	}
	if len(m.samples) > maxSamples {
		m.dropOneSample()
	}
}

// dropOneSample saves memory by dropping one stored high watermark: the one whose neighbours are closest in time. [Meter.SafeTime] then
// falls back on the previous watermark, which is older. So the estimate of what a failover would lose can only grow, never shrink.
func (m *Meter) dropOneSample() {
	gap := func(i int) time.Duration { return m.samples[i+1].requestedAt.Sub(m.samples[i-1].requestedAt) }
	best := 1
	for i := 2; i < len(m.samples)-1; i++ {
		if gap(i) < gap(best) {
			best = i
		}
	}
	m.samples = slices.Delete(m.samples, best, best+1)
}

// newestReached returns the index of the newest sample whose high watermark is at or below offset, or -1.
func (m *Meter) newestReached(offset int64) int {
	i := 0
	for i < len(m.samples) && m.samples[i].high <= offset {
		i++
	}
	return i - 1
}

// SafeTime returns the time up to which a copy is complete, if the copy ends at offset. The copy has every record that the source
// acknowledged before that time. The result is the zero time if no such time is known.
func (m *Meter) SafeTime(offset int64) time.Time {
	if i := m.newestReached(offset); i >= 0 {
		return m.samples[i].requestedAt
	}
	return time.Time{}
}

// FellBack reports whether a copy that now ends at offset was once longer. If so, the copy has lost records. A stored time at which the
// copy was last complete would then understate what a failover loses.
func (m *Meter) FellBack(offset int64) bool { return offset < m.furthest }

// SetWriteError stores the result of a write to the destination. err is nil for a success.
func (m *Meter) SetWriteError(err error) { m.WriteError = err }

// ratePeriod is the minimum time over which a rate is averaged.
const ratePeriod = 2 * time.Second

// Rate returns the recent throughput in bytes per second, or -1 if there is no measurement yet. bytes is the total that has been mirrored
// so far.
func (m *Meter) Rate(bytes int64, now time.Time) float64 {
	d := now.Sub(m.rateAt)
	if m.rateAt.IsZero() {
		m.rate = -1
		m.rateBytes = bytes
		m.rateAt = now
	} else if d >= ratePeriod {
		m.rate = float64(bytes-m.rateBytes) / d.Seconds()
		m.rateBytes = bytes
		m.rateAt = now
	}
	return m.rate
}
