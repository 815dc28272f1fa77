package parity

import (
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/cmd/internal/verbs/rights"
	"github.com/lockstep-kafka/lockstep/internal/clients/needs"
)

// Offer builds a description of what a cluster provides to clients, from the cluster's Metadata and ApiVersions responses. It sends no
// request, and so leaves out the broker configs, users and ACLs.
func (c Clusters) Offer(role string, meta kadm.Metadata, apis []*kmsg.ApiVersionsResponse) needs.Offer {
	conn := c.connConfig(role)
	o := needs.Offer{
		Bootstrap: conn.Bootstrap, SASL: conn.SASL.Mechanism != "", TLS: conn.TLS.Enabled,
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

// GrantSettings returns advice on how to give Lockstep the right to describe a cluster's broker configs.
func (c Clusters) GrantSettings(role string) string { return c.Grant(role, rights.Settings()) }

// GrantGroups returns advice on how to give Lockstep the rights for the given operations on the given groups.
func (c Clusters) GrantGroups(role string, groups []string, operations ...string) string {
	var grants []rights.Grant
	for _, name := range groups {
		grants = append(grants, rights.Grant{Kind: rights.Group, Name: name, Operations: operations})
	}
	return c.Grant(role, grants)
}
