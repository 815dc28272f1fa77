package translate_test

import (
	"encoding/base64"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/kafka/translate"
)

func TestWhichMetadataHoldsAtAnyOffset(t *testing.T) {
	const time, entry = "\x00\x00\x01\x9f\x00\x00\x00\x00", "\x00\x00\x00\x03sum\x00\x00\x01\x9f\x00\x00\x00\x00"
	encoded := func(s string) string { return base64.StdEncoding.EncodeToString([]byte(s)) }
	for _, c := range []struct {
		what, metadata string
		holds          bool
	}{
		{"none", "", true},
		{"Streams before 3.3", encoded("\x01" + time), true},
		{"Streams", encoded("\x02" + time), true},
		{"Streams without a time", "Av//////////", true},
		{"Streams with two processors", encoded("\x02" + time + "\x00\x00\x00\x02" + entry + entry), true},
		{"a member's id", "kgo-0f8fad5b-d9cb-469f-a165-70867728950e", true},

		{"Parallel Consumer's bit set", encoded("l\x00\x61\xfe\xfb\xef\xbf\xff\xfe"), false},
		{"a later version of Streams", encoded("\x03" + time), false},
		{"an offset behind the time", encoded("\x02" + time + "\x00\x00\x00\x00\x00\x00\x00\x2a"), false},
		{"fewer entries than counted", encoded("\x02" + time + "\xff\xff\xff\xff" + entry), false},
		{"a name that is too long", encoded("\x02" + time + "\x00\x00\x00\x01\xff\xff\xff\xff"), false},
		{"half a count", encoded("\x02" + time + "\x00"), false},
		{"a number", "1234", false},
		{"an offset and a UUID", "done=17;run-0f8fad5b-d9cb-469f-a165-70867728950e", false},
	} {
		require.Equal(t, c.holds, translate.ValidAtAnyOffset(c.metadata), c.what)
	}
}
