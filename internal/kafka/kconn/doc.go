// Package kconn speaks to one Kafka broker over one TCP or TLS connection. It sends one request at a time and starts no
// goroutine. It writes requests from several slices without copying them, and reads responses into pooled buffers.
package kconn
