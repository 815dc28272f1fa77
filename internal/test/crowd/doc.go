// Package crowd runs real producers and consumers of five client libraries while a test moves their bootstrap address between clusters. It
// then checks what the clients wrote and read. It uses none of Lockstep's code.
//
// The clients have their libraries' default settings, with two exceptions. Consumers begin at the earliest offset, and read only committed
// records. And franz-go's members of classic groups pause for a constant time before they rejoin, instead of a growing time.
//
// CROWD_PATIENT=1 in the environment changes three settings of the clients of Java, librdkafka and franz-go. The clients keep retrying
// while an address is closed for minutes, the consumers commit twice a second, and each of Java's transactions also commits an offset.
//
// The clients run in three processes, called drivers: drivers/Crowd.java, drivers/crowd.py and ../foreign/golang/crowd. Each driver has
// these arguments:
//
//	EVENTS BOOTSTRAP PARTITIONS TICK_MS BURST NAME,LIBRARY,ROLE,TOPIC,GROUP,FIRST...
//
// A producer numbers its records from FIRST. On each tick it sends BURST records to the next partition. A transaction lasts two ticks, and
// an aborted transaction is sent again. A record's value is "NAME NUMBER TRY", where TRY counts the producer's aborts.
//
// The line "write" on standard input starts the producers, and the line "rest" pauses them. At the end of the input, all clients close.
// Clients append lines to the file EVENTS. Each line begins with the client's name and the time in milliseconds, and goes on as follows:
//
//	ACK VALUE PARTITION OFFSET SENT_MS   a record is acknowledged, or its transaction is committed
//	GOT VALUE PARTITION OFFSET           a record was consumed
//	IDLE NUMBER                          the producer has paused, has all its responses, and will resume with NUMBER
//	ABORT error                          the library required an abort
//	REJOIN error                         franz-go reported to the application that it rejoins its group
//	ERR error                            the application got any other error
//	DEAD error                           the client can't continue
package crowd
