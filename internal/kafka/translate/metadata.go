package translate

import (
	"encoding/base64"
	"encoding/binary"
	"regexp"
)

// HoldsAtAnyOffset reports whether a commit's metadata is known to keep its meaning when the commit's offset is
// translated. Any other metadata may hold offsets, or count from the committed one, as Parallel Consumer's list of
// unfinished records does.
func HoldsAtAnyOffset(metadata string) bool {
	return metadata == "" || ofStreams(metadata) || memberIDRE.MatchString(metadata)
}

// memberIDRE matches the id that a coordinator makes of a client's name and a UUID. franz-go commits it as metadata.
var memberIDRE = regexp.MustCompile(`^[\w.-]*-[0-9a-f]{8}(-?[0-9a-f]{4}){3}-?[0-9a-f]{12}$`)

// ofStreams recognises Kafka Streams' TopicPartitionMetadata, which holds only times. It is a version and the
// partition's time. Version 2 may go on with the processors' times.
func ofStreams(metadata string) bool {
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
