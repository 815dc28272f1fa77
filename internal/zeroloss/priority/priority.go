// Package priority makes sure that the mirroring of zero_loss topics never waits behind Lockstep's other work.
//
// The rule is that work waits only for work of the same priority. Each scarce resource exists once for each priority, and is created at its
// first use. These resources are connections, memory, and the locks by which queries to the brokers and fills take turns. Without
// zero_loss, all work is [Ordinary].
package priority

import "context"

// Level is the priority of a mirrored partition and of all work for it. Each level has its own connections and memory, so that the copy of
// a zero_loss topic never waits behind another topic's backlog.
type Level uint8

const (
	// Ordinary is for partitions that are not protected, and for work that belongs to no partition.
	Ordinary Level = iota
	// CatchingUp is for a protected partition that copies old records, as in its first copy, in a rebuild or after a lift. Such a partition
	// must neither wait for unprotected topics, nor delay the protected partitions that have caught up.
	CatchingUp
	// Protected is for a partition whose clients wait for the copy of each new record.
	Protected

	// Levels is the number of priorities.
	Levels
)

// key is the context key under which the priority of a piece of work is stored.
type key struct{}

// With returns a context for work of priority l.
func With(ctx context.Context, l Level) context.Context {
	if Of(ctx) == l {
		return ctx
	}
	return context.WithValue(ctx, key{}, l)
}

// Of returns the priority of the work that ctx belongs to.
func Of(ctx context.Context) Level {
	l, _ := ctx.Value(key{}).(Level)
	return l
}
