package check

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/cmd/internal/clients/parity"
	"github.com/lockstep-kafka/lockstep/cmd/internal/verbs/rights"
	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/clients/neednote"
	"github.com/lockstep-kafka/lockstep/internal/clients/needs"
	"github.com/lockstep-kafka/lockstep/internal/clients/offer"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/mirror"
)

// clients checks whether the destination offers all that the clients rely on, as far as the running fronts have seen them.
// Before the first start, it only compares the clusters.
func (k *checker) clients(ctx context.Context, both parity.Clusters, src, dst *side) {
	m := both.Config
	filter, err := mirror.NewTopicFilter(m.Topics.Include, m.Topics.Exclude)
	if err != nil {
		return // another step reports it
	}
	c := needs.Input{Now: time.Now(), Mirror: m.Name, To: epoch.SideDestination, Copied: filter.Match}
	if k.first {
		c.To = epoch.SideSource
	}
	if dst.view != nil {
		c.Seen = neednote.Read(dst.view, "", c.Now)
		c.Seen.Rows = slices.DeleteFunc(c.Seen.Rows, func(r needs.Row) bool { return !m.HasName(r.Front) })
	}
	c.Source = k.offer(ctx, both, rights.OnSource, src, filter.Match)
	c.Destination = k.offer(ctx, both, rights.OnDestination, dst, filter.Match)
	k.prover.Describe(&c)
	users, err := both.Users(ctx, &c.Offers, c)
	settings := needs.Comparison{OKText: c.SettingsSummary()}
	for _, f := range needs.Judge(c) {
		f.Remedy = f.Named.Keep(f.ToDo())
		switch f.Gate {
		case needs.GateUsers:
			users.Found = append(users.Found, f.Problem)
		case needs.GateSettings:
			settings.Found = append(settings.Found, f.Problem)
		default:
			k.report(m.Name, f.Gate, needs.Comparison{Found: []problem.Problem{f.Problem}}, nil)
		}
	}
	k.report(m.Name, needs.GateUsers, users, err)

	// Settings holds a cluster's broker configs, and is nil if they could not be read. A report without findings says that they
	// are fine, which nobody knows unless both were read.
	bothRead := c.Source.Settings != nil && c.Destination.Settings != nil
	if bothRead || len(settings.Found) > 0 {
		k.report(m.Name, needs.GateSettings, settings, nil)
	}
}

func (k *checker) offer(ctx context.Context, both parity.Clusters, role string, s *side, selected func(string) bool) needs.Offer {
	unknown := func(what string, err error) {
		if errors.Is(err, kerr.ClusterAuthorizationFailed) {
			err = errors.New("the brokers hide that from Lockstep's user: " + both.GrantSettings(role))
		}
		if err != nil {
			k.notKnown(what, both.Config.Name, needs.GateSettings, "it is not known "+what+": %v", err)
		}
	}
	all, err := ask.All(ctx, s.cl)
	if err != nil {
		unknown("what the "+role+" offers to clients", err)
		return needs.Offer{}
	}
	var apis []*kmsg.ApiVersionsResponse
	for _, b := range all.Brokers {
		if r, err := ask.Versions().RequestWith(ctx, s.cl.Broker(int(b.NodeID))); err == nil { // versions has named a broker that fails
			apis = append(apis, r)
		}
	}
	o := both.Offer(role, all.Metadata, apis)
	o.Settings, err = offer.ReadSettings(ctx, s.cl, all.Brokers)
	unknown("which limits the brokers of the "+role+" set for clients", err)
	o.Durability, err = offer.ReadDurability(ctx, s.cl, all.Topics, selected)
	unknown("how safely the "+role+" keeps its topics", err)
	o.Rights, _ = offer.ReadRights(ctx, s.cl) // the users need the same right, and their step asks for it
	return o
}
