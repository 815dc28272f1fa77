package twin

// FaultyRelease is the commit of a release that has all the [KnownFaults].
const FaultyRelease = "9fd705b"

// KnownFault describes a bug of an old release ([FaultyRelease]): a short list of test steps that triggers the bug, and a text that the
// failure's message must contain. Known faults prove that this package's checks find real bugs.
type KnownFault struct{ Name, History, Text string }

// KnownFaults returns the faults that this package must find in [FaultyRelease], and must not find in the current code.
func KnownFaults() []KnownFault {
	const synced = "create alpha 1; write alpha 0 9; commit readers alpha 0 8; settle; "
	return []KnownFault{
		{"grown after a failover", ": create alpha 1; switch; grow alpha; write alpha 1 1", "grow ends with NOT_LEADER"},
		{
			"made again after a failover",
			": create alpha 1; write alpha 0 3; switch; delete alpha; create alpha 1; write alpha 0 1", "create ends with",
		},
		{
			"a deleted topic comes back", ": create alpha 1; write alpha 0 3; settle; delete alpha; switch",
			"topic alpha exists, but was deleted",
		},
		{"a deleted group comes back", ": " + synced + "delete-group readers; switch", "is at 8, but has no offset"},
		{
			"retention raised before a switch",
			"slow: create alpha 1; config alpha retention.ms=3600000; restart first; switch; switch; config alpha retention.ms=2592000000; switch",
			"retention.ms=3600000 instead of 2592000000",
		},
		{
			"LogAppendTime is lost", ": create alpha 1; config alpha message.timestamp.type=LogAppendTime; switch",
			"message.timestamp.type=CreateTime instead of LogAppendTime",
		},
		{
			"compression is lost", ": create alpha 1; config alpha compression.type=gzip; switch",
			"compression.type=producer instead of gzip",
		},
		{
			"max.message.bytes grows", "peer: create alpha 1; config alpha max.message.bytes=2000000; switch; switch",
			"max.message.bytes=8388608 instead of 2000000",
		},
		{"deleted on the source", ": create alpha 1; write alpha 0 3; settle; delete alpha; settle", "topic alpha exists, but was deleted"},
		{"a new topic refuses the check", "slow: settle; create alpha 1; check", "the mirror lacks partition alpha-0"},
		{
			"late misses a new partition", ": create alpha 1; switch; stray-grow alpha; stray-write alpha 1",
			"a diverged record is not found",
		},
		{
			"late fails for a deleted topic",
			": create alpha 1; create beta 1; switch; stray-delete alpha; stray-write beta 0", "a diverged record is not found",
		},
		{
			"a group begins again", ": " + synced + "kill first; delete-group readers; commit readers alpha 0 1; settle",
			"is at 8 instead of 1",
		},
		{"a group is reset while Lockstep is down", ": " + synced + "kill first; reset readers alpha 0 2; settle", "is at 8 instead of 2"},
		{"a commit ahead at the destination", ": " + synced + "stray-commit readers alpha 0 9; settle", "is at 9 instead of 8"},
		{"a group is deleted at the destination", ": " + synced + "stray-delete-group readers; settle", "has no offset instead of 8"},
		// the switch hangs or is refused
		{"a topic is deleted at the destination", ": create alpha 1; write alpha 0 3; settle; stray-delete alpha; switch", "alpha"},
		{"a write past the proxy", ": create alpha 1; write alpha 0 3; settle; stray-write alpha 0", "the verdict is silent"},
		{"a broken file", ": break-file", "the verdict is silent"},
		{"a misspelled pattern", ": misspell", "the verdict is silent"},
		{"a ledger that is not compacted", ": spoil-ledger", "the verdict is silent"},
		{"a group with a line break", ": create alpha 1; write alpha 0 3; commit odd alpha 0 2; settle", "has no offset instead of 2"},
	}
}
