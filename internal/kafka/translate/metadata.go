package translate

import (
	"encoding/base64"
	"encoding/binary"
	"regexp"
)

// ValidAtAnyOffset reports whether an offset commit's metadata is known to stay valid when the committed offset is translated. Other
// metadata may contain offsets, or positions relative to the committed offset. An example is Parallel Consumer's list of unfinished
// records.
func ValidAtAnyOffset(metadata string) bool {
	return metadata == "" || isStreamsMetadata(metadata) || memberIDRE.MatchString(metadata)
}

// memberIDRE matches a member id, which a group coordinator builds from a client's name and a UUID. franz-go commits its member id as
// metadata.
var memberIDRE = regexp.MustCompile(`^[\w.-]*-[0-9a-f]{8}(-?[0-9a-f]{4}){3}-?[0-9a-f]{12}$`)

// isStreamsMetadata recognises Kafka Streams' TopicPartitionMetadata, which contains timestamps and no offsets. It consists of a version
// and the partition's time. In version 2, the processors' times may follow.
func isStreamsMetadata(metadata string) bool {
	const head = 1 + 8
	b, err := base64.StdEncoding.DecodeString(metadata)
	switch {
	case err != nil || len(b) < head:
		return false
	case len(b) == head:
		return b[0] == 1 || b[0] == 2
	}
	return b[0] == 2 && isProcessorTimes(b[head:])
}

// isProcessorTimes recognises Kafka Streams' ProcessorMetadata: a count, and that many names with a time each.
func isProcessorTimes(b []byte) bool {
	if len(b) < 4 {
		return false
	}
	count := binary.BigEndian.Uint32(b)
	rest := b[4:]
	for range count {
		if len(rest) < 4 {
			return false
		}
		size := 4 + int64(binary.BigEndian.Uint32(rest)) + 8
		if size > int64(len(rest)) {
			return false
		}
		rest = rest[size:]
	}
	return len(rest) == 0
}
