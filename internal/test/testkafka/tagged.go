//go:build kafka || long || foreign || install

package testkafka

// tagged is true if the build has the tag of a test tier whose tests may need Java.
const tagged = true
