// Package crowd runs real producers and consumers of five client libraries while a test moves their bootstrap address between clusters. It
// then checks what the clients wrote and read. It uses none of Lockstep's code.
//
// The clients have their libraries' default settings, with two exceptions. Consumers begin at the earliest offset, and read only committed
// records. And franz-go's members of classic groups pause for a constant time before they rejoin, instead of a growing time.
//
// The clients run in the drivers of package foreign, one process for each library. They play the roles [foreign.Burster] and
// [foreign.Member], whose comments explain what the clients write, and which events they report.
package crowd
