//go:build kafka || long || foreign || install

package testkafka

// tagged says that the build has the tag of a tier whose tests may need Java.
const tagged = true
