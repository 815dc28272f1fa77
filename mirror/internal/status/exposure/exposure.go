// Package exposure measures how much of one partition a failover would lose, in time.
//
// Records' timestamps can't tell that, because producers choose them. But if the source answers a question that was sent
// at time t with the high watermark h, then every record that it acknowledged to acks=all before t lies below h. Once
// the mirror has reached h, a failover loses nothing that is older than t. Only this process's clock is involved.
package exposure

import (
	"slices"
	"time"
)

// maxMarks bounds the memory of a partition that is far behind.
const maxMarks = 32

// mark says that the source had nothing at or above high when it was asked.
type mark struct {
	high  int64
	asked time.Time
}

// Meter holds what was measured of one partition. Its zero value knows nothing. The partition's lock guards it.
type Meter struct {
	marks []mark // offsets and times both rise
	// furthest is the highest position at which the source has answered.
	furthest int64

	// Refusal is the destination's newest error since it last took a batch.
	Refusal error

	rate      float64
	rateBytes int64
	rateAt    time.Time
	level     Sighting // the newest one without a backlog, if pacer is nil
	pacer     *pacer
}

// Told notes the source's answer to a question that was sent at asked. position is how far the log is mirrored.
func (m *Meter) Told(high int64, asked time.Time, position int64) {
	n := len(m.marks)
	m.furthest = max(m.furthest, position)
	if high < max(position, 0) {
		// A high watermark below what is mirrored comes from a new leader that has not caught up, or from a log that was truncated or
		// replaced. It would make the copy look complete.
		return
	}
	if n > 0 && !asked.After(m.marks[n-1].asked) {
		return // A response to a request that is at least as new is recorded already, and the times in marks must rise.
	}

	for n > 0 && m.marks[n-1].high >= high {
		n--
	}
	m.marks = append(m.marks[:n], mark{high, asked})
	if passed := m.reached(position); passed > 0 {
		m.marks = slices.Delete(m.marks, 0, passed)
	}
	if len(m.marks) > maxMarks {
		m.thin()
	}
}

// thin drops the mark whose neighbours are closest in time. That can only make a loss look larger.
func (m *Meter) thin() {
	gap := func(i int) time.Duration { return m.marks[i+1].asked.Sub(m.marks[i-1].asked) }
	best := 1
	for i := 2; i < len(m.marks)-1; i++ {
		if gap(i) < gap(best) {
			best = i
		}
	}
	m.marks = slices.Delete(m.marks, best, best+1)
}

// reached returns the index of the newest mark at or below offset, or -1.
func (m *Meter) reached(offset int64) int {
	i := 0
	for i < len(m.marks) && m.marks[i].high <= offset {
		i++
	}
	return i - 1
}

// Safe returns a time before which the source acknowledged nothing at or above offset. It is zero if none is known.
func (m *Meter) Safe(offset int64) time.Time {
	if i := m.reached(offset); i >= 0 {
		return m.marks[i].asked
	}
	return time.Time{}
}

// FellBack reports whether the log has been further than offset. The time when it was last caught up says nothing then.
func (m *Meter) FellBack(offset int64) bool { return offset < m.furthest }

// Wrote notes the result of a write to the destination.
func (m *Meter) Wrote(err error) { m.Refusal = err }

// ratePeriod is the least time over which a rate is averaged.
const ratePeriod = 2 * time.Second

// Rate takes the bytes that were mirrored so far, and returns the recent bytes a second, or -1 at first.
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
