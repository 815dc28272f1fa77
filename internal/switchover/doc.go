// Package switchover moves the clients of a mirror's fronts from one cluster to the other. [epoch.Switch] defines the states, packages
// sites and waves define the rules, and README.md explains both.
//
// This package has the types of the admin API, and the types that all parts of a switch share: a [ClusterPair], and a [ClusterPart] for
// each cluster that has a ledger. Each package in this list imports only the packages above it:
//
//   - ends reads the log end offsets of a cluster.
//   - members/seating recreates the running consumer groups on the other cluster.
//   - waves/routing keeps the mirrors and waves of one source apart, and tracks what their clients use.
//   - front runs on every instance. It opens and shuts the fronts according to the ledgers, and acknowledges each state.
//   - attempt runs on the instance that received the command, and takes the switch through its states.
package switchover
