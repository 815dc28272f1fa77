// Package proxytest holds the helpers that the tests of proxy and its internal packages share. Only tests import it.
//
//   - broker.go, admin.go and share.go simulate a Kafka 4 broker with its logs in memory.
//   - view.go is a fake of an instance's copy of the ledger, and destination.go combines it with the simulated broker.
//   - history*.go simulate the instance that mirrors a partition, and track the records that clients must see.
//   - batches.go and requests.go build inputs, and leaks.go finds leaked goroutines and files.
package proxytest
