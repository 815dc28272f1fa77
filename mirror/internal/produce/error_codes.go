package produce

import (
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/mirror/internal/fault"
)

// Outcome is what an error code in a Produce answer says.
type Outcome uint8

// These are the outcomes.
const (
	OK       Outcome = iota
	Refused          // surely not appended, may work later
	Rejected         // surely not appended, won't work until a setting changes
	Unknown          // may be appended, now or later
)

// OutcomeOf sorts an error code.
func OutcomeOf(code int16) Outcome {
	switch code {
	case 0:
		return OK
	case kerr.NotEnoughReplicas.Code, kerr.ThrottlingQuotaExceeded.Code:
		return Refused
	case kerr.MessageTooLarge.Code, kerr.RecordListTooLarge.Code,
		kerr.InvalidTimestamp.Code, kerr.InvalidRecord.Code, kerr.CorruptMessage.Code,
		kerr.PolicyViolation.Code, kerr.TopicAuthorizationFailed.Code, kerr.ClusterAuthorizationFailed.Code,
		kerr.UnsupportedCompressionType.Code, kerr.UnsupportedForMessageFormat.Code, kerr.InvalidRequiredAcks.Code,
		kerr.UnsupportedVersion.Code, kerr.InvalidTopicException.Code:
		return Rejected
	}
	// This includes NOT_LEADER_OR_FOLLOWER: a leader that steps down while it waits
	// for its replicas returns it, and the batch may be in the log.
	return Unknown
}

// Rejection is the failure for a batch that the destination does not take,
// with the setting to change.
func Rejection(code int16, message *string, size int) error {
	err := kerr.ErrorForCode(code)
	text := ""
	if message != nil && *message != "" {
		text = fmt.Sprintf(": %s", problem.Quoted(*message))
	}
	advice := "see the destination broker's log"
	reason := fault.Rejected
	switch code {
	case kerr.RecordListTooLarge.Code: // Kafka's log refuses an append that is larger than a segment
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
