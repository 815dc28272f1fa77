package bubble

import (
	"context"
	"net"
	"reflect"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
)

// initSharedKgoLock uses the one lock that all kgo clients of a process share. It must be called outside any bubble.
//
// Since franz-go 1.22.5, a client that is assigned partitions while it closes takes a lock of the package's variable noConsumerSession.
// With the tag synctests, that lock is a channel, which its first use makes. A channel that is made in a bubble ends the process when
// another bubble uses it, but one that is made outside serves all bubbles.
//
// kgo doesn't export the lock. Remove this function when TestClientsOfSeveralBubblesCloseDuringAnAssignment passes without it.
func initSharedKgoLock(t *testing.T) {
	t.Helper()
	refuse := func(context.Context, string, string) (net.Conn, error) { return nil, net.ErrClosed }
	cl, err := kgo.NewClient(kgo.ConsumeTopics("any"), kgo.Dialer(refuse))
	require.NoError(t, err)
	cl.Close() // this leaves noConsumerSession as the client's session

	consumer := reflect.ValueOf(cl).Elem().FieldByName("consumer")
	session := pointerTo(consumer.FieldByName("session")).(*atomic.Value).Load()
	lock := pointerTo(reflect.ValueOf(session).Elem().FieldByName("listOrEpochMu")).(sync.Locker)
	lock.Lock()
	defer lock.Unlock()
}

// pointerTo returns a pointer to a field, even if the field is not exported.
func pointerTo(field reflect.Value) any {
	return reflect.NewAt(field.Type(), field.Addr().UnsafePointer()).Interface()
}
