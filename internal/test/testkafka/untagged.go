//go:build !kafka && !long && !foreign && !install

package testkafka

const tagged = false
