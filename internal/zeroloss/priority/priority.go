// Package priority keeps the topics that zero_loss protects apart from Lockstep's other work.
//
// The rule is that work waits only for work of its own priority. Whatever is scarce exists once for each priority, from its
// first use on: connections, memory, and the turns at look-ups and fills. Without zero_loss, all work is [Ordinary].
package priority

import "context"

// Level is the priority of a partition, and of all that is done for it.
type Level uint8

const (
	// Ordinary is for partitions that are not protected, and for all that belongs to no partition.
	Ordinary Level = iota
	// CatchingUp is for a protected partition that copies old records, as in its first copy, in a rebuild or after a lift. It
	// must neither wait for the other topics nor hold up the protected ones that have caught up.
	CatchingUp
	// Protected is for a partition whose clients wait for the copy of each new record.
	Protected

	// Levels is the number of priorities.
	Levels
)

type key struct{}

// With returns a context for work of a priority.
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
