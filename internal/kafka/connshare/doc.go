// Package connshare lets the franz-go clients of one process share their connections to a broker.
//
// Lockstep has many clients for each cluster, so that slow work never queues in front of urgent work. Each client would keep one to three
// connections to a broker, although it uses them for a few milliseconds each second. Brokers limit the connections of an address, and
// Lockstep's address is also that of all its clients.
//
// So a client's connection is only a handle. It borrows a logged-in connection from a [Pool] when the client sends a request, and gives it
// back when no response is due. A borrowed connection carries the bytes of one client, unchanged. At rest the clients take turns on one or
// two connections, and under load each client has its own.
//
//   - pool.go decides when a request waits for a connection, and when connections are opened and closed.
//   - handle.go has the connection that a client sees.
package connshare
