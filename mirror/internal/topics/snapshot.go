package topics

import (
	"context"
	"errors"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topicadmin"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topicrules"
)

// Snapshot is the list of the source's selected topics and their configs at one point in time. Each sync updates the destination to match
// one Snapshot.
type Snapshot struct {
	Began, Listed time.Time // when the snapshot was requested, and when the topic list arrived
	Cluster       string
	Metadata      *ask.Snapshot               // the metadata of the selected topics
	Found         map[string]kadm.TopicDetail // the topics that are selected
	Skipped       map[string]string           // the reason for each topic that matches topics.include but is not selected
	// Unproxied has the source's topics that are themselves Lockstep's copies of other topics. It is empty unless the mirror reads directly
	// from the source's brokers, and not through the Lockstep in front of them.
	Unproxied map[string]bool
	Configs   map[string]topicrules.Configs

	configErrs map[string]error // the reason for each selected topic that Configs lacks
}

// ReadConfigs fills in the configs of the selected topics. It fails only if the whole request does. The sync reports each topic whose own
// configs can't be read.
func (l *Snapshot) ReadConfigs(ctx context.Context, source *kgo.Client) error {
	l.Configs = map[string]topicrules.Configs{}
	l.configErrs = map[string]error{}
	if len(l.Found) == 0 {
		return nil
	}
	described, err := topicadmin.Describe(ctx, source, sortedKeys(l.Found))
	if err != nil {
		return err
	}
	for name := range l.Found {
		d, ok := described[name]
		switch {
		case !ok:
			l.configErrs[name] = errors.New("the broker's response lacks the topic")
		case d.Err != nil:
			l.configErrs[name] = d.Err
		default:
			l.Configs[name] = d.Configs
		}
	}
	return nil
}

// SnapshotTTL is how long a fetched list of the source's topics and configs may be reused. The Syncer reuses the list when it tries again
// to set up topics that are waiting for ledger entries or for their configs.
const SnapshotTTL = 15 * time.Second

// missingConfigs returns the error of a selected topic whose configs the snapshot lacks.
func (l *Snapshot) missingConfigs(topic string) error {
	err := l.configErrs[topic]
	switch {
	case ask.Absent(err):
		// The topic was deleted just after it was listed, or is so new that the broker that was asked for its configs didn't know it yet.
		return ErrPending
	case errors.Is(err, kerr.TopicAuthorizationFailed):
		return refuse("describe_configs", "the configs of topic %s can't be read on the source: grant DescribeConfigs on it", topic)
	}
	return refuse("describe_configs", "the configs of topic %s can't be read on the source: %w", topic, err)
}

// hasUnknownTopic reports whether a listed topic was unknown to the broker that was asked for its configs.
func (l *Snapshot) hasUnknownTopic() bool {
	for _, err := range l.configErrs {
		if ask.Absent(err) {
			return true
		}
	}
	return false
}
