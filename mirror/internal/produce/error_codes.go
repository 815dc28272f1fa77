package produce

import (
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/mirror/internal/fault"
)

// Outcome classifies the error code of a Produce response: whether the batch was appended, and whether a retry can succeed.
type Outcome uint8

// These are the values of Outcome. OK means that the batch was appended.
const (
	OK        Outcome = iota
	Retriable         // certainly not appended; a retry may succeed
	Rejected          // certainly not appended; a retry fails until a setting changes
	Unknown           // the batch may have been appended, or may be appended later
)

// OutcomeOf classifies the error code of a Produce response.
func OutcomeOf(code int16) Outcome {
	switch code {
	case 0:
		return OK
	case kerr.NotEnoughReplicas.Code, kerr.ThrottlingQuotaExceeded.Code:
		return Retriable
	case kerr.MessageTooLarge.Code, kerr.RecordListTooLarge.Code,
		kerr.InvalidTimestamp.Code, kerr.InvalidRecord.Code, kerr.CorruptMessage.Code,
		kerr.PolicyViolation.Code, kerr.TopicAuthorizationFailed.Code, kerr.ClusterAuthorizationFailed.Code,
		kerr.UnsupportedCompressionType.Code, kerr.UnsupportedForMessageFormat.Code, kerr.InvalidRequiredAcks.Code,
		kerr.UnsupportedVersion.Code, kerr.InvalidTopicException.Code:
		return Rejected
	}
	// The remaining codes include NOT_LEADER_OR_FOLLOWER. A leader returns that code if it steps down while it waits for its replicas, and
	// the batch may then be in the log.
	return Unknown
}

// RejectionError returns the error that makes a partition FAILED when the destination rejects a batch. The message says which setting to
// change.
func RejectionError(code int16, message *string, size int) error {
	err := kerr.ErrorForCode(code)
	text := ""
	if message != nil && *message != "" {
		text = fmt.Sprintf(": %s", problem.Quoted(*message))
	}
	advice := "see the destination broker's log"
	reason := fault.Rejected
	switch code {
	case kerr.RecordListTooLarge.Code: // Kafka refuses a batch that is larger than a log segment.
		advice = fmt.Sprintf("the batch is larger than a log segment: "+
			"raise segment.bytes above %d on the source topic, which the destination follows, "+
			"or add segment.bytes to configs.exclude and raise it on the destination topic", size)
	case kerr.MessageTooLarge.Code:
		advice = fmt.Sprintf("raise max.message.bytes of the destination topic above %d (and the brokers' socket.request.max.bytes if need be)", size)
	case kerr.InvalidTimestamp.Code:
		advice = "raise message.timestamp.before.max.ms and message.timestamp.after.max.ms of the destination topic"
	case kerr.InvalidRecord.Code:
		advice = "compare the destination topic's configs with the source's: " +
			"cleanup.policy=compact refuses records without a key, and message.timestamp.* can refuse old or future records"
	case kerr.CorruptMessage.Code:
		advice = "the batch is corrupt on the source, or was damaged on the way: read it there with kafka-dump-log"
	case kerr.TopicAuthorizationFailed.Code, kerr.ClusterAuthorizationFailed.Code:
		advice = "Lockstep's user needs WRITE on the destination topic"
		reason = fault.Auth
	case kerr.UnsupportedCompressionType.Code:
		advice = "the destination is too old for the source's compression"
	}
	return fault.New(reason, "the destination refuses a batch of %d bytes: %w%s; %s", size, err, text, advice)
}
