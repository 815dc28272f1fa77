package keeper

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

// Newer versions of Produce and Fetch name a topic by its id alone. An answer waits until the name is known, because it may be
// that of a new protected topic.

type names struct {
	known, wanted sync.Map // by id; wanted has since when
	wake          chan struct{}
}

// hidden stands for a topic that Lockstep's user may not describe, and so can't mirror. No terms cover such a name.
const hidden = "__hidden"

// knownName returns "" for an id that has yet to be looked up.
func (k *Keeper) knownName(id [16]byte) string {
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

// nameOf returns "" while a name is being looked up.
func (k *Keeper) nameOf(id [16]byte) string {
	if name := k.knownName(id); name != "" {
		return name
	}
	if _, asked := k.names.wanted.LoadOrStore(id, time.Now()); !asked {
		wake(k.names.wake)
	}
	return ""
}

// findNames asks the source about the wanted ids. One that stays unknown for long belongs to a deleted topic.
func (k *Keeper) findNames(ctx context.Context) {
	for pause := time.Duration(0); backoff.SleepOrWake(ctx, cmp.Or(pause, time.Minute), k.names.wake); {
		req := kmsg.NewPtrMetadataRequest()
		for id, since := range k.names.wanted.Range {
			req.Topics = append(req.Topics, kmsg.MetadataRequestTopic{TopicID: id.([16]byte)})
			if time.Since(since.(time.Time)) > timing.StalledAfter {
				k.names.wanted.Delete(id)
			}
		}
		pause = 0
		if len(req.Topics) > 0 {
			k.askNames(ctx, req)
			pause = pace / 4
		}
	}
}

func (k *Keeper) askNames(ctx context.Context, req *kmsg.MetadataRequest) {
	ctx, cancel := context.WithTimeout(ctx, requestLimit)
	defer cancel()
	resp, err := req.RequestWith(ctx, k.o.Client)
	if err != nil {
		return // the answers go on waiting
	}
	for _, t := range resp.Topics {
		if t.ErrorCode == kerr.TopicAuthorizationFailed.Code {
			t.Topic = new(hidden)
		}
		if t.Topic != nil && *t.Topic != "" {
			k.names.known.Store(t.TopicID, *t.Topic)
			k.names.wanted.Delete(t.TopicID)
		}
	}
	k.o.Recheck()
}
