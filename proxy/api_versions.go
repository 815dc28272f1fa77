package proxy

import (
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/protocol"
)

// versions holds, by API key, the versions that both a broker and Lockstep support.
type versions struct {
	ranges          map[int16][2]int16
	oldTransactions bool // see newTransactions
}

func (v *versions) get(key int16) (minVersion, maxVersion int16, ok bool) {
	if v == nil {
		return 0, 0, false
	}
	r, ok := v.ranges[key]
	return r[0], r[1], ok
}

// add records the part of a broker's version range that Lockstep supports.
func (v *versions) add(key, minVersion, maxVersion int16) {
	api, ok := protocol.LookupAPI(key)
	if !ok || !api.Advertised() {
		return
	}
	minVersion = max(minVersion, api.Min)
	maxVersion = min(maxVersion, api.Max)
	if minVersion <= maxVersion {
		v.ranges[key] = [2]int16{minVersion, maxVersion}
	}
}

// intersect returns the versions that are in both v and o.
func (v *versions) intersect(o *versions) *versions {
	out := &versions{ranges: map[int16][2]int16{}, oldTransactions: v.oldTransactions || o.oldTransactions}
	for key, a := range v.ranges {
		if b, ok := o.ranges[key]; ok {
			if lo, hi := max(a[0], b[0]), min(a[1], b[1]); lo <= hi {
				out.ranges[key] = [2]int16{lo, hi}
			}
		}
	}
	return out
}

// covers reports whether a client that was offered o can go on with a broker that speaks v. Clients choose the newest
// version that they can. An API that v lacks doesn't count, because a new connection would not bring it back.
func (v *versions) covers(o *versions) bool {
	if v == nil {
		return false
	}
	for key, r := range v.ranges {
		if _, newest, ok := o.get(key); ok && (newest < r[0] || newest > r[1]) {
			return false
		}
	}
	return true
}

// brokerVersions returns those of the session's broker, or nil.
func (s *session) brokerVersions() *versions {
	if s.known != nil {
		return s.known
	}
	return s.route.topology.versions(s.brokerID)
}

// rewriteApiVersions limits a broker's answer to the versions that Lockstep supports, and keeps the result for this
// connection's handlers.
func (s *session) rewriteApiVersions(version int16, body []byte) ([]byte, error) {
	out, err := protocol.IntersectApiVersions(body, version, protocol.ApiVersionsOptions{})
	if err != nil {
		return nil, err
	}
	resp := kmsg.NewPtrApiVersionsResponse()
	if len(out) < 2 || out[0]|out[1] != 0 { // an error teaches nothing, and code 35 comes in a v0 body
		return out, nil
	}
	resp.SetVersion(version)
	if err := resp.ReadFrom(out); err != nil {
		return nil, fmt.Errorf("read the broker's versions: %w", err)
	}
	s.known = &versions{ranges: make(map[int16][2]int16, len(resp.ApiKeys))}
	for _, k := range resp.ApiKeys {
		s.known.add(k.ApiKey, k.MinVersion, k.MaxVersion)
	}
	s.visit.offered = s.known
	if f := s.listener.front; f != nil && f.clusterOn(s.route.side.Other()).topology.oldTransactions.Load() {
		if i := slices.IndexFunc(resp.FinalizedFeatures, newTransactions); i >= 0 {
			resp.FinalizedFeatures[i].MinVersionLevel = 1
			resp.FinalizedFeatures[i].MaxVersionLevel = 1
			return resp.AppendTo(nil), nil
		}
	}
	return out, nil
}

// newTransactions reports whether a feature tells producers to leave out AddPartitionsToTxn (KIP-890). A front hides it
// if the other side lacks it, because producers don't unlearn it: franz-go never does (tx890p2 in kgo/txn.go), and Java
// only if that cluster's count of feature changes is higher (TransactionManager.maybeUpdateTransactionV2Enabled).
func newTransactions(f kmsg.ApiVersionsResponseFinalizedFeature) bool {
	return f.Name == "transaction.version" && f.MaxVersionLevel >= 2
}
