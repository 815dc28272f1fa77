// Package entities mirrors the configs that brokers keep for clients: group configs and client quotas. As in kafka-configs.sh, an entity is
// the group, user or client id to which such a config belongs.
//
//   - plan.go decides what to change, by the same rule as for topic configs. It does no I/O.
//   - compare.go reads both clusters, has the destination validate the plan, and applies the plan.
//   - group_configs.go and quotas.go implement the two kinds of config. quotas_exempt.go keeps copied quotas from throttling Lockstep.
//   - logins_principals.go translates the user names in quotas to the destination's.
//   - gaps.go builds the messages about configs that are not copied.
package entities
