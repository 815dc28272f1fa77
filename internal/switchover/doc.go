// Package switchover moves the clients of a mirror's fronts from one cluster to the other. [epoch.Switch] has the states, packages
// sites and waves have the rules, and README.md explains them.
//
// This package has the API's types, and what all parts share: a [Pair] of clusters, and the [Half] of each that has a ledger.
// Each part imports only those above it in this list:
//
//   - ends reads where a cluster's logs end.
//   - members/seating builds the running groups on the other cluster.
//   - waves/routing keeps the mirrors and waves of one source apart, and knows what their clients use.
//   - front runs on every instance. It opens and shuts the fronts as the ledgers say, and acknowledges.
//   - attempt runs on the instance that took the command, and goes through the states.
package switchover
