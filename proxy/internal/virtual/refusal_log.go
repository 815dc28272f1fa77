package virtual

import (
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
)

// A refusal is logged once in refusalEvery for each topic, client id and error, and
// at most maxRefusals are logged in that time.
const (
	refusalEvery = time.Minute
	maxRefusals  = 100
)

// refusalLog says why writes are refused. Some clients, such as franz-go, show only
// the error code's standard text and drop the message. Its zero value is ready.
type refusalLog struct {
	mu    sync.Mutex
	since time.Time
	said  map[refusedWrite]bool
}

type refusedWrite struct {
	topic, client string
	code          int16
}

func (l *refusalLog) say(x Exchange, now time.Time, k partkey.Key, code int16, why string) {
	id := x.Header().ClientID
	r := refusedWrite{k.Topic, string(id[:min(len(id), 256)]), code}
	if l.first(r, now) {
		x.Log().Warn("a client's write was refused", "topic", k.Topic, "partition", k.Partition, "client_id", r.client,
			"error", kerr.TypedErrorForCode(code).Message, "why", why)
	}
}

func (l *refusalLog) first(r refusedWrite, now time.Time) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.said == nil || now.Sub(l.since) >= refusalEvery {
		l.since = now
		l.said = map[refusedWrite]bool{}
	}
	if l.said[r] || len(l.said) >= maxRefusals {
		return false
	}
	l.said[r] = true
	return true
}
