package wavenote

import (
	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// EndsNote holds the end offsets of the topics that a mirror's switch left on the source. These topics belong to other mirrors or waves,
// and the switched clients go on reading them from copies that may lag. The proxy reports at least the stored offsets, so that no client
// sees an end offset go back.
var EndsNote = ledger.Declare[Ends]("switch-ends", ledger.PerMirror, "4598f4ab").Loose()

// Ends has the source's end offsets at the time of a switch, by topic name. It covers the topics that the switch left on the source,
// because they belong to a different mirror or wave. The switched clients go on reading these topics from the copies, and the proxy reports
// at least these offsets. So the clients never see an end offset go back, even if a copy lags or is held up by an open transaction.
type Ends map[string]TopicEnds

// TopicEnds has the end offsets of one topic that stayed on the source when some of its readers were switched. These readers now use the
// topic's copy, and are never shown lower end offsets. TopicEnds covers only the partitions whose copies may have been lagging.
type TopicEnds struct {
	ID         ledger.ID     `json:"id"`
	Partitions map[int32]End `json:"partitions"`
}

// End is the last stable offset and the high watermark that a partition had on the source at a switch. Clients that have moved are never
// shown lower offsets for the partition's copy.
type End struct {
	Stable int64 `json:"s"`
	High   int64 `json:"h"`
	// CutAt is the value that the partition's CutAt had when these offsets were stored. That number rises with each truncation, and with
	// each failback. If it has risen since, the offsets are invalid, because the log may now end lower.
	CutAt int64 `json:"c"`
}

// At returns the end offset for the given isolation level.
func (e End) At(isolation int8) int64 {
	if isolation == 0 {
		return e.High
	}
	return e.Stable
}

// Add stores a partition's last stable offset and high watermark in e.
func (e Ends) Add(p *ledger.Partition, stable, high int64) {
	if e[p.Topic].Partitions == nil {
		e[p.Topic] = TopicEnds{p.Record.TopicID, map[int32]End{}}
	}
	e[p.Topic].Partitions[p.Partition] = End{stable, high, p.Record.CutAt}
}

// EndAtSwitch returns the last stable offset and the high watermark that a partition had on the source when a mirror's clients were
// switched. The proxy must not show these clients lower offsets for the partition's copy. EndAtSwitch returns the zero value if no offsets
// are stored, or if the partition has since been failed over or truncated. v may be nil.
func EndAtSwitch(v ledger.Notes, mirror string, p *ledger.Partition) End {
	ends, _ := EndsNote.Shared(v, mirror) // If the note is unreadable, clients get the copy's own end offsets.
	if ends == nil || p.Record == nil || p.Record.State == epoch.StateStopped {
		return End{}
	}
	if t := (*ends)[p.Topic]; t.ID == p.Record.TopicID && t.Partitions[p.Partition].CutAt == p.Record.CutAt {
		return t.Partitions[p.Partition]
	}
	return End{}
}
