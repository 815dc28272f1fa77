package enforcer

import (
	"cmp"
	"context"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/timing"
)

// topicNameCache maps topic ids to names, and tracks the ids that still have to be looked up. Newer versions of Produce and Fetch identify
// a topic only by its id. A front holds such a response until the name is known, because the topic may be a new one that zero_loss
// protects.
type topicNameCache struct {
	// Both maps are keyed by topic id. known has the names, and wanted has the time at which each missing name was first needed.
	known, wanted sync.Map
	wake          chan struct{}
}

// unauthorizedTopic is cached as the name of a topic that Lockstep's user may not describe, and so can't mirror. Without a name, the
// topic's responses would stay held. This name lets them pass, because zero_loss protects no topic that begins with "__".
const unauthorizedTopic = "__hidden"

// knownName returns the name for a topic id from the ledgers or the cache, or "" if the id still has to be looked up.
func (k *Enforcer) knownName(id [16]byte) string {
	for _, find := range [...]func([16]byte) (string, bool){k.o.Destination.TopicByAlias, k.o.Source.TopicByAlias, k.o.Source.TopicByID} {
		if name, ok := find(id); ok {
			return name
		}
	}
	if name, ok := k.names.known.Load(id); ok {
		return name.(string)
	}
	return ""
}

// nameOf returns the name for a topic id. If the name is not known yet, nameOf starts a look-up and returns "".
func (k *Enforcer) nameOf(id [16]byte) string {
	if name := k.knownName(id); name != "" {
		return name
	}
	if _, pending := k.names.wanted.LoadOrStore(id, time.Now()); !pending {
		wake(k.names.wake)
	}
	return ""
}

// lookUpNames sends Metadata requests to the source for the topic ids whose names are needed, until ctx ends. It gives up on an id that
// stays unknown for a long time, because that id belongs to a deleted topic.
func (k *Enforcer) lookUpNames(ctx context.Context) {
	for pause := time.Duration(0); backoff.SleepOrWake(ctx, cmp.Or(pause, time.Minute), k.names.wake); {
		req := kmsg.NewPtrMetadataRequest()
		for id, since := range k.names.wanted.Range {
			req.Topics = append(req.Topics, kmsg.MetadataRequestTopic{TopicID: id.([16]byte)})
			if time.Since(since.(time.Time)) > timing.AutoLiftAfter {
				k.names.wanted.Delete(id)
			}
		}
		pause = 0
		if len(req.Topics) > 0 {
			k.requestNames(ctx, req)
			pause = pollInterval / 4
		}
	}
}

func (k *Enforcer) requestNames(ctx context.Context, req *kmsg.MetadataRequest) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	resp, err := req.RequestWith(ctx, k.o.Client)
	if err != nil {
		return // The responses go on waiting.
	}
	for _, t := range resp.Topics {
		if t.ErrorCode == kerr.TopicAuthorizationFailed.Code {
			t.Topic = new(unauthorizedTopic)
		}
		if t.Topic != nil && *t.Topic != "" {
			k.names.known.Store(t.TopicID, *t.Topic)
			k.names.wanted.Delete(t.TopicID)
		}
	}
	k.o.Recheck()
}
