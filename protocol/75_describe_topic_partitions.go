package protocol

// describeTopicPartitions patches the leader epochs in a DescribeTopicPartitions response (v0, KIP-966).
func (e *epochPatcher) describeTopicPartitions() {
	e.i32() // throttle
	topics, _ := e.arrayLen(2 + 1 + 16 + 1 + 1 + 4 + 1)
	for range topics {
		e.i16() // error
		name, _ := e.nullableString()
		e.topic = keepString(e.topic, name)
		e.id = e.uuid()
		e.i8() // internal
		partitions, _ := e.arrayLen(2 + 4 + 4 + 4 + 5 + 1)
		for range partitions {
			e.i16() // error
			p := e.i32()
			e.i32() // leader
			e.patchEpoch(p)
			for range 5 { // replicas, in-sync replicas, eligible leaders, last known eligible leaders, offline replicas
				e.skipInts()
			}
			e.tags()
			if e.err != nil {
				return
			}
		}
		e.i32() // authorized operations
		e.tags()
		if e.err != nil {
			return
		}
	}
}
