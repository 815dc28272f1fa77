package protocol

import (
	"math"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kmsg"
)

func TestARequestWithTooLongAStringIsRefused(t *testing.T) {
	// deleteGroups builds the body by hand, because kmsg doesn't encode such a string.
	deleteGroups := func(lengths ...int) []byte {
		body := kbin.AppendCompactArrayLen(nil, len(lengths))
		for _, length := range lengths {
			body = kbin.AppendCompactBytes(body, []byte(strings.Repeat("g", length)))
		}
		return append(body, 0) // no tagged fields
	}
	longest := deleteGroups(math.MaxInt16, math.MaxInt16)
	request := kmsg.NewPtrDeleteGroupsRequest()
	require.NoError(t, DecodeBody(2, longest, request))
	require.Equal(t, longest, request.AppendTo(nil))

	err := DecodeBody(2, deleteGroups(1, math.MaxInt16+1), kmsg.NewPtrDeleteGroupsRequest())
	require.EqualError(t, err, "DeleteGroups v2 has a string of more than 32767 bytes")
}
