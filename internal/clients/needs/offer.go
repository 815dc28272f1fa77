package needs

import (
	"encoding/hex"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// Offer is what a cluster gives its clients. A part that is nil is not known, and whoever has failed to read it says so.
type Offer struct {
	Bootstrap []string
	// Lockstep's own login tells what its listener of the brokers asks for. Clients use the same, unless their [Way] has a port.
	SASL, TLS bool

	Brokers, Racks int
	APIs           []*kmsg.ApiVersionsResponse // of each broker that answers
	Topics         map[string]Topic

	Settings map[string]Setting
	Users    map[string][]string // their SCRAM mechanisms
	Rights   *Rights
	Keeping  *Keeping
	Groups   []Need // of the kind Members
}

// Topic is what the metadata says of one.
type Topic struct {
	ID       [16]byte
	Replicas int // the fewest of any partition
}

// Setting is a config of the brokers.
type Setting struct {
	Values  []string // each that some broker has; null is ""
	Dynamic bool     // it can be changed without a restart
}

// Rights are a cluster's ACLs.
type Rights struct {
	Checked bool // it has an authorizer
	ACLs    []kadm.DescribedACL
}

// Keeping holds the values of [KeepingKeys] that are in force for a mirror's topics.
type Keeping struct {
	At     time.Time
	Topics map[string]map[string]string
}

// Offers are those of a mirror's two clusters.
type Offers struct {
	Source, Destination Offer
	// Gains are the problems of [KindGain] that the last comparison of their ACLs has found.
	Gains []problem.Problem
}

// read reports whether both clusters have answered at some time.
func (o *Offers) read() bool { return len(o.Source.APIs) > 0 && len(o.Destination.APIs) > 0 }

// Complete fills in what could not be read this time, so that a slow answer does not turn a no into a yes.
func (o *Offer) Complete(earlier Offer) {
	if o.Settings == nil {
		o.Settings = earlier.Settings
	}
	if o.Users == nil {
		o.Users = earlier.Users
	}
	if o.Groups == nil {
		o.Groups = earlier.Groups
	}
	if o.Rights == nil {
		o.Rights = earlier.Rights
	}
	if o.Keeping == nil {
		o.Keeping = earlier.Keeping
	}
}

// Versions returns the range of an API's versions that every broker has. It may be empty.
func (o *Offer) Versions(key kmsg.Key) (oldest, newest int16) {
	newest = 1<<15 - 1
	if req := key.Request(); req != nil { // a later release may have noted an API that this one does not know
		newest = req.MaxVersion()
	}
	for _, r := range o.APIs {
		i := slices.IndexFunc(r.ApiKeys, func(a kmsg.ApiVersionsResponseApiKey) bool { return a.ApiKey == int16(key) })
		if i < 0 {
			return 0, -1
		}
		oldest = max(oldest, r.ApiKeys[i].MinVersion)
		newest = min(newest, r.ApiKeys[i].MaxVersion)
	}
	if key == kmsg.Produce && o.kafka4() { // it lists the versions that it has dropped, for librdkafka's sake (KAFKA-18659)
		oldest = max(oldest, 3)
	}
	return oldest, newest
}

// Has reports whether every broker has an API.
func (o *Offer) Has(key kmsg.Key) bool {
	oldest, newest := o.Versions(key)
	return oldest <= newest
}

func (o *Offer) kafka4() bool { return slices.ContainsFunc(o.APIs, kafka4) }

// kafka4 reports whether a broker runs Kafka 4.0 or later. Brokers hide from version 3 of ApiVersions that they support a
// feature which may be 0 (KAFKA-17492), so metadata.version tells it too.
func kafka4(r *kmsg.ApiVersionsResponse) bool {
	const firstLevel = 22 // the first metadata.version of Kafka 4.0, which also introduced the feature group.version
	return slices.ContainsFunc(r.SupportedFeatures, func(x kmsg.ApiVersionsResponseSupportedFeature) bool {
		return x.Name == "group.version" || (x.Name == "metadata.version" && x.MaxVersion >= firstLevel)
	})
}

// LacksFeature reports whether a broker has a feature at level 0, at which it doesn't list it. Before Kafka 4.0, no feature
// governed a protocol.
func (o *Offer) LacksFeature(name string) bool {
	return slices.ContainsFunc(o.APIs, func(r *kmsg.ApiVersionsResponse) bool {
		on := slices.ContainsFunc(r.FinalizedFeatures, func(x kmsg.ApiVersionsResponseFinalizedFeature) bool {
			return x.Name == name && x.MaxVersionLevel > 0
		})
		return kafka4(r) && r.FinalizedFeaturesEpoch >= 0 && !on
	})
}

// Tool returns a command of one of Kafka's tools for the cluster.
func (o *Offer) Tool(tool string, args ...string) problem.Command {
	c := problem.Tool(tool, "--bootstrap-server", strings.Join(o.Bootstrap, ","))
	if o.SASL || o.TLS {
		c = c.With("--command-config", "admin.properties")
	}
	return c.With(args...)
}

// named returns the rows with the names of the topics that a front has known only by id. A row says what clients rely on. Newer
// requests have only a topic's id, and the row's Name is then ByID and that id, which no ACL would match.
func (o *Offers) named(rows []Row) []Row {
	var names map[string]string
	rows = slices.Clone(rows)
	for i, r := range rows {
		id, byID := strings.CutPrefix(r.Name, ByID)
		namesTopic := r.Kind == Reads || r.Kind == Writes // A group or a transactional id may merely happen to begin with ByID.
		if !byID || !namesTopic {
			continue
		}
		if names == nil {
			names = map[string]string{}
			for _, topics := range []map[string]Topic{o.Source.Topics, o.Destination.Topics} {
				for name, t := range topics {
					names[hex.EncodeToString(t.ID[:])] = name
				}
			}
		}
		if names[id] != "" {
			rows[i].Name = names[id]
		}
	}
	return rows
}
