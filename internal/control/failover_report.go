package control

import (
	"maps"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// StopReport is the part of a stop's [Result] that concerns all partitions.
type StopReport struct {
	// Complete reports that the stop is done, that the sources were asked for
	// their topics and ends, and that all of it is here.
	Complete bool `json:"complete"`
	// Behind is how many offsets a stop that is not done still has to mirror.
	// It is -1 until an owner has said so.
	Behind int64 `json:"behind"`
	// Listing reports that the sources' new topics are still being looked for.
	Listing bool `json:"listing,omitempty"`
	// OlderRelease reports that an instance runs a release that can't catch up. The stop then behaves as with
	// Request.Now.
	OlderRelease bool `json:"older_release,omitempty"`
	// Writers are the topics that are still written to on the source.
	Writers map[string]ledger.WriteActivity `json:"writers,omitempty"`
	// NewTopics had partitions that were first mirrored by this stop.
	NewTopics []string `json:"new_topics,omitempty"`
	// LeftOut are selected topics of a source that are not here or not stopped,
	// each with the reason.
	LeftOut map[string]string `json:"left_out,omitempty"`
	// Unlisted are the mirrors whose source did not list its topics, each with the reason.
	Unlisted map[string]string `json:"unlisted,omitempty"`
	// Configs has a sentence for each config or ACL that is not as the source had it.
	Configs []string `json:"configs,omitempty"`
}

// Report says how much of its source a STOPPED partition holds.
type Report struct {
	Asked     bool      `json:"asked"`          // the source told the stop its end
	Heard     time.Time `json:"heard,omitzero"` // records that the source acknowledged later may be missing
	SourceEnd int64     `json:"source_end"`     // its last known end; -1: not known
	Missing   int64     `json:"missing"`        // offsets that it is known to have and that are not here; -1: not known
	Complete  bool      `json:"complete"`       // it was asked, and all that it had is here
}

// Report judges a STOPPED partition.
func (p *Partition) Report() Report {
	l := p.Left
	if l == nil {
		// Left holds how far the partition was mirrored at its failover. Without it, nothing is known about missing records.
		return Report{SourceEnd: -1, Missing: -1}
	}
	r := Report{Asked: l.Asked, Heard: l.Heard, SourceEnd: l.SourceEnd, Missing: -1}
	switch {
	case p.Late != nil:
		// The source's late records have been counted since the stop, which is newer than what the stop knew.
		r.SourceEnd = p.Late.SourceEnd
		r.Missing = p.Late.Offsets
		r.Heard = p.Late.Seen
	case l.SourceEnd >= 0 && l.Offset >= 0:
		r.Missing = max(l.SourceEnd-l.Offset, 0)
	}

	// The partition counts as complete only if nothing casts doubt on that.
	switch {
	case !l.Asked:
		// The source did not tell the stop its end, so it may have more than is known.
	case r.Missing != 0:
		// Offsets of the source are missing here, or their number is unknown.
	case l.Why != "":
		// Something kept the stop from catching up with the source.
	case l.Writing != nil:
		// The source's log was still growing.
	case len(l.Open) > 0 || l.Part:
		// Open transactions were left out, or the last transaction may be here only in part.
	case l.Trimmed:
		// The destination's retention had deleted records that the source still kept.
	case p.Lacks:
		// The stop rebuilt a compacted log without the source, so the values of some keys may be missing.
	default:
		r.Complete = true
	}
	return r
}

// topicsOf begins a report with the answers to the stop's orders.
func topicsOf(answers map[string]ledger.FailoverTopics, mirrors []string, now bool) *StopReport {
	rep := &StopReport{Writers: map[string]ledger.WriteActivity{}, LeftOut: map[string]string{}, Unlisted: map[string]string{}}
	for _, m := range mirrors {
		a, ordered := answers[m]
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

func (rep *StopReport) addWriter(topic string, w ledger.WriteActivity) {
	sum := rep.Writers[topic]
	sum.Add(w)
	rep.Writers[topic] = sum
}

// judge finishes the report of a stop that is over.
func (rep *StopReport) judge(parts []Outcome) {
	rep.Complete = len(rep.LeftOut) == 0 && len(rep.Unlisted) == 0
	for i := range parts {
		o := &parts[i]
		if o.Outcome != OutcomeDone {
			rep.Complete = false
			continue
		}
		o.Verdict = new(o.Report())
		rep.Complete = rep.Complete && o.Verdict.Complete
		if o.Left != nil && o.Left.Writing != nil {
			rep.addWriter(o.Topic, *o.Left.Writing)
		}
	}
}

// catchesUp reports whether a partition's failover is waiting for the mirror to reach the source's end.
func catchesUp(p *ledger.Partition) bool {
	if p == nil || p.Record == nil {
		// The partition's ledger entry is missing or unreadable, so nothing tells whether its command has been carried out.
		return false
	}
	// The instance that mirrors the partition leaves a stop command with CatchUp pending until it has reached the source's end.
	return p.Command != nil && p.Command.CatchUp && p.Pending()
}

// addProgress adds the owners' progress notes for the partitions that are catching up.
func (s *Service) addProgress(rep *StopReport, found []*ledger.Partition) {
	topics := map[int64]map[string]bool{} // by the time of their commands
	for _, p := range found {
		p = s.o.View.Partition(p.Topic, p.Partition)
		if catchesUp(p) {
			at := p.Command.At.UnixNano()
			if topics[at] == nil {
				topics[at] = map[string]bool{}
			}
			topics[at][p.Topic] = true
		}
	}

	rep.Behind = -1
	for _, n := range ledger.FailoverProgressNote.All(s.o.View) {
		p, err := ledger.FailoverProgressNote.Read(n) // like a note that is not written yet, it only leaves a count out
		switch {
		case err != nil:
			continue
		case topics[p.At.UnixNano()] == nil:
			// The note is about another stop, or about partitions that are no longer catching up.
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

// progressLife is the age at which a progress note is ignored, because its instance has probably died.
const progressLife = 15 * time.Second
