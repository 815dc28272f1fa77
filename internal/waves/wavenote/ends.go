package wavenote

import (
	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// EndsNote holds the source's end offsets, at a mirror's switch, of the topics that stayed on the source.
var EndsNote = ledger.Declare[Ends]("switch-ends", ledger.PerMirror, "4598f4ab").Loose()

// Ends has the end offsets that other mirrors' topics had on the source when one mirror's clients were switched, by topic name. The proxy
// reports at least these offsets to the moved clients. So the clients never see an end offset go back, even if a copy lags or is held up by
// an open transaction.
type Ends map[string]TopicEnds

// TopicEnds has the end offsets that one topic had on the source when the clients of another mirror or wave were switched. The moved
// clients are never shown lower offsets for the topic's copy. TopicEnds covers only the partitions whose copies may have been lagging.
type TopicEnds struct {
	ID         ledger.ID     `json:"id"`
	Partitions map[int32]End `json:"partitions"`
}

// End is the last stable offset and the high watermark that a partition had on the source at a switch. Clients that have moved are never
// shown lower offsets for the partition's copy.
type End struct {
	Stable int64 `json:"s"`
	High   int64 `json:"h"`
	// CutAt identifies the partition's latest truncation when the offsets were stored. A later truncation makes the offsets invalid,
	// because the log may then end lower. Every failback counts as a truncation.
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

// EndAtSwitch returns the end offsets of a partition that a mirror's clients may have seen on the source before their switch. It returns
// the zero value if none are stored, or if the partition has since been failed over or truncated. v may be nil.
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
