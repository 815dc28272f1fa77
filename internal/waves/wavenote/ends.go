package wavenote

import (
	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// EndsNote holds where the topics that stay ended on the source when a mirror's clients left it.
var EndsNote = ledger.Declare[Ends]("switch-ends", ledger.PerMirror, "4598f4ab").Loose()

// Ends keeps an end from going back for those clients while its copy lags, or waits for an open transaction. It has the topics by name.
type Ends map[string]TopicEnds

// TopicEnds has the partitions whose copies may have been behind.
type TopicEnds struct {
	ID         ledger.ID     `json:"id"`
	Partitions map[int32]End `json:"partitions"`
}

// End is a partition's last stable offset and high watermark.
type End struct {
	Stable int64 `json:"s"`
	High   int64 `json:"h"`
	// CutAt is the record's at the time. The log may end lower after a later cut, and each start after a stop is one.
	CutAt int64 `json:"c"`
}

// At returns the end at an isolation level.
func (e End) At(isolation int8) int64 {
	if isolation == 0 {
		return e.High
	}
	return e.Stable
}

// Add notes the ends of a partition.
func (e Ends) Add(p *ledger.Partition, stable, high int64) {
	if e[p.Topic].Partitions == nil {
		e[p.Topic] = TopicEnds{p.Record.TopicID, map[int32]End{}}
	}
	e[p.Topic].Partitions[p.Partition] = End{stable, high, p.Record.CutAt}
}

// Told returns what a mirror's clients may have been told of a partition that is still mirrored, or the zero value. v may be nil.
func Told(v ledger.Notes, mirror string, p *ledger.Partition) End {
	ends, _ := EndsNote.Shared(v, mirror) // without the note, clients are told the copy's own end
	if ends == nil || p.Record == nil || p.Record.State == epoch.StateStopped {
		return End{}
	}
	if t := (*ends)[p.Topic]; t.ID == p.Record.TopicID && t.Partitions[p.Partition].CutAt == p.Record.CutAt {
		return t.Partitions[p.Partition]
	}
	return End{}
}
