// Package acls copies a source's ACLs to a destination, and finds the rights that users would gain by moving to the destination.
//
//   - plan.go selects the source's ACLs and plans the changes. logins_principals.go adapts the plan to users whose principals differ
//     between the clusters.
//   - requests.go reads and writes ACLs, and broker_configs.go reads the broker configs that also affect authorisation.
//   - authorizer.go allows or denies a request as a broker does.
//   - gains.go compares both clusters' decisions for the users that gains_principals.go lists, and gains_text.go turns the result into
//     messages.
package acls
