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

// GroupHooks holds the callbacks through which the [Service] finds out whether a mirror copies consumer groups' offsets.
type GroupHooks struct {
	// SyncDisabled reports whether a mirror has groups.enabled set to false. It may be nil.
	SyncDisabled func(mirror string) bool
}

// GroupReport summarises how many consumer groups have their offsets in sync on the destination, and lists the offsets that are not in
// sync. Operators get it after a failover, and after a sync that they have requested.
type GroupReport struct {
	InSync    int `json:"in_step"`
	NotInSync int `json:"not_in_step"`
	// SourceResponded is true if the source has returned the offsets of all groups. Otherwise, commits on the source after LastResponse are
	// unknown.
	SourceResponded bool      `json:"asked"`
	LastResponse    time.Time `json:"heard,omitzero"`
	// Unknown counts the partitions for which no information about groups is available. Disabled counts the partitions whose mirror does
	// not sync groups.
	Unknown  int              `json:"unknown_partitions"`
	Disabled int              `json:"disabled_partitions"`
	Offsets  []UnsyncedOffset `json:"offsets"` // the offsets that are not in sync
	// Unlisted counts further offsets that are not in sync, but did not fit into the ledger and so are missing from Offsets. Their groups
	// are unknown here, so InSync may wrongly include these groups.
	Unlisted int `json:"unlisted_offsets,omitempty"`
	// Waiting is true if some offsets may still be copied. These offsets are in the state output_behind. An application may have produced
	// records before it committed an offset, and the offset is copied only after these records.
	Waiting  bool     `json:"waiting,omitempty"`
	Warnings []string `json:"warnings,omitempty"`
}

// UnsyncedOffset describes a consumer group's committed offset for one partition that is not in sync between the source and the
// destination, and gives the reason. It is listed in a [GroupReport]. An offset is -1 if there is none or if it is unknown.
type UnsyncedOffset struct {
	Group             string `json:"group"`
	Topic             string `json:"topic"`
	Partition         int32  `json:"partition"`
	SourceOffset      int64  `json:"source_offset"`
	DestinationOffset int64  `json:"destination_offset"`
	State             string `json:"state"`
	Error             string `json:"error,omitempty"`
	Retrying          bool   `json:"owed"` // Lockstep keeps trying to commit the offset on the destination
	// Skips is the number of records that the group would skip after a failover. It is set if a client has committed a higher offset on the
	// destination than the group's committed offset on the source.
	Skips int64 `json:"would_skip,omitempty"`
}

// GroupSyncRequest is an operator's request to copy consumer groups' offsets to the destination immediately. It is the body of POST
// /v1/groups/sync.
type GroupSyncRequest struct {
	Selection
	Groups []string `json:"groups,omitempty"`
	// Force turns off two safeguards. Normally, an offset is copied only after the records that the application may have produced before
	// its commit. And a group that has committed on the destination since the failover is normally not moved forward.
	Force bool `json:"force,omitempty"`
	// Rewind resets a group to the source's offset if the group's offset on the destination would make it skip records.
	Rewind     bool `json:"rewind,omitempty"`
	WaitMillis int  `json:"wait_ms,omitempty"`
	// Seq, if not 0, continues to wait for an earlier request. Its value comes from the response to that request.
	Seq int64 `json:"seq,omitempty"`
}

// GroupSyncResult is the response to a [GroupSyncRequest]. It says whether the requested copying of consumer groups' offsets has finished,
// and which offsets are not in sync.
type GroupSyncResult struct {
	Seq    int64        `json:"seq"`
	Done   bool         `json:"done"`
	Groups *GroupReport `json:"groups"`
}

const (
	// groupRequestLife is how long a request for a sync stays valid. The limit keeps a forced sync from happening long after it was
	// requested.
	groupRequestLife = 2 * time.Minute
	// groupsCatchUp is how long a finished failover waits for group offsets that may still be copied.
	groupsCatchUp = 3 * time.Second
	groupsPoll    = 100 * time.Millisecond
)

// groupsAtFailover reports whether the consumer groups' offsets for STOPPED partitions are in sync.
func (s *Service) groupsAtFailover(ctx context.Context, parts []*ledger.Partition, others ...*groupreport.Report) *GroupReport {
	var out *GroupReport
	pollFor(ctx, groupsCatchUp, func() bool {
		out, _ = s.groupReport(parts, nil, func(p *ledger.Partition, r *groupreport.Report) bool {
			return stateOf(p) == epoch.StateStopped && r.Describes(&p.Record.Log)
		}, others...)
		return !out.Waiting
	})
	return out
}

// SyncGroups makes the instances that mirror the selected partitions copy the consumer groups' offsets now.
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
		res.Seq, err = s.requestGroupSync(ctx, parts, r)
		if err != nil {
			return nil, ledgerNotWritten(err)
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

func (s *Service) requestGroupSync(ctx context.Context, parts []*ledger.Partition, r GroupSyncRequest) (seq int64, err error) {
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
	return s.o.GroupHooks.SyncDisabled == nil || !s.o.GroupHooks.SyncDisabled(mirrorOf(p))
}

// groupReport merges the reports on group offsets that the ledger has for each partition into one report. It merges the reports in `others`
// too.
//
//   - `only` restricts the result to the named groups, unless it is empty.
//   - `current` decides whether a partition's report is recent enough to be used.
//   - The result `all` is false if a partition has no usable report although its mirror syncs groups.
func (s *Service) groupReport(
	parts []*ledger.Partition,
	only []string,
	current func(*ledger.Partition, *groupreport.Report) bool,
	others ...*groupreport.Report,
) (out *GroupReport, all bool) {
	out = &GroupReport{SourceResponded: true, Offsets: []UnsyncedOffset{}}
	all = true
	known := groupreport.Set{}
	behind := map[string]bool{}
	add := func(r *groupreport.Report) {
		if r.ReadUntil.IsZero() {
			out.Unknown++
		} else if out.LastResponse.IsZero() || r.ReadUntil.Before(out.LastResponse) {
			out.LastResponse = r.ReadUntil
		}
		out.SourceResponded = out.SourceResponded && r.AllRead
		out.Waiting = out.Waiting || r.Waiting
		out.Unlisted += r.Unlisted
		out.Warnings = append(out.Warnings, r.Warnings...)
		known.Merge(r.Names)
	}
	for _, r := range others {
		add(r)
	}
	for _, p := range parts {
		r := groupreport.Read(s.o.View, p.Topic, p.Partition)
		if r == nil || !current(p, r) {
			if !s.syncsGroups(p) {
				out.Disabled++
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
			out.Offsets = append(out.Offsets, UnsyncedOffset{
				Group: o.Group, Topic: p.Topic, Partition: p.Partition, State: o.State, Error: o.Error, Retrying: o.Pending, Skips: o.Skips,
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
	out.InSync = len(known) - len(behind)
	out.NotInSync = len(behind)
	out.SourceResponded = out.SourceResponded && out.Disabled < len(parts)+len(others)
	slices.Sort(out.Warnings)
	out.Warnings = slices.Compact(out.Warnings)
	slices.SortStableFunc(out.Offsets, func(a, b UnsyncedOffset) int { return cmp.Compare(a.Group, b.Group) })
	return out, all
}
