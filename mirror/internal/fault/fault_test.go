package fault

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
)

func TestOutsideFailures(t *testing.T) {
	is := func(err error) bool {
		var f *Error
		require.ErrorAs(t, err, &f)
		return f.IsExternal()
	}
	require.True(t, is(New(Auth, "%w", kerr.TopicAuthorizationFailed)))
	require.True(t, is(New(Destination, "read: %w", kconn.ErrRefused)))
	require.True(t, is(New(SourceLedger, "unreadable")))
	require.False(t, is(NewPermanent(SourceLedger, "garbled")))
	require.False(t, is(New(Rejected, "%w", kerr.MessageTooLarge)))
	require.False(t, is(New(SourceData, "%w", kerr.CorruptMessage)))
}
