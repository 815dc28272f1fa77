package app

import (
	"time"

	"github.com/lockstep-kafka/lockstep/internal/control"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// partitionStatus is the state, the offsets and the lag of one mirrored partition, as the admin API returns them in the response to
// /v1/status.
type partitionStatus struct {
	Mirror                 string       `json:"mirror"`
	Topic                  string       `json:"topic"`
	Partition              int32        `json:"partition"`
	State                  ledger.State `json:"state"`
	Error                  string       `json:"error,omitempty"`
	SourceStart            int64        `json:"source_start"`
	SourceEnd              int64        `json:"source_end"`
	Position               int64        `json:"position"`
	Lag                    int64        `json:"lag"` // -1 if unknown
	LeaderEpoch            int32        `json:"source_leader_epoch"`
	Generation             int16        `json:"generation"`
	Bump                   int32        `json:"bump"`
	MirroredByThisInstance bool         `json:"mirrored_by_this_instance"`
}

// status returns the body of /v1/status.
func (h *clusterPart) status() any {
	parts := h.view.All()
	rows := make([]partitionStatus, 0, len(parts))
	for _, p := range parts {
		if ledger.IsDrillTopic(p.Topic) {
			continue
		}
		r := partitionStatus{
			Topic:       p.Topic,
			Partition:   p.Partition,
			SourceStart: -1,
			SourceEnd:   -1,
			Position:    -1,
			LeaderEpoch: -1,
			Generation:  -1,
		}
		if p.Err != nil {
			r.Error = p.Err.Error()
		}
		if p.Record != nil {
			r.Mirror = p.Record.Mirror
			r.State = p.Record.State
			r.Bump = p.Record.Log.Bump
			if r.Error == "" {
				r.Error = p.Record.Error
			}
			if n := len(p.Record.Log.Spans); n > 0 {
				r.Generation = p.Record.Log.Spans[n-1].Gen
			}
		}
		if p.Checkpoint != nil {
			r.Position = p.Checkpoint.Position
		}
		if t := p.Live.Tail(); t.Known {
			r.MirroredByThisInstance = true
			r.Position = t.Position
		}
		if s, ok := p.Live.Status(); ok {
			r.SourceStart = s.SourceStart
			r.LeaderEpoch = s.SourceEpoch
			if r.Error == "" {
				r.Error = s.Error
			}
		}
		r.SourceEnd, r.Lag = h.control.Lag(p)
		rows = append(rows, r)
	}
	topics, omitted := h.unmirroredTopics()
	return map[string]any{
		"topics":          topics, // the topics that are not mirrored, with the reasons
		"topics_left_out": omitted,
		"ledger_read_at":  h.view.FreshAt().UTC().Format(time.RFC3339Nano),
		"partitions":      rows,
		"broken_entries":  len(h.view.UnreadableEntries()),
		"warnings":        control.WarningsOf(h.warnings()),
		"instance":        h.id,
		"instances":       h.control.Instances(),
	}
}
