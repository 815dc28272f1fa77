// Package entities mirrors the configs that brokers keep for clients: those of groups, and quotas. As in kafka-configs.sh,
// an entity is what such a config belongs to.
//
//   - plan.go decides without I/O what to change, by the rule for topics' configs.
//   - compare.go reads both clusters, has the destination validate the plan, and carries it out.
//   - group_configs.go and quotas.go are the two kinds, and quotas_exempt.go keeps copied quotas from throttling Lockstep.
//   - logins_principals.go gives quotas the names that their users have at the destination.
//   - gaps.go words what does not follow.
package entities
