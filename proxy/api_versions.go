package proxy

import (
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/protocol"
)

// versionRanges holds, for each Kafka API key, the range of versions that both a broker and Lockstep support. The proxy uses it to choose
// the versions of its own requests, and to check whether a connection can move to another cluster.
type versionRanges struct {
	ranges          map[int16][2]int16
	oldTransactions bool // the broker lacks the transaction protocol of KIP-890
}

func (v *versionRanges) get(key int16) (minVersion, maxVersion int16, ok bool) {
	if v == nil {
		return 0, 0, false
	}
	r, ok := v.ranges[key]
	return r[0], r[1], ok
}

// add stores the part of a broker's version range that Lockstep supports.
func (v *versionRanges) add(key, minVersion, maxVersion int16) {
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
func (v *versionRanges) intersect(o *versionRanges) *versionRanges {
	out := &versionRanges{ranges: map[int16][2]int16{}, oldTransactions: v.oldTransactions || o.oldTransactions}
	for key, a := range v.ranges {
		if b, ok := o.ranges[key]; ok {
			if lo, hi := max(a[0], b[0]), min(a[1], b[1]); lo <= hi {
				out.ranges[key] = [2]int16{lo, hi}
			}
		}
	}
	return out
}

// covers reports whether a client that was offered the versions o can keep its connection with a broker that supports the versions v. The
// client uses the newest version of each API in o, so v must support that version. If v lacks an API altogether, covers ignores that API,
// because reconnecting would not help the client.
func (v *versionRanges) covers(o *versionRanges) bool {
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

// brokerVersions returns the API versions of the session's broker, or nil if they are unknown.
func (s *session) brokerVersions() *versionRanges {
	if s.apiVersions != nil {
		return s.apiVersions
	}
	return s.route.topology.versions(s.brokerID)
}

// rewriteApiVersions limits a broker's ApiVersions response to the versions that Lockstep supports. The session remembers the result, to
// choose the versions of the proxy's own requests.
func (s *session) rewriteApiVersions(version int16, body []byte) ([]byte, error) {
	out, err := protocol.IntersectApiVersions(body, version, protocol.ApiVersionsOptions{})
	if err != nil {
		return nil, err
	}
	resp := kmsg.NewPtrApiVersionsResponse()
	if len(out) < 2 || out[0]|out[1] != 0 {
		// An error response has no versions to remember. It is not parsed, because UNSUPPORTED_VERSION (35) comes in the format of version
		// 0.
		return out, nil
	}
	resp.SetVersion(version)
	if err := resp.ReadFrom(out); err != nil {
		return nil, fmt.Errorf("read the broker's versions: %w", err)
	}
	s.apiVersions = &versionRanges{ranges: make(map[int16][2]int16, len(resp.ApiKeys))}
	for _, k := range resp.ApiKeys {
		s.apiVersions.add(k.ApiKey, k.MinVersion, k.MaxVersion)
	}
	s.frontState.offered = s.apiVersions
	if f := s.listener.front; f != nil && f.clusterOn(s.route.side.Other()).topology.oldTransactions.Load() {
		if i := slices.IndexFunc(resp.FinalizedFeatures, isTransactionsV2); i >= 0 {
			resp.FinalizedFeatures[i].MinVersionLevel = 1
			resp.FinalizedFeatures[i].MaxVersionLevel = 1
			return resp.AppendTo(nil), nil
		}
	}
	return out, nil
}

// isTransactionsV2 reports whether the feature f makes producers leave out AddPartitionsToTxn (KIP-890).
//
// If the other cluster lacks this feature, a front hides the feature, because producers don't fall back to the old protocol after a switch.
// franz-go never falls back (tx890p2 in kgo/txn.go). Java falls back only if the new cluster's epoch of finalized features is higher than
// the old cluster's (TransactionManager.maybeUpdateTransactionV2Enabled).
func isTransactionsV2(f kmsg.ApiVersionsResponseFinalizedFeature) bool {
	return f.Name == "transaction.version" && f.MaxVersionLevel >= 2
}
