package control

import (
	"maps"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// FailoverReport is the summary of a failover over all selected partitions, as part of the [Result] that the operator gets. It says whether
// the destination has all of the source's records, and which topics were left out.
type FailoverReport struct {
	// Complete is true if the failover is done, the sources have reported their topics and end offsets, and the destination has all their
	// records.
	Complete bool `json:"complete"`
	// Behind is how many offsets an unfinished failover still has to mirror. It is -1 until an instance has reported its progress.
	Behind int64 `json:"behind"`
	// Listing is true while the sources are still being searched for new topics.
	Listing bool `json:"listing,omitempty"`
	// OlderRelease is true if an instance runs a release that can't catch up with the source before a failover. The failover then behaves
	// as if Request.Now were set.
	OlderRelease bool `json:"older_release,omitempty"`
	// Writers lists the topics that producers are still writing to on the source.
	Writers map[string]ledger.WriteActivity `json:"writers,omitempty"`
	// NewTopics lists the topics with partitions that were first mirrored during this failover.
	NewTopics []string `json:"new_topics,omitempty"`
	// LeftOut lists the selected topics of a source that are missing on the destination or were not failed over, each with the reason.
	LeftOut map[string]string `json:"left_out,omitempty"`
	// Unlisted names the mirrors whose source's topics could not be listed, each with the reason.
	Unlisted map[string]string `json:"unlisted,omitempty"`
	// Configs has a sentence for each config or ACL that differs from the source's.
	Configs []string `json:"configs,omitempty"`
}

// Completeness says whether a failed-over partition has all records of its source, and how many offsets are missing. Operators get it for
// each partition in the result of a failover.
type Completeness struct {
	SourceResponded bool      `json:"asked"`          // the source reported its end offset during the failover
	AsOf            time.Time `json:"heard,omitzero"` // records that the source acknowledged after this time may be missing
	SourceEnd       int64     `json:"source_end"`     // the source's last known end offset; -1 if unknown
	// Missing is the number of offsets that the source is known to have and that the destination lacks. It is -1 if the number is unknown.
	Missing  int64 `json:"missing"`
	Complete bool  `json:"complete"` // the source responded, and the destination has all its records
}

// CheckCompleteness reports whether a STOPPED partition has all records of its source.
func (p *Partition) CheckCompleteness() Completeness {
	l := p.LastFailover
	if l == nil {
		// LastFailover says how far the partition was mirrored at its failover. Without it, nothing is known about missing records.
		return Completeness{SourceEnd: -1, Missing: -1}
	}
	r := Completeness{SourceResponded: l.Asked, AsOf: l.Heard, SourceEnd: l.SourceEnd, Missing: -1}
	switch {
	case p.Diverged != nil:
		// The records that only the source has were counted after the failover, so this count is newer than the failover's own numbers.
		r.SourceEnd = p.Diverged.SourceEnd
		r.Missing = p.Diverged.Offsets
		r.AsOf = p.Diverged.Seen
	case l.SourceEnd >= 0 && l.Offset >= 0:
		r.Missing = max(l.SourceEnd-l.Offset, 0)
	}

	// The partition is complete only if none of the following cases applies.
	switch {
	case !l.Asked:
		// The source did not report its end offset during the failover, so it may have more records than is known.
	case r.Missing != 0:
		// Offsets of the source are missing on the destination, or their number is unknown.
	case l.Why != "":
		// Something kept the failover from catching up with the source.
	case l.Writing != nil:
		// The source's log was still growing.
	case len(l.Open) > 0 || l.Part:
		// Open transactions were left out, or the destination may have only a part of the last transaction.
	case l.Trimmed:
		// The destination's retention had deleted records that the source still kept.
	case p.MayLackValues:
		// The failover rebuilt a compacted log without the source, so the values of some keys may be missing.
	default:
		r.Complete = true
	}
	return r
}

// newFailoverReport begins the report of a failover. A failover lists the topics on each mirror's source, so that it misses no new topic,
// and results has the outcome by mirror. The last argument is true if the failover has skipped this step, because it doesn't catch up with
// the source.
func newFailoverReport(results map[string]ledger.FailoverTopics, mirrors []string, now bool) *FailoverReport {
	rep := &FailoverReport{Writers: map[string]ledger.WriteActivity{}, LeftOut: map[string]string{}, Unlisted: map[string]string{}}
	for _, m := range mirrors {
		a, ordered := results[m]
		switch {
		case now || !ordered:
			rep.Unlisted[m] = "it was not asked"
		case a.Error != "":
			rep.Unlisted[m] = a.Error
		}
		rep.NewTopics = slices.AppendSeq(rep.NewTopics, maps.Keys(a.New))
		maps.Copy(rep.LeftOut, a.LeftOut)
	}
	slices.Sort(rep.NewTopics)
	return rep
}

func (rep *FailoverReport) addWriter(topic string, w ledger.WriteActivity) {
	sum := rep.Writers[topic]
	sum.Add(w)
	rep.Writers[topic] = sum
}

// finish completes the report of a failover that has ended, and sets the Completeness of each partition that has failed over.
func (rep *FailoverReport) finish(parts []Outcome) {
	rep.Complete = len(rep.LeftOut) == 0 && len(rep.Unlisted) == 0
	for i := range parts {
		o := &parts[i]
		if o.Outcome != OutcomeDone {
			rep.Complete = false
			continue
		}
		o.Completeness = new(o.CheckCompleteness())
		rep.Complete = rep.Complete && o.Completeness.Complete
		if o.LastFailover != nil && o.LastFailover.Writing != nil {
			rep.addWriter(o.Topic, *o.LastFailover.Writing)
		}
	}
}

// isCatchingUp reports whether a partition's failover is waiting for the mirror to reach the source's end.
func isCatchingUp(p *ledger.Partition) bool {
	if p == nil || p.Record == nil {
		// The partition's ledger entry is missing or unreadable, so it is unknown whether a failover is pending.
		return false
	}
	// A failover command with CatchUp stays pending until the partition has been copied up to the source's end.
	return p.Command != nil && p.Command.CatchUp && p.Pending()
}

// addProgress adds to rep the progress of the partitions that are catching up with the source. The instances that mirror these partitions
// publish the progress as notes in the ledger.
func (s *Service) addProgress(rep *FailoverReport, found []*ledger.Partition) {
	topics := map[int64]map[string]bool{} // the topics that are catching up, by the time of their failover commands
	for _, p := range found {
		p = s.o.View.Partition(p.Topic, p.Partition)
		if isCatchingUp(p) {
			at := p.Command.At.UnixNano()
			if topics[at] == nil {
				topics[at] = map[string]bool{}
			}
			topics[at][p.Topic] = true
		}
	}

	rep.Behind = -1
	for _, n := range ledger.FailoverProgressNote.All(s.o.View) {
		// A progress note that can't be read is skipped, as if it had not been written yet. The report then only lacks that note's counts.
		p, err := ledger.FailoverProgressNote.Read(n)
		switch {
		case err != nil:
			continue
		case topics[p.At.UnixNano()] == nil:
			// The note is about another failover, or about partitions that are no longer catching up.
			continue
		case s.o.Now().Sub(p.Written) > progressLife:
			// The instance that wrote the note has probably died.
			continue
		}
		rep.Behind = max(rep.Behind, 0)
		for topic, t := range p.Topics {
			if !topics[p.At.UnixNano()][topic] {
				continue
			}
			rep.Behind += t.Behind
			if t.Rate > 0 {
				rep.addWriter(topic, t.WriteActivity)
			}
		}
	}
}

// progressLife is the age at which a ledger note about a failover's progress is ignored, because the instance that wrote the note has
// probably died.
const progressLife = 15 * time.Second
