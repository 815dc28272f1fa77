package mirror

import (
	"context"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/lockstep-kafka/lockstep/mirror/internal/chunks"
)

// ErrBareMirror means that the source's batches carry Lockstep's stamps: the
// source is a mirror itself, and its proxy was bypassed (hazard H18).
var ErrBareMirror = chunks.ErrBareMirror

// staleMetadata reports whether a request should be repeated with fresh metadata,
// because it went to the wrong broker, had the wrong leader epoch or came too
// early.
func staleMetadata(code int16) bool {
	switch code {
	case kerr.NotLeaderForPartition.Code, kerr.FencedLeaderEpoch.Code, kerr.UnknownLeaderEpoch.Code,
		kerr.LeaderNotAvailable.Code, kerr.ReplicaNotAvailable.Code, kerr.KafkaStorageError.Code,
		kerr.OffsetNotAvailable.Code, kerr.ListenerNotFound.Code:
		return true
	}
	return false
}

// unknownTopic reports whether a code says that the topic is unknown. The topic
// may have been deleted, created again, or created only a moment ago.
func unknownTopic(code int16) bool {
	switch code {
	case kerr.UnknownTopicOrPartition.Code, kerr.UnknownTopicID.Code, kerr.InconsistentTopicID.Code:
		return true
	}
	return false
}

// canceled reports whether the work is being shut down, so that its error means
// nothing.
func canceled(ctx context.Context) bool { return ctx.Err() != nil }
