// Package needs answers one question: will the clients that the fronts have seen work on the other cluster? It does no I/O
// and reads no clock.
//
//   - need.go has what a client can rely on, and table.go collects it within bounds.
//   - offer.go has what a cluster gives its clients.
//   - judge.go holds the one against the other, with the rules in logins.go, api_versions.go, broker_configs.go, acls.go and durability.go.
//   - logins_results.go has what an instance has tried with its users file, and logins_swapped.go judges that.
//   - refused_after_switch.go finds the clients that a cluster has turned away since they moved there.
//
// `lockstep check`, the gates of a switch, the verdict and the drill all show these findings.
package needs
