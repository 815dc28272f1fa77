package parity

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/lockstep-kafka/lockstep/internal/clients/needs"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/mirror"
)

// Tiering reports the topics that use tiered storage on the source, but whose copies don't and won't use it. The second result lists the
// names of these topics.
func (c Clusters) Tiering(ctx context.Context, tiered []string) (r needs.Comparison, local []string, _ error) {
	if len(tiered) == 0 {
		return needs.Comparison{OKText: "no topic of the mirror has remote storage"}, nil, nil
	}
	keys, err := mirror.NewConfigFilter(c.Config.Configs.Include, c.Config.Configs.Exclude)
	if err != nil {
		return r, nil, err
	}
	refused, err := mirror.TryTiering(ctx, kadm.NewClient(c.Destination), keys, int16(cmp.Or(c.Config.ReplicationFactor, -1)), tiered)
	if err != nil {
		return r, nil, err
	}
	byCause := map[string][]string{}
	local = slices.Sorted(maps.Keys(refused))
	for _, topic := range local {
		byCause[refused[topic].Error()] = append(byCause[refused[topic].Error()], topic)
	}
	r.OKText = fmt.Sprintf("the destination keeps %s in tiered storage, as the source does", plural.Of(len(tiered), "topic"))
	for _, cause := range slices.Sorted(maps.Keys(byCause)) {
		topics := byCause[cause]
		r.Warn(fmt.Sprintf("the destination's disks get all that the source keeps in tiered storage for %s (%s), because %s",
			plural.Of(len(topics), "topic"), problem.ListFirst(topics, 5), cause),
			"let the destination tier them, or give its disks room for the topics' whole retention")
	}
	return r, local, nil
}
