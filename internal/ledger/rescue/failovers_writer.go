package rescue

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/network/transit"
)

const (
	// keepEvery is how often a keeper looks for detached topics, of which no record tells.
	keepEvery = 2 * time.Second
	// keepWait limits one read or write of the descriptions, and lastWait the one before an instance ends.
	keepWait, lastWait = 30 * time.Second, 2 * time.Second
)

// keeper follows the view with the descriptions of stops.
type keeper struct {
	Site
	stops  Stops
	due    changes
	ids    map[string]ledger.ID // the ids of the topics that have descriptions, by name
	away   map[string]bool      // detached topics
	loaded bool                 // stops includes what others have written
}

// Keep copies into a second topic how the offsets and epochs of each failed-over partition map to the brokers', so that a lost ledger
// can be rebuilt. It runs until ctx ends. The view, this instance's copy of the ledger, must be ready. rf is the replication factor
// with which the topic is created. Keep looks at the view also while it writes, so that it misses no failover.
func (s Site) Keep(ctx context.Context, rf int, log *slog.Logger) {
	k := &keeper{Site: s, stops: Stops{}, due: changes{}, ids: map[string]ledger.ID{}, away: map[string]bool{}}
	feed := s.View.NewChangeFeed()
	defer feed.Close()
	k.seeAll()
	tick := time.NewTicker(keepEvery)
	defer tick.Stop()
	var working chan func() error // gets what to do with the result of the job that runs
	var pause <-chan time.Time
	var creating sync.WaitGroup
	defer creating.Wait()
	creating.Go(func() { s.createAhead(ctx, rf) })
	failing := false
	for pauses := backoff.New(200*time.Millisecond, time.Minute); ; {
		// Only one background job runs at a time, and none in the pause after a failure. The first job reads the descriptions of
		// failovers that the topic has already. Later ones write those in k.due, which it still lacks.
		idle := working == nil && pause == nil
		if idle && (!k.loaded || len(k.due) > 0) {
			working = k.start(ctx, rf)
		}
		select {
		case <-feed.Wake():
			feed.Take(k.see)
		case <-tick.C:
			k.seeDetached()
		case <-pause:
			pause = nil
		case finish := <-working:
			working = nil
			err := finish()
			failing = err != nil && ctx.Err() == nil
			if !failing {
				pauses = backoff.New(200*time.Millisecond, time.Minute)
				break
			}
			wait := pauses.Next()
			pause = time.After(wait)
			if wait > time.Second && len(k.due) > 0 {
				log.Warn("failovers are not described outside the ledger yet, so their topics could not be rebuilt if it were lost",
					"err", err, "retry_in", wait)
			}
		case <-ctx.Done():
			if working != nil {
				_ = (<-working)() // what it has not written is due again
			}
			feed.Take(k.see)
			k.seeDetached()
			if !failing {
				last, cancel := context.WithTimeout(context.WithoutCancel(ctx), lastWait)
				_ = k.due.write(last, s.Client, rf) // otherwise the next instance makes up for it
				cancel()
			}
			return
		}
	}
}

// createAhead creates the topic when a switch to this cluster begins, so that the brokers need not do it while producers wait.
func (s Site) createAhead(ctx context.Context, rf int) {
	coming := func(mirror string) bool {
		c := s.View.ClientLocation(mirror)
		return c.Moving && !c.OnThisCluster && !c.Lost
	}
	if s.View.UntilSwitch(ctx, func() bool { return slices.ContainsFunc(s.View.SwitchedMirrors(), coming) }) {
		ctx, cancel := context.WithTimeout(ctx, keepWait)
		defer cancel()
		_ = ledger.EnsureNamed(ctx, kadm.NewClient(s.Client), ledger.FailoversTopic, rf) // the first write tries again, and reports
	}
}

// start reads or writes in the background. The caller must receive the result, and call it.
func (k *keeper) start(ctx context.Context, rf int) chan func() error {
	done := make(chan func() error, 1)
	load := !k.loaded
	some := maps.Clone(k.due)
	go func() {
		ctx, cancel := transit.WithTimeout(ctx, keepWait, k.Client)
		defer cancel()
		if load {
			stored, err := ReadStops(ctx, k.Client)
			done <- func() error {
				if err == nil {
					k.merge(stored)
				}
				return err
			}
			return
		}
		err := some.write(ctx, k.Client, rf)
		done <- func() error {
			maps.DeleteFunc(k.due, func(key string, s *Stop) bool {
				written, ok := some[key]
				return err == nil && ok && written == s
			})
			return err
		}
	}()
	return done
}

// merge takes in the stored descriptions, which then need not be written again.
func (k *keeper) merge(stored Stops) {
	for _, s := range slices.Concat(slices.Collect(maps.Values(stored))...) {
		if own := k.due[s.key()]; own == nil || own.End < 0 || s.End >= 0 {
			k.stops.put(s)
			delete(k.due, s.key())
		}
	}
	k.loaded = true
	k.seeAll()
}

func (k *keeper) seeAll() {
	k.View.Each(func(p *ledger.Partition) { k.see(p.Topic, p.Partition, p) })
}

// see takes a partition's newest snapshot, which is nil after its record was deleted.
func (k *keeper) see(topic string, partition int32, p *ledger.Partition) {
	if p != nil && p.Record == nil {
		return // lost or unreadable, and the descriptions may be all that is left
	}
	if was, ok := k.ids[topic]; ok && (p == nil || p.Record.TopicID != was) {
		k.stops.drop(place{was, partition}, k.due)
	}
	if p == nil {
		return
	}
	at := place{p.Record.TopicID, partition}
	if k.hasLeft(topic) {
		k.away[topic] = true
		k.stops.drop(at, k.due)
		return
	}

	k.stops.follow(p.Record, k.due)
	if k.stops[at] != nil {
		k.ids[topic] = at.topic
	}
}

// hasLeft reports whether Lockstep no longer serves a topic. A rebuild must not bring its old offsets back.
func (k *keeper) hasLeft(topic string) bool {
	d := k.View.Detachment(topic)
	return d.Step == ledger.Detached && !d.KeepsOffsets()
}

// seeDetached looks at the topics that were detached or attached again.
func (k *keeper) seeDetached() {
	if !k.View.AnyDetached() && len(k.away) == 0 {
		return
	}
	for topic := range k.View.Topics() {
		if now := k.hasLeft(topic); now != k.away[topic] {
			delete(k.away, topic)
			k.View.EachOf(topic, func(p *ledger.Partition) { k.see(topic, p.Partition, p) })
		}
	}
}
