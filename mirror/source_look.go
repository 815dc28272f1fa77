package mirror

import (
	"context"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// A source may be far away, so every request that waits for another one delays the
// first record by a round trip. Independent requests therefore run in parallel,
// before the destination's ledger has been read. Their result is kept until this
// instance owns the ledger partitions that it needs in order to use it.

// sourceLook is a snapshot of the source's topics and their configs.
type sourceLook struct {
	began, listed time.Time // when the look began, and when the topic list arrived
	cluster       string
	meta          *Cluster                    // metadata of the selected topics
	found         map[string]kadm.TopicDetail // topics that are selected
	left          map[string]string           // why each included topic that is not selected was left out
	bare          map[string]bool             // the source's own mirror topics, if its proxy is bypassed
	configs       map[string]topicConfigs
}

// lookGood is how long a snapshot is reused by a sync that waits for ledger
// partitions.
const lookGood = 15 * time.Second

// look asks the source for its topics and their configs, and finds out whether the
// source has a ledger of its own. It writes nothing and does not need the
// destination's ledger.
func (s *source) look(ctx context.Context) (*sourceLook, error) {
	l := &sourceLook{began: time.Now()}
	g, gctx := errgroup.WithContext(ctx)
	parallel := !s.led.known() // a known ledger is read after the topics are listed
	g.Go(func() (err error) {
		if !parallel {
			_, err = brokers(gctx, s.client) // fails early, with the address, if the source never answers
			return err
		}
		_, l.bare, err = s.sourceView(gctx, l.began)
		return err
	})
	listsLedger := false
	g.Go(func() error {
		all, err := askMetadata(gctx, s.client, nil)
		if err != nil {
			return fmt.Errorf("list the source's topics: %w", err)
		}
		l.listed = time.Now()
		topics := detailsOf(all)
		s.noteIdleIncludes(topics)
		_, listsLedger = topics[ledger.Topic]
		if all.ClusterID != nil {
			l.cluster = *all.ClusterID
		}
		if l.found, l.left = s.admin.selected(topics); s.deleted() {
			clear(l.found)
			clear(l.left)
		}
		l.meta = clusterOf(only(all, l.found))
		for _, addr := range s.engine.unfetched(l.meta) {
			s.m.wg.Go(func() { s.engine.src.Warm(s.m.life, addr) })
		}
		var configErr error
		if l.configs, configErr = configs(gctx, s.admin.src, sortedKeys(l.found)...); l.configs == nil {
			return configErr // after a partial answer, the sync reports each topic without configs
		}
		return nil
	})
	if err := g.Wait(); err != nil {
		return nil, err
	}
	// A Lockstep records a mirror topic in its ledger before it creates the topic. The
	// source's ledger therefore covers all listed topics only if it is read after the
	// list. That read is needless if the source has no ledger.
	if !parallel || listsLedger || s.led.known() {
		var err error
		since := l.listed
		if parallel && listsLedger && !s.led.known() {
			since = time.Now() // a lagging broker may have denied the ledger even after the list
		}
		if _, l.bare, err = s.sourceView(ctx, since); err != nil {
			return nil, err
		}
	}
	return l, nil
}

// only returns a copy of a metadata response that is limited to the given topics.
func only(all *kmsg.MetadataResponse, topics map[string]kadm.TopicDetail) *kmsg.MetadataResponse {
	some := *all
	some.Topics = nil
	for _, t := range all.Topics {
		if t.Topic == nil {
			continue
		}
		if _, ok := topics[*t.Topic]; ok {
			some.Topics = append(some.Topics, t)
		}
	}
	return &some
}

// lookResult is the outcome of one look at the source.
type lookResult struct {
	*sourceLook
	asked time.Time // when the look began, whether or not it succeeded
	err   error
}

func (s *source) looks(ctx context.Context) lookResult {
	ctx, cancel := context.WithTimeout(ctx, syncLimit)
	defer cancel()
	asked := time.Now()
	l, err := s.look(ctx)
	return lookResult{l, asked, err}
}
