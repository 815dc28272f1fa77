package control

import (
	"fmt"
	"regexp"
	"time"
)

// Group is the admin API's description of a consumer group's committed offset for one partition: the offset on both clusters, and whether
// it is in sync. The data comes from the instance that mirrors the partition. Unknown numbers are -1. If no offset of the group is known,
// Partition is -1 and Topic is empty.
type Group struct {
	Mirror            string    `json:"mirror"`
	Group             string    `json:"group"`
	Topic             string    `json:"topic,omitempty"`
	Partition         int32     `json:"partition"`
	SourceOffset      int64     `json:"source_offset"`
	DestinationOffset int64     `json:"destination_offset"`
	Epoch             int32     `json:"epoch"` // the leader epoch that is committed with DestinationOffset
	Lag               int64     `json:"lag"`   // offsets that the group has yet to read on the destination
	State             string    `json:"state"` // "synced", or the reason why the offset is not in sync
	Error             string    `json:"error,omitempty"`
	Since             time.Time `json:"since"`           // when State began
	Synced            time.Time `json:"synced,omitzero"` // when the offset was last in sync
	AgeSeconds        float64   `json:"age_seconds"`     // seconds since Synced; -1 if the offset was never in sync
}

// GroupSelection is the filter of a query for consumer groups' offsets. It selects topics, and selects groups by name or by a regular
// expression.
type GroupSelection struct {
	Selection
	Groups     []string
	GroupRegex string
}

// Groups describes group offsets of the partitions that this instance mirrors,
// sorted by mirror, group, topic and partition.
func (s *Service) Groups(sel GroupSelection) ([]Group, error) {
	match, err := sel.matcher(false)
	if err != nil {
		return nil, err
	}
	if len(sel.Groups) > 0 && sel.GroupRegex != "" {
		return nil, &Error{
			Kind:   BadRequest,
			Cause:  "groups are selected in more than one way",
			Remedy: "give --group (repeated) or --group-regex",
		}
	}
	names := map[string]bool{}
	for _, g := range sel.Groups {
		names[g] = true
	}
	re, err := regexp.Compile(`\A(?s:` + sel.GroupRegex + `)\z`)
	if err != nil {
		return nil, &Error{
			Kind:   BadRequest,
			Cause:  fmt.Sprintf("group expression %q: %v", sel.GroupRegex, err),
			Remedy: "write an RE2 expression for whole group names",
		}
	}
	all := len(sel.Topics) == 0 && sel.Regex == ""
	rows := s.o.Groups(func(mirror, group, topic string) bool {
		switch {
		case sel.Mirror != "" && mirror != sel.Mirror, len(names) > 0 && !names[group], sel.GroupRegex != "" && !re.MatchString(group):
			return false
		case topic == "":
			return all
		}
		return match(topic)
	})
	now := s.o.Now()
	for i := range rows {
		rows[i].AgeSeconds = -1
		if !rows[i].Synced.IsZero() {
			rows[i].AgeSeconds = max(now.Sub(rows[i].Synced).Seconds(), 0)
		}
	}
	if rows == nil {
		rows = []Group{}
	}
	return rows, nil
}
