package cli

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/world"
)

func TestSwitchBesideATopicDeletedDuringItsFill(t *testing.T) {
	onSite(t, func(t *world.World, s *site) {
		s.src.create("t-plain", 3)
		s.saveWithFront("200ms", "200ms, max_bytes_per_second: 64KiB, same_offsets: {enabled: true, room: 1000000000, room_for: [t-gone]}")
		s.start()
		s.comesTo("switch --mirror dc1 --check", 0, "^Ready to switch: yes")
		s.src.create("t-gone", 3)
		s.comesTo("switch --mirror dc1 --check", exitFailed, "topic t-gone is still being filled")
		time.Sleep(3 * time.Second)
		_, err := s.src.adm.DeleteTopic(t.Context(), "t-gone")
		require.NoError(t, err)
		s.comesTo("switch --mirror dc1 --check", 0, "^Ready to switch: yes.*topic t-gone was deleted on the source")
		s.says("switch --mirror dc1", 0, "Switched")
		s.says("verify --caught-up --topic t-plain", 0, "equal: 3 records")
	})
}

func TestDescribeDoesNotBlameTheSelectionForANewTopic(t *testing.T) {
	onSite(t, func(_ *world.World, s *site) {
		s.src.create("t-first", 3)
		s.save("200ms", "1h")
		s.start()
		s.ready(1)
		s.src.create("t-new", 3)
		s.says("describe --topic t-new", exitFailed, `topic t-new is not mirrored.*if it is new, wait a few seconds`)
	})
}
