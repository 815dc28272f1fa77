// Package acls brings a destination's ACLs in step with a source's, and finds what users would gain by moving there.
//
//   - plan.go selects the source's ACLs and plans the changes, and logins_principals.go does that for principals that differ.
//   - requests.go reads and writes ACLs, and broker_configs.go reads the configs that add to them.
//   - authorizer.go decides a request as a broker does.
//   - gains.go compares both clusters' decisions for the users that gains_principals.go finds, and gains_text.go words the result.
package acls
