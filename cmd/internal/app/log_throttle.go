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

// throttleInterval is how often a warning with a persistent cause is logged for one broker or mirror.
const throttleInterval = time.Minute

// plainCauses rewrites the errors in a log line into the plain wording that the command line uses.
func plainCauses(_ []string, a slog.Attr) slog.Attr {
	if a.Value.Kind() == slog.KindAny {
		if err, ok := a.Value.Any().(error); ok {
			a.Value = slog.StringValue(plain.Cause(err.Error()))
		}
	}
	return a
}

// throttlingHandler is a [slog.Handler] that limits repeated warnings. It keeps the log readable while a password or certificate is wrong
// or a cluster is down, when every retry loop in Lockstep would warn at each attempt.
//
// The handler logs one warning a minute for each cause, mirror and broker, and adds how many warnings it has suppressed. Suppressed
// warnings are lowered to debug level. For a cluster that is down, each distinct message is throttled separately.
//
// A warning about work that Lockstep has cancelled itself is lowered to info level, because nobody has to act on it.
type throttlingHandler struct {
	slog.Handler
	mirror  string // the value of the logger's attribute "mirror"
	history *warningHistory
}

// warningHistory remembers when each kind of warning was last logged, so that repetitions can be suppressed. All loggers that derive from
// one [throttlingHandler] share one history.
type warningHistory struct {
	mu   sync.Mutex
	now  func() time.Time
	last map[warningKey]*lastWarning
}

// warningKey identifies a kind of warning by its cause, mirror and broker, and for some causes by its message. Warnings with the same key
// are throttled as repetitions of each other.
type warningKey struct{ cause, mirror, broker, msg string }

// lastWarning holds when a kind of warning was last logged, and how many repetitions have been suppressed since. The log's throttle uses it
// to decide when to log the warning again.
type lastWarning struct {
	at      time.Time
	skipped int
}

// maxWarningKeys limits the number of keys in a [warningHistory]. When the limit is reached, all keys are forgotten.
const maxWarningKeys = 1000

func throttleWarnings(h slog.Handler) slog.Handler {
	return &throttlingHandler{Handler: h, history: &warningHistory{now: time.Now, last: map[warningKey]*lastWarning{}}}
}

// Handle implements slog.Handler.
func (h *throttlingHandler) Handle(ctx context.Context, r slog.Record) error {
	if r.Level == slog.LevelWarn && isAboutCancelledWork(r) {
		if !h.Enabled(ctx, slog.LevelInfo) {
			return nil
		}
		r.Level = slog.LevelInfo
	}
	if r.Level == slog.LevelWarn {
		if key, ok := h.key(r); ok {
			skipped, warn := h.history.shouldLog(key)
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

// isAboutCancelledWork reports whether a log line's error comes from work that Lockstep has ended itself, as at a shutdown or a handover.
func isAboutCancelledWork(r slog.Record) bool {
	for a := range r.Attrs {
		if err, ok := a.Value.Any().(error); ok && errors.Is(err, context.Canceled) {
			return true
		}
	}
	return false
}

// key returns the key under which a warning is throttled. Only warnings about errors that recur at every retry are throttled, such as a
// wrong password or an unreachable broker. For any other warning, ok is false.
func (h *throttlingHandler) key(r slog.Record) (key warningKey, ok bool) {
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
	case "refused", "timeout", "unreachable", "closed":
		// These causes mean that a cluster is down, and each distinct message is then throttled separately. "closed" is among them because
		// a load balancer or proxy closes connections while its brokers are down.
		key.msg = r.Message
	}
	return key, key.cause != ""
}

// causeOf returns a short name for the cause of a persistent error, such as "timeout". It returns "" for errors that are always logged.
func causeOf(err error) string {
	var backoffErr *brokerlogin.BackoffError
	if errors.As(err, &backoffErr) || errors.Is(err, kerr.SaslAuthenticationFailed) {
		return "credentials"
	}
	switch name := kconn.Name(err); name {
	case "credentials", "sasl_mechanism", "tls_mismatch", "certificate", "refused", "timeout", "unreachable", "closed":
		return name
	}
	return ""
}

// shouldLog registers a warning, and reports whether to log it. skipped is the number of warnings with this key that were suppressed since
// the last logged one.
func (t *warningHistory) shouldLog(key warningKey) (skipped int, warn bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	now := t.now()
	last := t.last[key]
	if last != nil && now.Sub(last.at) < throttleInterval {
		last.skipped++
		return 0, false
	}
	if last != nil {
		skipped = last.skipped
	} else if len(t.last) >= maxWarningKeys {
		clear(t.last)
	}
	t.last[key] = &lastWarning{at: now}
	return skipped, true
}

// WithAttrs implements slog.Handler.
func (h *throttlingHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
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
func (h *throttlingHandler) WithGroup(name string) slog.Handler {
	out := *h
	out.Handler = h.Handler.WithGroup(name)
	return &out
}
