package app

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/lockstep-kafka/lockstep/cmd/internal/verbs/check"
	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
)

// selfCheck finds what is wrong with this instance although it mirrors well. Such a fault would otherwise show only at
// the next start or at the failover.
type selfCheck struct {
	h       *half
	started *config.Config

	file, ports atomic.Pointer[verdict.Trouble] // nil: all is well
}

const (
	// filesEvery is how often the files that an unchanged configuration names are loaded.
	filesEvery = 30 * time.Second
	// brokersEvery is how often the destination is asked for its brokers and the ledger's configs.
	brokersEvery = 5 * time.Second
)

func (s *selfCheck) start(in *stage) {
	if r := s.h.process.reload; r != nil {
		in.run(func(ctx context.Context) error {
			s.followFile(ctx, r)
			return nil
		})
	}
	in.run(func(ctx context.Context) error {
		for s.h.waitView(ctx) {
			s.h.tendPolicy(ctx)
			s.checkPorts(ctx)
			if !backoff.Sleep(ctx, brokersEvery) {
				break
			}
		}
		return nil
	})
}

func (s *selfCheck) findings() (out verdict.Findings) {
	for _, t := range []*verdict.Trouble{cmp.Or(s.brokenTLS(), s.file.Load()), s.ports.Load()} {
		if t != nil {
			out.Add("instance", s.h.id, *t)
		}
	}
	if t := s.h.policy.trouble(); t != nil {
		out.Add("", "", *t)
	}
	return out
}

// brokenTLS names TLS files that the instance could not take. It knows more than judgeFile, such as that no client gets in.
func (s *selfCheck) brokenTLS() *verdict.Trouble {
	for _, files := range slices.Concat(s.h.tls, s.h.mirrors.tlsFiles()) {
		err := files.LoadError()
		if err != nil {
			return &verdict.Trouble{
				Kind: verdict.KindConfig, Blocks: true, Title: "with a broken configuration", Cause: err.Error(),
				Remedy: "Correct the file on that machine before the instance restarts. It then takes the file within seconds.",
			}
		}
	}
	return nil
}

// followFile keeps checking whether the instance could start again with its configuration file, which it calls judging the
// file. It does so only when two reads in a row agree, because the file may be half written.
func (s *selfCheck) followFile(ctx context.Context, r *Reload) {
	var last, judged []byte
	var due time.Time
	for backoff.Sleep(ctx, lookEvery) {
		now, _ := config.ReadFile(r.Path) // config.Load names the error
		if bytes.Equal(now, last) && s.needsJudging(now, judged, due) {
			judged = now
			due = time.Now().Add(filesEvery)
			s.note(s.judgeFile(r.Path))
		}
		last = now
	}
}

// needsJudging reports whether there is a reason to judge the file again. now is its content, and judged was its content the
// last time. due is when the files that it names are to be loaded again.
func (s *selfCheck) needsJudging(now, judged []byte, due time.Time) bool {
	switch {
	case !bytes.Equal(now, judged):
		return true // The file has changed.
	case time.Now().After(due):
		return true // A secret or a certificate that the file names may have changed.
	case s.file.Load() != nil:
		return true // The last fault may have been mended outside the file, and its report should then end at once.
	case s.h.refused.Load() != nil:
		return true // The newest reload was refused, which must be reported although the file is the same.
	}
	return false
}

// note also logs a fault that blocks, because an instance without a usable admin token can tell it in no other way.
func (s *selfCheck) note(t *verdict.Trouble) {
	was := s.file.Swap(t)
	if t == nil || !t.Blocks || s.h != s.h.destination() {
		return
	}
	if was == nil || was.Cause != t.Cause {
		s.h.app.log.Error("the configuration or a file that it names can't be used", "err", t.Cause)
	}
}

func (s *selfCheck) judgeFile(path string) *verdict.Trouble {
	if abs, err := filepath.Abs(path); err == nil {
		path = abs
	}
	t := &verdict.Trouble{
		Kind:    verdict.KindConfig,
		Blocks:  true,
		Title:   "with a broken configuration",
		Command: problem.Run("check --offline --config", path),
		Remedy:  "It goes on with its earlier settings, but would not start again. Correct the file, and test it on that machine.",
	}
	next, err := config.Load(path)
	if err != nil {
		t.Cause = err.Error()
		return t
	}
	t.Cause = s.unloadable(next)
	if t.Cause != "" {
		return t
	}
	if err := s.h.refused.Load(); err != nil {
		t.Cause = "the reload was refused: " + (*err).Error()
		t.Remedy = "It goes on with its earlier settings. Mend the cause, and send it SIGHUP."
		return t
	}
	if keys := slices.DeleteFunc(config.Changes(s.started, next), config.Reloadable); len(keys) > 0 {
		t.Blocks = false
		t.Title = "in need of a restart"
		t.Cause = "these keys of its file can't be changed while it runs: " + strings.Join(keys, ", ")
		t.Remedy = "Test the file on that machine and restart the instance, or take the change back."
		return t
	}
	return nil
}

// unloadable names a secret or a certificate without which a start would fail.
func (s *selfCheck) unloadable(c *config.Config) string {
	for _, f := range check.Offline(c) {
		switch {
		case f.What != "files":
		case f.Where == "users_file" && s.h.users.Broken() != nil: // that has a finding of its own, on every instance
		default:
			return f.Where + ": " + f.Detail
		}
	}
	return ""
}

// checkPorts looks for brokers that clients could not reach after a failover.
func (s *selfCheck) checkPorts(ctx context.Context) {
	md, err := s.h.metadata(ctx, s.h.view.Name())
	if err != nil {
		return // the verdict names a destination that is away
	}
	for i, l := range s.started.Listeners {
		for _, b := range md.Brokers {
			if _, ok := l.BrokerPorts.Port(b.NodeID); !ok && l.SNI == (config.SNI{}) {
				s.ports.Store(&verdict.Trouble{
					Kind: verdict.KindConfig, Blocks: true, Title: "without a port for a broker", Command: problem.Run("check"),
					Cause: fmt.Sprintf("the clients of listener %s can't reach broker %d of the destination", l.Address, b.NodeID),
					Remedy: fmt.Sprintf("Widen listeners[%d].broker_ports, and restart the instance. "+
						"Add the ports to its load balancer too, and test them.", i),
				})
				return
			}
		}
	}
	s.ports.Store(nil)
}
