package worlds

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestARightThatIsRevokedAfterASwitchGoesOnBothClusters(t *testing.T) {
	const rules = "a+x b+x c+x stays+x"
	play := func(t *testing.T, topicKeys string, f func(life, renamed)) {
		prepare := func(l life) {
			l.mirrorKeys = ", " + writesAtOnce
			l.topicKeys = topicKeys
			renamed(l).add(primary, rules)
		}
		runLife(t, prepare, func(l life) {
			l.switchTo(primary, standby)
			l.awaitCheck(standby, primary)
			f(l, renamed(l))
		})
	}
	t.Run("through a front", func(t *testing.T) {
		play(t, ", undo_for: 7d", func(l life, r renamed) {
			r.remove(l.client(standby), "a+x b+x c+x")
			l.staysReady(5 * time.Second)
			require.NoError(l, r.holds(primary, "stays+x"))
			l.switchTo(standby, primary)
		})
	})
	t.Run("unless most vanish without evidence", func(t *testing.T) {
		play(t, ", undo_for: 7d", func(l life, r renamed) {
			r.remove(l.brokers[standby], "a+x b+x c+x")
			time.Sleep(70 * time.Second)
			require.NoError(l, r.holds(primary, rules))
			require.ErrorContains(l, l.troubles(), "3 ACLs lost at once")
		})
	})
	t.Run("only with undo_for", func(t *testing.T) {
		play(t, "", func(l life, r renamed) {
			r.remove(l.client(standby), "a+x")
			time.Sleep(10 * time.Second)
			require.NoError(l, r.holds(primary, rules))
		})
	})
}
