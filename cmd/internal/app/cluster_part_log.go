package app

import (
	"context"
	"log/slog"

	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/switchover/sites"
)

// directionLogger returns the logger for mirroring from one named cluster to another. The logger adds the names of the source and the
// destination to each line. It also adapts the commands and configuration keys that warnings suggest to named clusters. For example,
// "source.bootstrap" becomes "cluster primary's bootstrap".
func directionLogger(log *slog.Logger, from, to string) *slog.Logger {
	return slog.New(rewordingHandler{log.Handler(), sites.Direction{From: from, To: to}.ForLog()}).With("source", from, "destination", to)
}

// rewordingHandler is a [slog.Handler] for an installation whose clusters have names. It rewrites warnings and errors, so that the commands
// and configuration keys that they suggest have the form that this installation accepts.
type rewordingHandler struct {
	slog.Handler
	wording problem.Wording
}

// rewordedError is an error whose message was rewritten for the log. It wraps the original error, so that the log's throttle can still
// recognise repeated warnings with the same cause.
type rewordedError struct {
	text  string
	cause error
}

func (e rewordedError) Error() string { return e.text }
func (e rewordedError) Unwrap() error { return e.cause }

// Handle implements slog.Handler.
func (h rewordingHandler) Handle(ctx context.Context, r slog.Record) error {
	if r.Level < slog.LevelWarn {
		// Only warnings and errors suggest commands or configuration keys, so other messages need no rewording.
		return h.Handler.Handle(ctx, r)
	}
	out := slog.NewRecord(r.Time, r.Level, h.wording.Text(r.Message), r.PC)
	for a := range r.Attrs {
		if err, ok := a.Value.Any().(error); ok {
			a.Value = slog.AnyValue(rewordedError{h.wording.Text(err.Error(), problem.CommandsOf(err)...), err})
		}
		command, isCommand := a.Value.Any().(problem.Command)
		if isCommand {
			a.Value = slog.AnyValue(h.wording.Command(command))
		}
		out.AddAttrs(a)
	}
	return h.Handler.Handle(ctx, out)
}

// WithAttrs implements slog.Handler.
func (h rewordingHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return rewordingHandler{h.Handler.WithAttrs(attrs), h.wording}
}

// WithGroup implements slog.Handler.
func (h rewordingHandler) WithGroup(name string) slog.Handler {
	return rewordingHandler{h.Handler.WithGroup(name), h.wording}
}
