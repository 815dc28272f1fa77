package virtual

import (
	"context"
	"log/slog"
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

// refusalLog is a rate-limited logger for the reasons why the proxy refuses clients' writes. It is needed because some clients, such as
// franz-go, drop the error message and show only the code's standard text. The zero value is ready for use.
type refusalLog struct {
	mu     sync.Mutex
	since  time.Time
	logged map[refusedWrite]bool
}

// refusedWrite identifies a refused write by topic, client id and error code. It is the key with which refusalLog avoids logging the same
// refusal repeatedly.
type refusedWrite struct {
	topic, client string
	code          int16
}

func (l *refusalLog) log(x Exchange, now time.Time, k partkey.Key, code int16, why string) {
	id := x.Header().ClientID
	r := refusedWrite{k.Topic, string(id[:min(len(id), 256)]), code}
	if !l.shouldLog(r, now) {
		return
	}
	level := slog.LevelWarn
	if code == retryLater {
		// The client looks for the leader and writes again, as it must after each election and each switch. Nobody has made a mistake.
		level = slog.LevelInfo
	}
	x.Log().Log(context.Background(), level, "a client's write was refused", "topic", k.Topic, "partition", k.Partition,
		"client_id", r.client, "error", kerr.TypedErrorForCode(code).Message, "why", why)
}

func (l *refusalLog) shouldLog(r refusedWrite, now time.Time) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.logged == nil || now.Sub(l.since) >= refusalEvery {
		l.since = now
		l.logged = map[refusedWrite]bool{}
	}
	if l.logged[r] || len(l.logged) >= maxRefusals {
		return false
	}
	l.logged[r] = true
	return true
}
