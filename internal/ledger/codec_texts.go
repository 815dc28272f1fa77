package ledger

import (
	"strconv"
	"strings"
	"unicode"

	"github.com/lockstep-kafka/lockstep/epoch"
)

// Earlier releases refuse a field that they don't know, so a few facts are stored inside texts. Decoding turns them into fields,
// and nothing else parses them. Their words are a stored format and must not change.

// These are the words of an [Origin]. Its forms are:
//
//	stop ann@host
//	stop ann@host under switch #7
//	switch #7
//	switch prepared under switch #7
//	switch prepared --lost under switch #7
const (
	markPrefix   = VerbSwitch + " #"
	keptMark     = " under " + markPrefix
	prepared     = VerbSwitch + " prepared"
	preparedLost = prepared + " --lost"
	// noMark replaces keptMark in an operator's name, where every release would take it for a mark. It must not end in a space,
	// which could begin another keptMark.
	noMark = " under switch no."
)

// String returns the stored text. An origin that was decoded and not changed has the text that it came from.
func (o Origin) String() string {
	if o.odd != "" && decodeOrigin(o.odd) == o {
		return o.odd
	}
	return o.usual()
}

func (o Origin) usual() string {
	mark := strconv.FormatInt(o.Mark, 10)
	switch {
	case o.Verb == VerbSwitch && o.Prepared && o.Lost:
		return preparedLost + keptMark + mark
	case o.Verb == VerbSwitch && o.Prepared:
		return prepared + keptMark + mark
	case o.Verb == VerbSwitch && o.Mark == 0:
		return VerbSwitch
	case o.Verb == VerbSwitch:
		return markPrefix + mark
	}
	text := o.Verb + strings.TrimRightFunc(strings.ReplaceAll(" "+o.Who, keptMark, noMark), unicode.IsSpace)
	if o.Mark != 0 {
		text += keptMark + mark
	}
	return text
}

// decodeOrigin accepts any text, because the releases have stored operators' names unchecked.
func decodeOrigin(text string) Origin {
	o := Origin{Prepared: strings.HasPrefix(text, prepared), Lost: strings.HasPrefix(text, preparedLost)}
	name := text
	if number, ok := strings.CutPrefix(text, markPrefix); ok {
		o.Mark, _ = strconv.ParseInt(number, 10, 64) // what is no number is no mark
	} else if before, number, ok := strings.Cut(text, keptMark); ok {
		o.Mark, _ = strconv.ParseInt(number, 10, 64)
		if o.Mark != 0 {
			name = before
		}
	}
	o.Verb, o.Who, _ = strings.Cut(name, " ")
	if o.Verb == VerbSwitch {
		o.Who = ""
	}
	if o.usual() != text {
		o.odd = text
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

const wasFailed = "it was FAILED: "

// WhyFailed returns the [Left.Why] that is decoded as [Causes.LeftFailed].
func WhyFailed(cause string) string { return wasFailed + cause }

const recordsLost = "the source has lost many records at once"

// RecordsLost returns the part of a [Record.Error] that is decoded as [Causes.LostRecords].
func RecordsLost(detail string) string { return recordsLost + ": " + detail }

// decodeCauses finds the words anywhere in an error, because errors are wrapped on their way into a record.
func decodeCauses(failure string, left *Left) Causes {
	return Causes{
		LostRecords: strings.Contains(failure, recordsLost),
		OwnRecords:  strings.Contains(failure, epoch.OwnRecords),
		LeftFailed:  left != nil && strings.HasPrefix(left.Why, wasFailed),
	}
}
