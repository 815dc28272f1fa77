package twin

import (
	"context"
	"fmt"
	"io"
	"testing"
	"time"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/world"
	"github.com/lockstep-kafka/lockstep/internal/test/simnet"
)

// These are the words before the colon of a life. They change what `lockstep init` finds or is told, and never the file that it writes.
const (
	// withTLS gives the listeners a certificate.
	withTLS = "tls"
	// withACLs gives both clusters an authorizer, so that ACLs and quotas are copied.
	withACLs = "acls"
)

func lifeGrammar() plot.Grammar {
	g := plot.Grammar{
		Setting: []string{withTLS, withACLs},
		Verbs:   map[string]string{},
		Choices: map[string][]string{"SIDE": {inUse, theCopy}, "TIME": {"10h", "2d", "8d"}},
	}
	for name, v := range lifeVerbs() {
		g.Verbs[name] = v.args
	}
	return g
}

// Lives returns a series of lives: histories of a standby that has the file of `lockstep init --standby` and no operator. They run on
// kfake, in virtual time. main runs a lockstep command. A generated life has the given number of events, unless LIFE_EVENTS says otherwise.
func Lives(t *testing.T, main func(ctx context.Context, args []string, stdout, stderr io.Writer) int, events int) plot.Series {
	t.Helper()
	world.Require(t)
	s := plot.Series{Prefix: "LIFE_", Target: "test-life", Grammar: lifeGrammar(), Parallel: 2, Shrink: 40, Virtual: true}
	events = s.EnvInt(t, "EVENTS", events)
	s.Generate = func(seed uint64) plot.History { return generateLife(seed, events) }
	s.Play = func(t *testing.T, h plot.History, dir string) (outcome plot.Outcome) {
		o := world.Options{
			Net:   simnet.Options{Jitter: 10 * time.Millisecond, Seed: h.Seed()},
			Main:  main,
			Label: fmt.Sprint("the life in ", dir),
			Tick:  10 * time.Second,
		}
		world.Run(t, o, func(w *world.World) {
			outcome = newLife(w, h, dir, o.Label).play()
			outcome.Trace = w.Net.Trace()
		})
		return outcome
	}
	return s
}
