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
	"github.com/lockstep-kafka/lockstep/internal/clients/capabilities"
	"github.com/lockstep-kafka/lockstep/internal/clients/neednote"
	"github.com/lockstep-kafka/lockstep/internal/clients/needs"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/mirror"
)

// checkClientNeeds checks whether the destination supports everything that the clients rely on. It uses the running fronts' observations of
// the clients. If Lockstep has never run, there are no observations, so only the two clusters are compared.
func (k *checker) checkClientNeeds(ctx context.Context, both parity.Clusters, src, dst *checkedCluster) {
	m := both.Config
	filter, err := mirror.NewTopicFilter(m.Topics.Include, m.Topics.Exclude)
	if err != nil {
		return // another check reports the invalid filter
	}
	c := needs.Input{Now: time.Now(), Mirror: m.Name, To: epoch.SideDestination, Copied: filter.Match}
	if k.intoFirstCluster {
		c.To = epoch.SideSource
	}
	if dst.view != nil {
		c.Seen = neednote.Read(dst.view, "", c.Now)
		c.Seen.Rows = slices.DeleteFunc(c.Seen.Rows, func(r needs.Row) bool { return !m.HasName(r.Front) })
	}
	c.Source = k.readOffer(ctx, both, rights.OnSource, src, filter.Match)
	c.Destination = k.readOffer(ctx, both, rights.OnDestination, dst, filter.Match)
	k.loginChecker.Describe(&c)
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
			k.addComparison(m.Name, f.Gate, needs.Comparison{Found: []problem.Problem{f.Problem}}, nil)
		}
	}
	k.addComparison(m.Name, needs.GateUsers, users, err)

	// Settings holds a cluster's broker configs, and is nil if they could not be read. A comparison without findings is reported as OK,
	// which is justified only if both clusters' configs were read.
	bothRead := c.Source.Settings != nil && c.Destination.Settings != nil
	if bothRead || len(settings.Found) > 0 {
		k.addComparison(m.Name, needs.GateSettings, settings, nil)
	}
}

func (k *checker) readOffer(
	ctx context.Context,
	both parity.Clusters,
	role string,
	s *checkedCluster,
	selected func(string) bool,
) needs.Offer {
	unknown := func(what string, err error) {
		if errors.Is(err, kerr.ClusterAuthorizationFailed) {
			k.addUnknown(what, both.Config.Name, needs.GateSettings, "it is not known "+what+": the brokers hide that from Lockstep's user").
				advise("%s", k.withNames(both.GrantSettings(role)))
		} else if err != nil {
			k.addUnknown(what, both.Config.Name, needs.GateSettings, "it is not known "+what+": %v", err)
		}
	}
	all, err := ask.All(ctx, s.cl)
	if err != nil {
		unknown("what the "+role+" offers to clients", err)
		return needs.Offer{}
	}
	var apis []*kmsg.ApiVersionsResponse
	for _, b := range all.Brokers {
		if r, err := ask.Versions().RequestWith(ctx, s.cl.Broker(int(b.NodeID))); err == nil {
			// checkVersions has reported brokers that fail
			apis = append(apis, r)
		}
	}
	o := both.Offer(role, all.Metadata, apis)
	o.Settings, err = capabilities.ReadSettings(ctx, s.cl, all.Brokers)
	unknown("which limits the brokers of the "+role+" set for clients", err)
	o.Durability, err = capabilities.ReadDurability(ctx, s.cl, all.Topics, selected)
	unknown("how safely the "+role+" keeps its topics", err)
	// The error is ignored. A separate check, which compares the two clusters' users, also reads the ACLs and reports if it may not.
	o.Rights, _ = capabilities.ReadRights(ctx, s.cl)
	return o
}
