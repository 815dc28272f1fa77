// Package kconn implements one TCP or TLS connection to one Kafka broker. It sends one request at a time and starts no goroutine. It writes
// requests from several slices without copying them, and reads responses into pooled buffers.
package kconn
