package parity

import (
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/cmd/internal/verbs/rights"
	"github.com/lockstep-kafka/lockstep/internal/clients/needs"
)

// Offer returns the part of a cluster's offer that needs no further question.
func (c Clusters) Offer(role string, meta kadm.Metadata, apis []*kmsg.ApiVersionsResponse) needs.Offer {
	way := c.way(role)
	o := needs.Offer{
		Bootstrap: way.Bootstrap, SASL: way.SASL.Mechanism != "", TLS: way.TLS.Enabled,
		Brokers: len(meta.Brokers), APIs: apis, Topics: make(map[string]needs.Topic, len(meta.Topics)),
	}
	racks := map[string]bool{}
	for _, b := range meta.Brokers {
		if b.Rack != nil {
			racks[*b.Rack] = true
		}
	}
	o.Racks = len(racks)
	for name, t := range meta.Topics {
		fewest := len(t.Partitions[0].Replicas)
		for _, p := range t.Partitions {
			fewest = min(fewest, len(p.Replicas))
		}
		o.Topics[name] = needs.Topic{ID: t.ID, Replicas: fewest}
	}
	return o
}

// GrantSettings is the remedy for brokers that refuse to tell their settings.
func (c Clusters) GrantSettings(role string) string { return c.Grant(role, rights.Settings()) }

// GrantGroups is the remedy for a cluster that refuses some operations on groups.
func (c Clusters) GrantGroups(role string, groups []string, operations ...string) string {
	var grants []rights.Grant
	for _, name := range groups {
		grants = append(grants, rights.Grant{Kind: rights.Group, Name: name, Operations: operations})
	}
	return c.Grant(role, grants)
}
