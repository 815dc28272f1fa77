package sim

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"syscall"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
)

// The waves. The mirror itself keeps the topic events and its producers.
const (
	readersWave = "readers" // both groups, which write nothing
	appWave     = "app"     // the application and the pipelines, with their output
	shopWave    = "shop"    // the transactional producers, and their orders
)

const wavesKey = `waves: [{name: ` + readersWave + `, clients: {ids: ["reader-.*", "sharer-.*", auditor]}}, ` +
	`{name: ` + appWave + `, clients: {ids: [application, "pipeline-.*"]}, topics: [` + outputTopic + `, ` + appWave + `-aside-.*]}, ` +
	`{name: ` + shopWave + `, clients: {ids: [".*-protocol", "heir-.*", probe]}, topics: [` + ordersTopic + `, ` + shopWave + `-aside-.*]}]`

// waveNames returns the waves and the mirror, in an order in which they can move to the new cluster.
func waveNames() []string { return []string{readersWave, appWave, shopWave, mirrorName} }

func waveOf(topic string) string {
	wave, _, aside := strings.Cut(topic, "-aside-")
	if aside {
		return wave
	}
	return map[string]string{eventsTopic: mirrorName, ordersTopic: shopWave, outputTopic: appWave}[topic]
}

// readsFrom reports whether the clients of one wave read a topic of another. They must be on the new cluster whenever it is.
func readsFrom(reader, writer string) bool {
	switch reader {
	case writer:
		return false
	case readersWave:
		return true // Its groups count as readers of all topics.
	case appWave:
		return writer == mirrorName // It reads the events, which the mirror itself keeps.
	}
	return false
}

// firstToMove returns a wave, or another that has to move before it can.
func firstToMove(wave string, onNew func(wave string) bool) string {
	for _, other := range waveNames() {
		switch {
		case onNew(other) != onNew(wave):
			// It is already where the wave is going.
		case onNew(wave) && readsFrom(wave, other):
			return firstToMove(other, onNew) // On the way back, a topic moves before its readers.
		case !onNew(wave) && readsFrom(other, wave):
			return firstToMove(other, onNew) // On the way to the new cluster, the readers move before the topic.
		}
	}
	return wave
}

// parts returns all that has a switch of its own.
func (r *run) parts() []string {
	if !r.divided {
		return []string{mirrorName}
	}
	return waveNames()
}

// home returns the site that has the clients of a wave, or of the mirror.
func (r *run) home(wave string) *site {
	if slices.Contains(r.apart, wave) {
		return r.other(r.inUse())
	}
	return r.inUse()
}

// homeOf returns the site that takes a topic's writes.
func (r *run) homeOf(topic string) *site { return r.home(waveOf(topic)) }

// next returns the wave or the mirror that the next planned switch moves.
func (r *run) next() string {
	if !r.divided {
		return mirrorName
	}
	return firstToMove(cmp.Or(r.aimed, mirrorName), func(wave string) bool { return r.home(wave) == r.new })
}

// arrived notes that a planned switch has succeeded.
func (r *run) arrived(wave string) {
	r.apart = slices.DeleteFunc(r.parts(), func(w string) bool {
		moves, wasApart := (w == wave) != (wave == mirrorName), slices.Contains(r.apart, w)
		return moves == wasApart
	})
	r.onNew = r.onNew != (wave == mirrorName)
}

func (r *run) aim(_ context.Context, s plot.Step) error {
	if !r.divided {
		return errIdle
	}
	r.aimed = s.Args[0]
	return nil
}

// move switches a wave to the other cluster, after all that have to go first.
func (r *run) move(ctx context.Context, s plot.Step) error {
	if err := cmp.Or(r.aim(ctx, s), r.awaitAttempt(ctx)); err != nil {
		return err
	}
	for from := r.home(r.aimed); r.home(r.aimed) == from; {
		if err := r.switchOver(ctx, s); err != nil {
			return err
		}
	}
	return nil
}

// gather settles, and brings all waves to the mirror's cluster. The other one then has no clients.
func (r *run) gather(ctx context.Context, s plot.Step) error {
	if err := r.settle(ctx, s); err != nil || len(r.apart) == 0 {
		return err
	}
	for len(r.apart) > 0 {
		if err := r.move(ctx, plot.NewStep("move", r.apart[0])); err != nil {
			return err
		}
	}
	return r.settle(ctx, s)
}

// divide adds the waves to the files. An instance that is down reads them at its start.
func (r *run) divide(context.Context, plot.Step) (err error) {
	if !r.Has("waves") || r.divided {
		return errIdle
	}
	r.divided = true
	for _, i := range r.instances {
		err = errors.Join(err, r.configure(i))
		if i.running != nil {
			err = errors.Join(err, i.running.Signal(syscall.SIGHUP))
		}
	}
	return err
}
