package gates

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/clients/needs"
	"github.com/lockstep-kafka/lockstep/internal/clients/offer"
	"github.com/lockstep-kafka/lockstep/internal/groups/groupmove"
)

// Several gates each read a part of what the clusters offer. When all have, package needs holds the clients against that.

// Clients knows what the fronts have seen, and keeps the offers for the verdict.
type Clients interface {
	Case(mirror string) needs.Case
	Keep(mirror string, o needs.Offers)
}

func (s *survey) versions(_ context.Context, f *findings) {
	f.well = "the destination has the source's versions of Produce, Fetch and Metadata, and all that clients were seen to need"
}

// setting returns the values that the brokers have for one of [needs.SettingKeys]. It is "" if they don't know the key.
func (c *cluster) setting(ctx context.Context, key string) ([]string, error) {
	all, err := c.settings(ctx)
	if err == nil && all[key].Values == nil {
		return []string{""}, nil
	}
	return all[key].Values, err
}

func (c *cluster) settings(ctx context.Context) (map[string]needs.Setting, error) {
	return c.configs.Get(ctx, func() (map[string]needs.Setting, error) { return offer.Settings(ctx, c.cl, c.meta.Brokers) })
}

func (s *survey) settings(ctx context.Context, f *findings) {
	for _, c := range []*cluster{s.dst, s.src} {
		var err error
		c.offer.Settings, err = c.settings(ctx)
		if err != nil {
			f.unknown("which limits the brokers of the "+c.name+" set for clients", err, s.Parity.GrantSettings(c.name))
		}
	}
	f.well = s.offers.Compared()
}

// keepingEach is how long a reading of the topics' configs serves for each topic, so that the regular checks stay cheap. An
// operator may just have changed one, so any other check reads them again.
const keepingEach = 30 * time.Millisecond

func (s *survey) safety(ctx context.Context, f *findings) {
	f.well = "the destination keeps the records as safely as the source does"
	// Keeping has the topic configs that decide how safely a cluster keeps records. s.known has them from an earlier check, or nil.
	k := s.known.Destination.Keeping
	readBefore := k != nil && s.known.Source.Keeping != nil
	if s.Regular && readBefore && time.Since(k.At) < keepingEach*time.Duration(len(k.Topics)) {
		return // A periodic check reuses a recent reading, because describing every topic's configs is costly.
	}

	for _, c := range []*cluster{s.src, s.dst} {
		var err error
		c.offer.Keeping, err = offer.Keeping(ctx, c.cl, c.meta.Topics, s.Topic)
		if err != nil {
			f.unknown("how safely the "+c.name+" keeps its topics", err, f.askCheck())
		}
	}
}

// countMembers adds the groups that the source's coordinators list, because no front knows their sizes.
func (s *survey) countMembers(groups []groupmove.Group) {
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

// judgeClients gives each gate its findings.
func (s *survey) judgeClients(gates []*findings) {
	c := s.known
	s.offers.Source.Complete(c.Source)
	s.offers.Destination.Complete(c.Destination)
	s.Clients.Keep(s.Mirror, s.offers)
	c.Offers = s.offers
	for _, found := range needs.Judge(c) {
		f := gates[slices.IndexFunc(gates, func(f *findings) bool { return f.name == found.Gate })]
		switch {
		case !found.Blocks:
			f.notKnown(found.Unknown, found.Cause, f.named.Keep(found.ToDo()))
		case found.Passing, found.Gate == needs.GateRights && f.passing > 0: // or the mirror is about to copy ACLs
			f.notYet(found.Cause, f.named.Keep(found.ToDo()))
		default:
			f.no(found.Cause, f.named.Keep(found.ToDo()))
		}
	}
}
