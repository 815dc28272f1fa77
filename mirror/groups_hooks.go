package mirror

import (
	"context"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/members/seatnote"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/mirror/internal/groups"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topicrules"
)

// groupSyncOf sets up the sync of a source's groups, unless it is off.
func (m *Manager) groupSyncOf(s *source) {
	if s.o.Groups == nil {
		return
	}
	o := groups.Options{
		Mirror: s.o.Name, Interval: s.o.Groups.Interval, Common: s.groupIO,
		Match:  func(name string) bool { return name != Group && s.o.Groups.Filter.Match(name) },
		Logger: s.log, Metrics: m.groups, SourceID: s.cluster, Places: s.engine,
		Include: topicrules.Includes(s.o.Groups.Filter.rules()), Reach: s.groupReach, Notes: m.opts.View, PutNotes: m.opts.Writer.PutNotes,
	}
	o.Fenced = s.behindFence
	o.Gone = s.gone
	o.SourceNotes = s.sourceNotes
	o.MirroredBack = s.mirroredBack
	o.FailedBack = s.failedBack
	o.FencedReach = func() map[partkey.Key]groups.Reach { return s.reachOf(true) }
	o.Left = s.goneGroups
	o.Seats = seatnote.Book{View: m.opts.View}
	o.Warn = func(found []groups.Warning) {
		list := make([]problem.Problem, len(found))
		for i, w := range found {
			list[i] = problem.Problem{
				Mirror:  s.o.Name,
				Kind:    "groups",
				Title:   w.Title,
				Cause:   w.Text,
				Command: problem.Run("describe --mirror", s.o.Name, "--groups"),
			}
		}
		s.setWarnings("groups", list)
	}
	o.PassStart = func(k partkey.Key, start int64) {
		if p := s.engine.Partition(k.Topic, k.Partition); p != nil {
			p.PassStart(start)
		}
	}
	looks := &groupLooks{s: s}
	o.Look = looks.all
	o.Changed = looks.changed
	o.Versions = looks.versions
	o.Tenure = func(k partkey.Key) int64 { return m.owned.Tenure(ledger.PartitionOf(k.Topic, k.Partition)) }
	// A commit may come late. It is dropped if this instance no longer owns the partition, or no longer mirrors it.
	o.Mine = func(k partkey.Key, stopped bool) bool {
		p := s.engine.Partition(k.Topic, k.Partition)
		if p == nil || !m.owned.Has(ledger.PartitionOf(k.Topic, k.Partition)) {
			return false
		}
		_, why := p.GroupBounds()
		if stopped {
			return why == groups.Stopped && !m.detached(k.Topic, k.Partition)
		}
		return why == 0
	}
	o.Due = func(k partkey.Key) bool { return m.opts.View.FailoverDue(m.opts.View.Partition(k.Topic, k.Partition)) }
	s.groups = groups.New(o)
}

// sourceNotes returns the notes in the source's ledger, or nil if the source is no Lockstep.
func (s *source) sourceNotes(ctx context.Context) (ledger.Notes, error) {
	since := time.Now()
	v, _, err := s.sourceView(ctx, time.Time{}) // an alignment has mostly just looked
	if err != nil {
		v, _, err = s.sourceView(ctx, since)
	}
	if err != nil || v == nil {
		return nil, err
	}
	return s.readSince(ctx, v, since)
}

// mirroredBack tells the partitions that the source mirrors from here, or is about to.
func (s *source) mirroredBack(ctx context.Context) (func(partkey.Key) bool, error) {
	return s.wayBack(ctx, func(ledger.ClientLocation) bool { return true })
}

// failedBack tells those of them whose clients have left the source without a fence.
func (s *source) failedBack(ctx context.Context) (func(partkey.Key) bool, error) {
	return s.wayBack(ctx, func(there ledger.ClientLocation) bool { return !there.Known || there.OnThisCluster || there.Unfenced })
}

// wayBack picks among them by what the source's ledger says about their clients.
func (s *source) wayBack(ctx context.Context, pick func(there ledger.ClientLocation) bool) (func(partkey.Key) bool, error) {
	since := time.Now()
	v, bare, err := s.sourceView(ctx, since)
	if err == nil && v != nil {
		_, err = s.readSince(ctx, v, since)
	}
	return func(k partkey.Key) bool {
		if v == nil { // no topic could have been mirrored from there while it had a record in that ledger
			return bare[k.Topic]
		}
		p := v.Partition(k.Topic, k.Partition)
		if p == nil || p.Record == nil || p.Record.SourceCluster != s.m.self() {
			return false
		}
		return v.Role(p).Follows() && pick(v.ClientLocation(p.Record.Mirror))
	}, err
}

func (s *source) gone() bool {
	why, _ := s.reach.cause()
	return why != "" && s.m.opts.View.ClientLocation(s.o.Name).Lost
}

// behindFence reports whether a switch keeps clients from a source that lives.
func (s *source) behindFence() bool {
	st := s.m.opts.View.Switch(s.o.Name)
	return st.Step == epoch.SwitchFenced && !st.Lost
}

// detached reports whether a STOPPED partition's groups must be left alone. After a detach they have the brokers'
// offsets, and after a rewrite the log no longer shows where the source's records end.
func (m *Manager) detached(topic string, partition int32) bool {
	return m.opts.View.Detachment(topic).Step != "" || m.opts.View.Rewritten(topic, partition)
}
