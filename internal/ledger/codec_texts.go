package ledger

import (
	"strconv"
	"strings"
	"unicode"

	"github.com/lockstep-kafka/lockstep/epoch"
)

// Earlier releases refuse an entry with an unknown field, so a few newer facts are stored inside existing text fields. Decoding turns these
// texts into struct fields, and no other code parses them. Their wording is a stored format and must not change.

// These constants make up the stored text of an [Origin], which says who gave a command. The text has one of these forms:
//
//   - stop ann@host
//   - stop ann@host under switch #7
//   - switch #7
//   - switch prepared under switch #7
//   - switch prepared --lost under switch #7
const (
	switchSeqPrefix    = VerbSwitch + " #"
	underSwitch        = " under " + switchSeqPrefix
	preparedPrefix     = VerbSwitch + " prepared"
	preparedLostPrefix = preparedPrefix + " --lost"
	// underSwitchEscaped is stored in place of " under switch #" where an operator's name contains those words. Otherwise the rest of the
	// name would be decoded as a switch sequence number. The replacement must not end in a space, because that space and the rest of the
	// name could form " under switch #" again.
	underSwitchEscaped = " under switch no."
)

// String returns the text with which the ledger stores who gave a command, such as "stop ann@host". If o was read from the ledger and not
// changed since, String returns exactly the text that was read.
func (o Origin) String() string {
	if o.rawText != "" && decodeOrigin(o.rawText) == o {
		return o.rawText
	}
	return o.canonicalText()
}

func (o Origin) canonicalText() string {
	seq := strconv.FormatInt(o.Mark, 10)
	switch {
	case o.Verb == VerbSwitch && o.Prepared && o.Lost:
		return preparedLostPrefix + underSwitch + seq
	case o.Verb == VerbSwitch && o.Prepared:
		return preparedPrefix + underSwitch + seq
	case o.Verb == VerbSwitch && o.Mark == 0:
		return VerbSwitch
	case o.Verb == VerbSwitch:
		return switchSeqPrefix + seq
	}
	text := o.Verb + strings.TrimRightFunc(strings.ReplaceAll(" "+o.Who, underSwitch, underSwitchEscaped), unicode.IsSpace)
	if o.Mark != 0 {
		text += underSwitch + seq
	}
	return text
}

// decodeOrigin parses the text with which the ledger stores who gave a command, such as "stop ann@host". The text contains an operator's
// name, which releases have stored unchecked. So decodeOrigin accepts any text.
func decodeOrigin(text string) Origin {
	o := Origin{Prepared: strings.HasPrefix(text, preparedPrefix), Lost: strings.HasPrefix(text, preparedLostPrefix)}
	name := text
	if number, ok := strings.CutPrefix(text, switchSeqPrefix); ok {
		o.Mark, _ = strconv.ParseInt(number, 10, 64) // Text that isn't a number yields 0, which means no switch sequence number.
	} else if before, number, ok := strings.Cut(text, underSwitch); ok {
		o.Mark, _ = strconv.ParseInt(number, 10, 64)
		if o.Mark != 0 {
			name = before
		}
	}
	o.Verb, o.Who, _ = strings.Cut(name, " ")
	if o.Verb == VerbSwitch {
		o.Who = ""
	}
	if o.canonicalText() != text {
		o.rawText = text
	}
	return o
}

// MarshalText returns the stored text.
func (o Origin) MarshalText() ([]byte, error) { return []byte(o.String()), nil }

// UnmarshalText reads a stored text, and never fails.
func (o *Origin) UnmarshalText(text []byte) error {
	*o = decodeOrigin(string(text))
	return nil
}

const wasFailedPrefix = "it was FAILED: "

// WhyFailed returns the text to store in [Left.Why] if a failover could not catch up with the source because the partition was FAILED. Code
// that reads the partition's state from the ledger then finds [FailureCauses.LeftFailed] set.
func WhyFailed(cause string) string { return wasFailedPrefix + cause }

const recordsLostPhrase = "the source has lost many records at once"

// RecordsLost returns the text for a [PartitionState.Error] that says that the source has lost many records at once. Decoding that text
// sets [FailureCauses.LostRecords].
func RecordsLost(detail string) string { return recordsLostPhrase + ": " + detail }

const deletionFollowedPhrase = "topics.undo_for follows the deletion"

// DeletionFollowed returns the text for a [PartitionState.Error] that says that the source's topic is gone, and that Lockstep deals with
// the copy by itself. Decoding that text sets [FailureCauses.DeletionFollowed].
func DeletionFollowed(failure string) string { return failure + " (" + deletionFollowedPhrase + ")" }

// decodeCauses derives a partition's [FailureCauses] from its stored error texts. A known phrase may stand anywhere in a partition's error,
// because errors are wrapped before they are stored in the ledger.
func decodeCauses(failure string, left *Left) FailureCauses {
	return FailureCauses{
		LostRecords: strings.Contains(failure, recordsLostPhrase),
		OwnRecords:  strings.Contains(failure, epoch.OwnRecords),
		LeftFailed:  left != nil && strings.HasPrefix(left.Why, wasFailedPrefix),

		DeletionFollowed: strings.Contains(failure, deletionFollowedPhrase),
	}
}
