package gates

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/clients/capabilities"
	"github.com/lockstep-kafka/lockstep/internal/clients/needs"
	"github.com/lockstep-kafka/lockstep/internal/groups/groupmove"
)

// This file checks whether the clusters support what the clients need, such as API versions and broker configs. Several gates each read a
// part of what the clusters support. When all of them have finished, [needs.Judge] makes the comparison.

// ClientNeeds is the interface through which the gates learn what the clients need, such as API versions and logins. The fronts collect
// these needs from the clients' requests. Through the same interface, the gates store what both clusters support, for later use in the
// verdict.
type ClientNeeds interface {
	Input(mirror string) needs.Input
	SetOffers(mirror string, o needs.Offers)
}

func (s *checker) checkVersions(_ context.Context, f *findings) {
	f.okText = "the destination has the source's versions of Produce, Fetch and Metadata, and all that clients were seen to need"
}

// setting returns the values that the brokers have for one of [needs.SettingKeys]. If the brokers don't know the key, the only value is "".
func (c *cluster) setting(ctx context.Context, key string) ([]string, error) {
	all, err := c.settings(ctx)
	if err == nil && all[key].Values == nil {
		return []string{""}, nil
	}
	return all[key].Values, err
}

func (c *cluster) settings(ctx context.Context) (map[string]needs.Setting, error) {
	return c.configs.Get(ctx, func() (map[string]needs.Setting, error) { return capabilities.ReadSettings(ctx, c.cl, c.meta.Brokers) })
}

func (s *checker) checkSettings(ctx context.Context, f *findings) {
	for _, c := range []*cluster{s.dst, s.src} {
		var err error
		c.offer.Settings, err = c.settings(ctx)
		if err != nil {
			f.requestFailed("which limits the brokers of the "+c.name+" set for clients", err, s.Comparer.GrantSettings(c.name))
		}
	}
	f.okText = s.offers.SettingsSummary()
}

// configReusePerTopic saves the background runs of the gates from reading all topic configs each time. Such a run reuses the configs until
// their age is this duration times the number of topics. A run that an operator requests always reads the configs again, because the
// operator may just have changed one.
const configReusePerTopic = 30 * time.Millisecond

func (s *checker) checkSafety(ctx context.Context, f *findings) {
	f.okText = "the destination keeps the records as safely as the source does"
	// k is the result of an earlier check, or nil if there was none. It has the topic configs that decide how safely the destination keeps
	// records.
	k := s.known.Destination.Durability
	readBefore := k != nil && s.known.Source.Durability != nil
	if s.Periodic && readBefore && time.Since(k.At) < configReusePerTopic*time.Duration(len(k.Topics)) {
		return // A periodic check reuses recent configs, because describing every topic's configs is costly.
	}

	for _, c := range []*cluster{s.src, s.dst} {
		var err error
		c.offer.Durability, err = capabilities.ReadDurability(ctx, c.cl, c.meta.Topics, s.Topic)
		if err != nil {
			f.requestFailed("how safely the "+c.name+" keeps its topics", err, f.suggestCheck())
		}
	}
}

// countMembers records the size of each group as the source's coordinators report it, because no single front knows a group's size.
func (s *checker) countMembers(groups []groupmove.Group) {
	heartbeats := map[groupmove.Kind]kmsg.Key{
		groupmove.Consumer: kmsg.ConsumerGroupHeartbeat,
		groupmove.Streams:  kmsg.StreamsGroupHeartbeat,
		groupmove.Share:    kmsg.ShareGroupHeartbeat,
	}
	s.offers.Source.Groups = []needs.Need{}
	for _, g := range groups {
		s.offers.Source.Groups = append(s.offers.Source.Groups,
			needs.Need{
				Kind:  needs.Members,
				Name:  g.Name,
				API:   cmp.Or(heartbeats[g.Kind], kmsg.Heartbeat).Int16(),
				Value: int64(len(g.Members)),
			})
	}
}

// checkClientNeeds compares the clients' needs with what the clusters support. It adds each problem to the gate that covers that kind of
// need.
func (s *checker) checkClientNeeds(gates []*findings) {
	c := s.known
	s.offers.Source.FillFrom(c.Source)
	s.offers.Destination.FillFrom(c.Destination)
	s.Clients.SetOffers(s.Mirror, s.offers)
	c.Offers = s.offers
	for _, found := range needs.Judge(c) {
		f := gates[slices.IndexFunc(gates, func(f *findings) bool { return f.name == found.Gate })]
		switch {
		case !found.Blocks:
			f.notKnown(found.Unknown, found.Cause, f.commands.Keep(found.ToDo()))
		case found.Transient, found.Gate == needs.GateRights && f.transient > 0:
			// a missing right is temporary too if the mirror is about to copy ACLs
			f.refuseForNow(found.Cause, f.commands.Keep(found.ToDo()))
		default:
			f.refuse(found.Cause, f.commands.Keep(found.ToDo()))
		}
	}
}
