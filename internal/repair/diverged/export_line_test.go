package diverged

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

const goodLine = `{"topic":"t","partition":1,"offset":5,"epoch":2,"timestamp":9,"key":"","value":null,"headers":[{"key":"aA==","value":null}],"producer":{"id":3,"epoch":0,"sequence":1},"origin":"native"}`

func TestBadLinesAreRefused(t *testing.T) {
	for _, c := range [][3]string{
		{`"value":null,`, ``, "it has no value"},
		{`"offset":5`, `"offset":null`, "it has no offset"},
		{`"offset":5`, `"offset":-5`, "negative"},
		{`"id":3`, `"id":-3`, "negative"},
		{`"key":""`, `"key":"not base64"`, "base64"},
		{`native`, `late`, "lockstep late append"},
		{`"native"}`, ``, "unexpected end"},
		{goodLine, goodLine + goodLine, "after top-level value"},
	} {
		err := eachLine(strings.NewReader(goodLine+"\r\n\n"+strings.Replace(goodLine, c[0], c[1], 1)), func(*Line) error { return nil })
		require.ErrorContains(t, err, "line 3 ")
		require.ErrorContains(t, err, c[2])
	}
}

// A line that is accepted means the same record after it was exported again.
func FuzzParseLine(f *testing.F) {
	f.Add([]byte(goodLine))
	f.Fuzz(func(t *testing.T, text []byte) {
		l, err := parseLine(text)
		if err != nil {
			return
		}
		require.GreaterOrEqual(t, l.Offset, int64(0))
		text, err = json.Marshal(l)
		require.NoError(t, err)
		again, err := parseLine(text)
		require.NoError(t, err)
		require.Equal(t, l.record(), again.record())
	})
}
