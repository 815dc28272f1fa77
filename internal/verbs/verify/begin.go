package verify

import (
	"context"
	"log/slog"
	"sync"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/ledger/beginnote"
)

// omit takes the records out of the comparison that topics.begin_at has left out. It reads the ledger only if a
// destination begins above its source. Without the ledger, those records count as a difference.
func (r *run) omit(ctx context.Context, parts []*partition) {
	read := sync.OnceValues(func() (beginnote.Notes, error) { return r.ledger(ctx) })
	for _, p := range parts {
		if p.dst.start <= p.src.start || p.report.Compacted {
			continue
		}
		notes, err := read()
		if err != nil {
			p.note("the ledger can't tell whether the copy begins later on purpose: %v", err)
			continue
		}
		point := beginnote.Read(notes, beginnote.Subject, p.at.Topic)
		if at := min(point.Offset(p.at.Partition), p.dst.start); at > p.src.start && point.Cluster == r.report.Source {
			p.note("topics.begin_at has left out offsets %d to %d", p.src.start, at-1)
			p.src.start = at
		}
	}
}

// ledger returns nil if the destination lists none.
func (r *run) ledger(ctx context.Context) (beginnote.Notes, error) {
	ctx, cancel := context.WithTimeout(ctx, r.o.Patience)
	defer cancel()
	listed, err := r.dst.adm.ListTopicsWithInternal(ctx)
	former := listed[ledger.FormerTopic]
	if err != nil || !listed.Has(ledger.Topic) && (former.IsInternal || len(former.Partitions) != ledger.Partitions) {
		return nil, err
	}
	return ledger.ReadOnce(ctx, ledger.ViewOptions{Client: r.o.Destination, Logger: slog.New(slog.DiscardHandler)})
}
