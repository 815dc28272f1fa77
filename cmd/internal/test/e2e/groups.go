package e2e

import (
	"context"
	"encoding/json"
	"fmt"
	"time"
)

// GroupStatus is one row of `lockstep describe --groups`. It shows a consumer group's committed offset for one partition on both clusters,
// and the state of copying that offset.
type GroupStatus struct {
	Mirror            string    `json:"mirror"`
	Group             string    `json:"group"`
	Topic             string    `json:"topic"`
	Partition         int32     `json:"partition"`
	SourceOffset      int64     `json:"source_offset"`
	DestinationOffset int64     `json:"destination_offset"`
	Epoch             int32     `json:"epoch"`
	Lag               int64     `json:"lag"`
	State             string    `json:"state"`
	Error             string    `json:"error"`
	Since             time.Time `json:"since"`
	AgeSeconds        float64   `json:"age_seconds"`
}

// Groups queries the admin API for the groups' offsets in a topic, and returns one row for each group. If a group has rows for several
// partitions, Groups returns the last row.
func (l *Lockstep) Groups(ctx context.Context, topic string) map[string]GroupStatus {
	l.t.Helper()
	code, body, err := l.Get(ctx, "/v1/groups?topic="+topic)
	if err != nil || code != 200 {
		return nil
	}
	var got struct {
		Groups []GroupStatus `json:"groups"`
	}
	if err := json.Unmarshal([]byte(body), &got); err != nil {
		l.t.Fatal(err)
	}
	out := map[string]GroupStatus{}
	for _, g := range got.Groups {
		out[g.Group] = g
	}
	return out
}

// WaitGroup waits until a group's row has the given state, and the group's offset on the destination equals at. An offset of -1 means that
// the group has no offset.
func (l *Lockstep) WaitGroup(ctx context.Context, topic, group, state string, at int64) (g GroupStatus) {
	l.t.Helper()
	l.wait(ctx, func(ctx context.Context) error {
		g = l.Groups(ctx, topic)[group]
		if g.State != state || g.DestinationOffset != at {
			return fmt.Errorf("group %s is not %s at %d: %+v", group, state, at, g)
		}
		return nil
	})
	return g
}
