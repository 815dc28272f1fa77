// Package needs decides whether the clients that the fronts have observed will work on the other cluster. A need is something that a client
// relies on, such as a login, an API version or a timeout. The package does no I/O and reads no clock.
//
//   - need.go defines the needs, and table.go collects a bounded number of them.
//   - offer.go describes what a cluster provides to its clients.
//   - judge.go compares the needs with what the clusters provide. Its rules are in logins.go, api_versions.go, broker_configs.go, acls.go
//     and durability.go.
//   - logins_results.go defines the results of an instance's test logins with its users file, and logins_swapped.go evaluates these
//     results.
//   - refused_after_switch.go finds the clients that a cluster has refused since they moved to it.
//
// `lockstep check`, the gates of a switch, the verdict and the drill all show these findings.
package needs
