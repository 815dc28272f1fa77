// Package acls brings a destination's ACLs in step with a source's, and finds what users would gain by moving there.
//
//   - plan.go selects the source's ACLs and plans the changes, and rename.go does that for principals that differ.
//   - wire.go reads and writes ACLs, and brokers.go reads the configs that add to them.
//   - authorizer.go decides a request as a broker does.
//   - gains.go compares both clusters' decisions for the users that movers.go finds, and gains_text.go words the result.
package acls
