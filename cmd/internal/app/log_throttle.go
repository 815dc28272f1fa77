package app

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/logins/brokerlogin"
	"github.com/lockstep-kafka/lockstep/internal/problem/plain"
)

// quietEvery is how often a lasting cause is logged for one broker or mirror.
const quietEvery = time.Minute

// plainCauses words the errors in a log as the command line does.
func plainCauses(_ []string, a slog.Attr) slog.Attr {
	if a.Value.Kind() == slog.KindAny {
		if err, ok := a.Value.Any().(error); ok {
			a.Value = slog.StringValue(plain.Cause(err.Error()))
		}
	}
	return a
}

// quietHandler keeps the log readable while a password or certificate is wrong or a cluster is down. Every retry loop
// in Lockstep would otherwise warn at each try.
//
// It passes one warning a minute for each cause, mirror and broker, with the number that it suppressed, and lowers the
// others to debug level. For a cluster that is down, each distinct message counts separately.
type quietHandler struct {
	slog.Handler
	mirror string // attribute of the logger
	told   *toldCauses
}

type toldCauses struct {
	mu   sync.Mutex
	now  func() time.Time
	last map[toldKey]*told
}

type toldKey struct{ cause, mirror, broker, msg string }

type told struct {
	at      time.Time
	skipped int
}

// maxTold limits the number of keys. When it is reached, all keys are forgotten.
const maxTold = 1000

func quiet(h slog.Handler) slog.Handler {
	return &quietHandler{Handler: h, told: &toldCauses{now: time.Now, last: map[toldKey]*told{}}}
}

// Handle implements slog.Handler.
func (h *quietHandler) Handle(ctx context.Context, r slog.Record) error {
	if r.Level == slog.LevelWarn {
		if key, ok := h.key(r); ok {
			skipped, warn := h.told.note(key)
			switch {
			case warn && skipped > 0:
				r = r.Clone()
				r.AddAttrs(slog.Int("more_like_it", skipped))
			case !warn && !h.Enabled(ctx, slog.LevelDebug):
				return nil
			case !warn:
				r = r.Clone()
				r.Level = slog.LevelDebug
			}
		}
	}
	return h.Handler.Handle(ctx, r) //nolint:wrapcheck // a handler's error is its caller's
}

// key returns a warning's key. ok reports whether the warning has a lasting cause.
func (h *quietHandler) key(r slog.Record) (key toldKey, ok bool) {
	key.mirror = h.mirror
	r.Attrs(func(a slog.Attr) bool {
		switch a.Key {
		case "err":
			if err, isErr := a.Value.Any().(error); isErr {
				key.cause = causeOf(err)
			}
		case "mirror":
			key.mirror = a.Value.String()
		case "conn", "broker":
			key.broker = a.Value.String()
		}
		return true
	})
	switch key.cause {
	case "refused", "timeout", "unreachable", "closed": // a proxy or load balancer closes connections while its brokers are down
		key.msg = r.Message
	}
	return key, key.cause != ""
}

// causeOf names a lasting cause. It returns "" for errors that are always logged.
func causeOf(err error) string {
	var held *brokerlogin.BackoffError
	if errors.As(err, &held) || errors.Is(err, kerr.SaslAuthenticationFailed) {
		return "credentials"
	}
	switch name := kconn.Name(err); name {
	case "credentials", "sasl_mechanism", "tls_mismatch", "certificate", "refused", "timeout", "unreachable", "closed":
		return name
	}
	return ""
}

// note reports whether to log a warning, and how many were suppressed since the last one.
func (t *toldCauses) note(key toldKey) (skipped int, warn bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	now := t.now()
	last := t.last[key]
	if last != nil && now.Sub(last.at) < quietEvery {
		last.skipped++
		return 0, false
	}
	if last != nil {
		skipped = last.skipped
	} else if len(t.last) >= maxTold {
		clear(t.last)
	}
	t.last[key] = &told{at: now}
	return skipped, true
}

// WithAttrs implements slog.Handler.
func (h *quietHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	out := *h
	out.Handler = h.Handler.WithAttrs(attrs)
	for _, a := range attrs {
		if a.Key == "mirror" {
			out.mirror = a.Value.String()
		}
	}
	return &out
}

// WithGroup implements slog.Handler.
func (h *quietHandler) WithGroup(name string) slog.Handler {
	out := *h
	out.Handler = h.Handler.WithGroup(name)
	return &out
}
