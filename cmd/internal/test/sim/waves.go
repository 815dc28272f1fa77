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

// These are the waves. The topic events and its producers belong to no wave, and move with the mirror itself.
const (
	readersWave = "readers" // the consumer group and the share group, which write nothing
	appWave     = "app"     // the application, the pipelines, and the topic output
	shopWave    = "shop"    // the transactional producers, and the topic orders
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

// readsFrom reports whether the clients of the wave reader read a topic of the wave writer. If so, reader must be on the new cluster
// whenever writer is.
func readsFrom(reader, writer string) bool {
	switch reader {
	case writer:
		return false
	case readersWave:
		return true // This wave's groups count as readers of all topics.
	case appWave:
		return writer == mirrorName // The application reads the topic events, which moves with the mirror itself.
	}
	return false
}

// firstToMove returns wave if it can move now. Otherwise it returns a wave that has to move first.
func firstToMove(wave string, onNew func(wave string) bool) string {
	for _, other := range waveNames() {
		switch {
		case onNew(other) != onNew(wave):
			// The other wave is already on the cluster to which wave is moving.
		case onNew(wave) && readsFrom(wave, other):
			return firstToMove(other, onNew) // On the way back, a topic moves before its readers.
		case !onNew(wave) && readsFrom(other, wave):
			return firstToMove(other, onNew) // On the way to the new cluster, the readers move before the topic.
		}
	}
	return wave
}

// switchUnits returns the names of everything that is switched separately: the mirror, and its waves if they are configured.
func (r *run) switchUnits() []string {
	if !r.wavesEnabled {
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

// homeOf returns the site that accepts writes to the topic.
func (r *run) homeOf(topic string) *site { return r.home(waveOf(topic)) }

// nextWave returns the wave or the mirror that the next planned switch moves.
func (r *run) nextWave() string {
	if !r.wavesEnabled {
		return mirrorName
	}
	return firstToMove(cmp.Or(r.targetWave, mirrorName), func(wave string) bool { return r.home(wave) == r.new })
}

// markSwitched updates the clients' whereabouts after a planned switch of wave has succeeded.
func (r *run) markSwitched(wave string) {
	r.apart = slices.DeleteFunc(r.switchUnits(), func(w string) bool {
		moves, wasApart := (w == wave) != (wave == mirrorName), slices.Contains(r.apart, w)
		return moves == wasApart
	})
	r.onNew = r.onNew != (wave == mirrorName)
}

func (r *run) aim(_ context.Context, s plot.Step) error {
	if !r.wavesEnabled {
		return errNothingToDo
	}
	r.targetWave = s.Args[0]
	return nil
}

// move switches a wave to the other cluster, after switching all waves that have to move first.
func (r *run) move(ctx context.Context, s plot.Step) error {
	if err := cmp.Or(r.aim(ctx, s), r.awaitAttempt(ctx)); err != nil {
		return err
	}
	for from := r.home(r.targetWave); r.home(r.targetWave) == from; {
		if err := r.switchOver(ctx, s); err != nil {
			return err
		}
	}
	return nil
}

// reuniteWaves calls settle, and moves all waves to the cluster that the mirror's own clients use. The other cluster then has no clients.
func (r *run) reuniteWaves(ctx context.Context, s plot.Step) error {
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

// divide adds the waves to the configuration files, and makes the running instances reload them. An instance that is down reads its file
// when it starts.
func (r *run) divide(context.Context, plot.Step) (err error) {
	if !r.Has("waves") || r.wavesEnabled {
		return errNothingToDo
	}
	r.wavesEnabled = true
	for _, i := range r.instances {
		err = errors.Join(err, r.configure(i))
		if i.running != nil {
			err = errors.Join(err, i.running.Signal(syscall.SIGHUP))
		}
	}
	return err
}
