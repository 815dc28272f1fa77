// Package clientnote tracks which clients still connect through Lockstep after topics have been detached. Each instance stores its own
// clients in a ledger note. `lockstep status` and `lockstep detach --check` read the notes of all instances.
package clientnote

import (
	"cmp"
	"context"
	"log/slog"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// note holds the clients that still connect through an instance. It is the ledger entry that shows, after a detach, which clients have not
// moved to the brokers yet.
var note = ledger.Declare[Census]("clients", ledger.PerInstance, "fa9c864").Loose()

const (
	// IdlePeriod is how long Lockstep must have been without clients before it can be switched off. Even idle clients request metadata
	// every five minutes.
	IdlePeriod = 10 * time.Minute
	// MaxListed limits the length of each list in an instance's note. A limit is needed because clients choose their own ids.
	MaxListed = 1000

	pollInterval  = time.Second
	renewInterval = 20 * time.Second
	noteLifetime  = 3 * renewInterval
)

// Client identifies a Kafka client that is still connected to Lockstep after a detach. It represents all open connections with one client
// id from one address.
type Client struct {
	ID   string `json:"id"`
	Host string `json:"host"`
}

// Straggler identifies a client that can't move to the brokers yet after a detach. The client is still reading older records, which have
// different offsets at the brokers than through Lockstep.
type Straggler struct {
	Topic     string `json:"topic"`
	Partition int32  `json:"partition"`
	Client    string `json:"client"`
}

// Census lists the clients that still use Lockstep after a detach, for one instance or for all instances together. It shows the operator
// when Lockstep can be switched off.
type Census struct {
	At      time.Time `json:"at"`
	Clients []Client  `json:"clients"`
	// Left is the time when the last client disconnected, or when the instance started. It is zero while Clients is not empty.
	Left       time.Time   `json:"left,omitzero"`
	Stragglers []Straggler `json:"stragglers,omitempty"`
	// Silent lists the instances that may be serving clients, but have no current list of clients in the ledger.
	Silent []string `json:"silent,omitempty"`
}

func (c *Census) sort() {
	slices.SortFunc(c.Clients, func(a, b Client) int { return cmp.Or(cmp.Compare(a.ID, b.ID), cmp.Compare(a.Host, b.Host)) })
	slices.SortFunc(c.Stragglers, func(a, b Straggler) int {
		return cmp.Or(cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Partition, b.Partition), cmp.Compare(a.Client, b.Client))
	})
	c.Clients = slices.Compact(c.Clients)
	c.Stragglers = slices.Compact(c.Stragglers)
}

// All merges the ledger notes of all instances. If an instance has ended, its clients count as disconnected since the time of its last
// note.
func All(v *ledger.View, now time.Time) Census {
	all := Census{At: now, Clients: []Client{}}
	reported := map[string]bool{}
	for _, i := range v.Instances() {
		c, err := note.Value(v, i.ID)
		switch {
		case now.After(i.ServesUntil):
		case err != nil || now.Sub(c.At) > noteLifetime || c.At.Before(i.Started):
			all.Silent = append(all.Silent, i.ID)
		default:
			all.Clients = append(all.Clients, c.Clients...)
			all.Stragglers = append(all.Stragglers, c.Stragglers...)
			reported[i.ID] = true
		}
	}
	for _, n := range note.All(v) {
		c, err := note.Read(n)
		if err != nil { // assume that the instance had clients until now
			c = &Census{Left: now}
		}
		if !reported[n.ID] && len(c.Clients) > 0 {
			c.Left = c.At
		}
		if c.Left.After(all.Left) {
			all.Left = c.Left
		}
	}
	all.sort()
	if len(all.Clients) > 0 {
		all.Left = time.Time{}
	}
	return all
}

// Publish keeps the list of an instance's clients up to date in the ledger, while any topic is detached. It returns when ctx ends.
func Publish(ctx context.Context, v *ledger.View, w *ledger.Writer, id string, snapshot func() Census, log *slog.Logger) {
	// All needs an ended instance's note for IdlePeriod, to know since when Lockstep has been without clients.
	p := ledger.NewPublisher(note, ledger.PublisherOptions[Census]{
		ID:       id,
		View:     v,
		Writer:   w,
		Pace:     ledger.Pace{Unchanged: renewInterval},
		Lifetime: IdlePeriod,
	})
	var last Census
	for backoff.Sleep(ctx, pollInterval) {
		needed := v.AnyDetached() && v.AnyFilled()
		change := ledger.Unchanged
		if needed {
			c := snapshot()
			c.sort()
			c.Clients = c.Clients[:min(len(c.Clients), MaxListed)]
			c.At = time.Time{}
			if !reflect.DeepEqual(c, last) {
				change = ledger.Changed
			}
			last = c
		}
		try, cancel := context.WithTimeout(ctx, renewInterval)
		_, err := p.Publish(try, change, func(now time.Time) *ledger.Note {
			if !needed {
				return nil
			}
			c := last
			c.At = now
			return note.New(id, c)
		})
		cancel()
		if err != nil {
			log.Debug("this instance's clients are not noted", "err", err)
		}
	}
}

// Name returns a copy of a client id, shortened so that it can be stored in the ledger.
func Name[S string | []byte](id S) string {
	return strings.Clone(strings.ToValidUTF8(string(id[:min(len(id), 128)]), "?"))
}
