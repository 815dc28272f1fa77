package control

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/groups/groupreport"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// GroupHooks lets the verbs query the sync of groups.
type GroupHooks struct {
	// Off reports whether a mirror has groups.enabled set to false. It may be nil.
	Off func(mirror string) bool
}

// GroupReport says where the groups stand after a stop or a sync on demand.
type GroupReport struct {
	InStep    int `json:"in_step"`
	NotInStep int `json:"not_in_step"`
	// Asked reports whether the source answered for all groups. Otherwise its
	// commits after Heard are not known.
	Asked bool      `json:"asked"`
	Heard time.Time `json:"heard,omitzero"`
	// Unknown counts the partitions about whose groups nothing is known, and Off
	// those whose mirror does not sync groups.
	Unknown int           `json:"unknown_partitions"`
	Off     int           `json:"disabled_partitions"`
	Offsets []GroupOffset `json:"offsets"` // those that are not in step
	// Unlisted counts further ones, whose groups may be counted in InStep.
	Unlisted int `json:"unlisted_offsets,omitempty"`
	// Waiting reports whether offsets in the state output_behind may still follow.
	Waiting  bool     `json:"waiting,omitempty"`
	Warnings []string `json:"warnings,omitempty"`
}

// GroupOffset is a group's offset of one partition that is not in step. An offset
// is -1 if there is none or it is not known.
type GroupOffset struct {
	Group             string `json:"group"`
	Topic             string `json:"topic"`
	Partition         int32  `json:"partition"`
	SourceOffset      int64  `json:"source_offset"`
	DestinationOffset int64  `json:"destination_offset"`
	State             string `json:"state"`
	Error             string `json:"error,omitempty"`
	Owed              bool   `json:"owed"` // Lockstep keeps trying to write it
	// Skips is the number of records that the group would skip, because a client committed beyond the source's offset.
	Skips int64 `json:"would_skip,omitempty"`
}

// GroupSyncRequest asks for a sync of groups now.
type GroupSyncRequest struct {
	Selection
	Groups []string `json:"groups,omitempty"`
	// Force also writes offsets that wait for output, and moves groups forward that
	// have committed here since the stop.
	Force bool `json:"force,omitempty"`
	// Rewind sets groups back to the source's offset that would skip records.
	Rewind     bool `json:"rewind,omitempty"`
	WaitMillis int  `json:"wait_ms,omitempty"`
	// Seq continues to wait for the request that an earlier answer named.
	Seq int64 `json:"seq,omitempty"`
}

// GroupSyncResult reports the progress of a sync on demand.
type GroupSyncResult struct {
	Seq    int64        `json:"seq"`
	Done   bool         `json:"done"`
	Groups *GroupReport `json:"groups"`
}

const (
	// groupRequestLife keeps a forced sync from happening long after it was wanted.
	groupRequestLife = 2 * time.Minute
	// groupsCatchUp is how long a finished stop waits for offsets that may still follow.
	groupsCatchUp = 3 * time.Second
	groupsPoll    = 100 * time.Millisecond
)

// groupsAtStop reports on the groups of STOPPED partitions.
func (s *Service) groupsAtStop(ctx context.Context, parts []*ledger.Partition, others ...*groupreport.Report) *GroupReport {
	var out *GroupReport
	pollFor(ctx, groupsCatchUp, func() bool {
		out, _ = s.groupReport(parts, nil, func(p *ledger.Partition, r *groupreport.Report) bool {
			return stateOf(p) == epoch.StateStopped && r.Describes(&p.Record.Log)
		}, others...)
		return !out.Waiting
	})
	return out
}

// SyncGroups has the owners of the selected partitions sync their groups now.
func (s *Service) SyncGroups(ctx context.Context, r GroupSyncRequest) (*GroupSyncResult, error) {
	parts, err := s.find(r.Selection, true, nil)
	if err != nil {
		return nil, err
	}
	parts = slices.DeleteFunc(parts, func(p *ledger.Partition) bool {
		return s.o.View.Detachment(p.Topic).Step != "" || s.o.View.Rewritten(p.Topic, p.Partition)
	})
	if len(parts) == 0 {
		return nil, &Error{
			Kind:   Refused,
			Cause:  "the selected topics were detached or rewritten, so their groups no longer follow the source",
			Remedy: "set their offsets with Kafka's own tools",
		}
	}
	if !slices.ContainsFunc(parts, s.syncsGroups) {
		return nil, &Error{
			Kind:   Refused,
			Cause:  "the mirror of the selected topics does not sync groups",
			Remedy: "set its groups.enabled to true and reload the configuration",
		}
	}
	res := &GroupSyncResult{Seq: r.Seq}
	if res.Seq == 0 {
		res.Seq, err = s.requestGroups(ctx, parts, r)
		if err != nil {
			return nil, &Error{Kind: Unavailable, Cause: fmt.Sprintf("the ledger could not be written: %v", err), Remedy: "run it again"}
		}
	}
	pollFor(ctx, min(time.Duration(r.WaitMillis)*time.Millisecond, MaxWait), func() bool {
		res.Groups, res.Done = s.groupReport(parts, r.Groups, func(_ *ledger.Partition, r *groupreport.Report) bool {
			return r.Request >= res.Seq
		})
		return res.Done
	})
	return res, nil
}

func (s *Service) requestGroups(ctx context.Context, parts []*ledger.Partition, r GroupSyncRequest) (seq int64, err error) {
	now := s.o.Now()
	req := groupreport.Request{
		Seq:    now.UnixMilli(),
		Until:  now.Add(groupRequestLife).UTC(),
		Groups: r.Groups,
		Force:  r.Force,
		Rewind: r.Rewind,
	}
	topics := map[string]bool{}
	for _, p := range parts {
		topics[p.Topic] = true
		if old := groupreport.Read(s.o.View, p.Topic, p.Partition); old != nil {
			req.Seq = max(req.Seq, old.Request+1)
		}
	}
	var notes []*ledger.Note
	for topic := range topics {
		notes = append(notes, groupreport.RequestNote.New(topic, req))
	}
	return req.Seq, s.o.Writer.PutNotes(ctx, notes...)
}

func pollFor(ctx context.Context, limit time.Duration, done func() bool) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	for !done() {
		if !backoff.Sleep(ctx, groupsPoll) {
			return
		}
	}
}

func (s *Service) syncsGroups(p *ledger.Partition) bool {
	return s.o.GroupHooks.Off == nil || !s.o.GroupHooks.Off(mirrorOf(p))
}

// groupReport sums up the partitions' current reports, for some groups or all. It
// also reports whether each partition has a current one.
func (s *Service) groupReport(
	parts []*ledger.Partition,
	only []string,
	current func(*ledger.Partition, *groupreport.Report) bool,
	inStep ...*groupreport.Report,
) (out *GroupReport, all bool) {
	out = &GroupReport{Asked: true, Offsets: []GroupOffset{}}
	all = true
	known := groupreport.Set{}
	behind := map[string]bool{}
	add := func(r *groupreport.Report) {
		if r.ReadUntil.IsZero() {
			out.Unknown++
		} else if out.Heard.IsZero() || r.ReadUntil.Before(out.Heard) {
			out.Heard = r.ReadUntil
		}
		out.Asked = out.Asked && r.AllRead
		out.Waiting = out.Waiting || r.Waiting
		out.Unlisted += r.Unlisted
		out.Warnings = append(out.Warnings, r.Warnings...)
		known.Merge(r.Names)
	}
	for _, r := range inStep {
		add(r)
	}
	for _, p := range parts {
		r := groupreport.Read(s.o.View, p.Topic, p.Partition)
		if r == nil || !current(p, r) {
			if !s.syncsGroups(p) {
				out.Off++
				continue
			}
			r = &groupreport.Report{}
			all = false
		}
		add(r)
		for _, o := range r.Behind {
			if len(only) > 0 && !slices.Contains(only, o.Group) {
				continue
			}
			known.Add(o.Group)
			behind[o.Group] = true
			if o.Stale {
				o.Source.Offset = -1
			}
			out.Offsets = append(out.Offsets, GroupOffset{
				Group: o.Group, Topic: p.Topic, Partition: p.Partition, State: o.State, Error: o.Error, Owed: o.Pending, Skips: o.Skips,
				SourceOffset: max(cmp.Or(o.Blocked, &o.Source).Offset, -1), DestinationOffset: max(o.Destination, -1),
			})
		}
	}
	if len(only) > 0 {
		named := groupreport.Set{}
		for _, g := range only {
			if known.Has(g) {
				named.Add(g)
			} else {
				out.Warnings = append(out.Warnings,
					fmt.Sprintf("no offsets of group %s are known for the selected topics", problem.Quoted(g)))
			}
		}
		known = named
	}
	out.InStep = len(known) - len(behind)
	out.NotInStep = len(behind)
	out.Asked = out.Asked && out.Off < len(parts)+len(inStep)
	slices.Sort(out.Warnings)
	out.Warnings = slices.Compact(out.Warnings)
	slices.SortStableFunc(out.Offsets, func(a, b GroupOffset) int { return cmp.Compare(a.Group, b.Group) })
	return out, all
}
