package app

import (
	"context"
	"log/slog"

	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/switchover/sites"
)

// halfLog returns the log of one direction between named clusters. Its lines say which clusters the source and the destination are, and
// name commands and keys as such an installation takes them.
func halfLog(log *slog.Logger, from, to string) *slog.Logger {
	return slog.New(wordedHandler{log.Handler(), sites.Direction{From: from, To: to}.ForLog()}).With("source", from, "destination", to)
}

type wordedHandler struct {
	slog.Handler
	wording problem.Wording
}

// wordedError keeps its cause, by which repeated warnings are recognised.
type wordedError struct {
	text  string
	cause error
}

func (e wordedError) Error() string { return e.text }
func (e wordedError) Unwrap() error { return e.cause }

// Handle implements slog.Handler.
func (h wordedHandler) Handle(ctx context.Context, r slog.Record) error {
	if r.Level < slog.LevelWarn { // those give no advice
		return h.Handler.Handle(ctx, r)
	}
	out := slog.NewRecord(r.Time, r.Level, h.wording.Text(r.Message), r.PC)
	for a := range r.Attrs {
		if err, ok := a.Value.Any().(error); ok {
			a.Value = slog.AnyValue(wordedError{h.wording.Text(err.Error(), problem.CommandsOf(err)...), err})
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
func (h wordedHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return wordedHandler{h.Handler.WithAttrs(attrs), h.wording}
}

// WithGroup implements slog.Handler.
func (h wordedHandler) WithGroup(name string) slog.Handler {
	return wordedHandler{h.Handler.WithGroup(name), h.wording}
}
