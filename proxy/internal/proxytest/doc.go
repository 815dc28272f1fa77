// Package proxytest holds what the tests of proxy and its internal packages share.
// Only tests import it.
//
//   - broker.go, admin.go and share.go simulate a Kafka 4 broker with its logs in memory.
//   - view.go is a ledger view that a test sets, and destination.go joins the two.
//   - history*.go play a partition's owner and record what clients must see.
//   - batches.go and requests.go build inputs, and leaks.go finds leaks.
package proxytest
