package foreign

// These are the roles of package crowd. Only Java, librdkafka, kafka-python, franz-go and sarama can play them.
//
// A client in these roles ends at an error that its library calls fatal. Apart from STOPPED, it has events of its own, which are not
// meant for [Steady]. Each begins with the client's time in milliseconds, and goes on as follows:
//
//	ACK VALUE PARTITION OFFSET SENT_MS   a record is acknowledged, or its transaction is committed
//	GOT VALUE PARTITION OFFSET           a record was consumed
//	IDLE NUMBER                          the producer has paused, has all its responses, and will resume with NUMBER
//	ABORT error                          the library required an abort
//	REJOIN error                         franz-go reported to the application that it rejoins its group
//	ERR error                            the application got any other error
//	DEAD error                           the client can't continue
const (
	// Burster sends Actor.Burst records to the next partition on each tick, and doesn't wait for the responses. A record's value is
	// "NAME NUMBER TRY", where TRY counts the producer's aborts.
	//
	// Actor.Option is "not-idempotent", "idempotent" or "transaction". A transaction lasts two ticks, and an aborted transaction is sent
	// again.
	Burster Role = "burst"
	// Member reads the committed records of Actor.Topic from the beginning, in a consumer group, and commits by timer. After an error, it
	// polls the same consumer again. When it is stopped, it commits and leaves.
	//
	// Actor.Option is "timer" or "static". The prefix "kip848-" sets group.protocol=consumer. In a classic group, franz-go pauses for a
	// constant time before it rejoins, instead of a growing time.
	Member Role = "member"
)
