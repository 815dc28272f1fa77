// Package clientnote tells who still comes through Lockstep after topics have been detached. Each instance notes its own
// clients, and `lockstep status` and `lockstep detach --check` read the notes of all.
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

// note holds the clients that still come through an instance.
var note = ledger.Declare[Census]("clients", ledger.PerInstance, "fa9c864").Loose()

const (
	// Quiet is how long nobody must have come before Lockstep can be switched off. Idle clients ask for metadata every
	// five minutes.
	Quiet = 10 * time.Minute
	// Most bounds each list of one instance, because clients choose their names.
	Most = 1000

	pace  = time.Second
	renew = 20 * time.Second
	life  = 3 * renew
)

// Client stands for the open connections of one client id from one address.
type Client struct {
	ID   string `json:"id"`
	Host string `json:"host"`
}

// Straggler is a client that reads offsets of a partition that the brokers number differently.
type Straggler struct {
	Topic     string `json:"topic"`
	Partition int32  `json:"partition"`
	Client    string `json:"client"`
}

// Census is what one instance, or all together, know of their clients.
type Census struct {
	At      time.Time `json:"at"`
	Clients []Client  `json:"clients"`
	// Left is when the last client left, or the instance started. It is zero while Clients has any.
	Left       time.Time   `json:"left,omitzero"`
	Stragglers []Straggler `json:"stragglers,omitempty"`
	// Silent lists the instances that may serve clients and have not told of them.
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

// All joins the notes of all instances. The clients of one that has ended count as having left then.
func All(v *ledger.View, now time.Time) Census {
	all := Census{At: now, Clients: []Client{}}
	told := map[string]bool{}
	for _, i := range v.Instances() {
		c, err := note.Value(v, i.ID)
		switch {
		case now.After(i.ServesUntil):
		case err != nil || now.Sub(c.At) > life || c.At.Before(i.Started):
			all.Silent = append(all.Silent, i.ID)
		default:
			all.Clients = append(all.Clients, c.Clients...)
			all.Stragglers = append(all.Stragglers, c.Stragglers...)
			told[i.ID] = true
		}
	}
	for _, n := range note.All(v) {
		c, err := note.Read(n)
		if err != nil { // its clients may have come until now
			c = &Census{Left: now}
		}
		if !told[n.ID] && len(c.Clients) > 0 {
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

// Publish keeps an instance's note current while any topic is detached, until ctx ends.
func Publish(ctx context.Context, v *ledger.View, w *ledger.Writer, id string, take func() Census, log *slog.Logger) {
	var last Census
	for backoff.Sleep(ctx, pace) {
		if !v.Fresh() || !v.AnyDetached() || !v.AnyFilled() {
			continue
		}
		c := take()
		now := time.Now()
		c.sort()
		c.Clients = c.Clients[:min(len(c.Clients), Most)]
		c.At = last.At
		if reflect.DeepEqual(c, last) && now.Sub(last.At) < renew {
			continue
		}
		c.At = now
		if err := put(ctx, v, w, id, c); err != nil {
			log.Debug("this instance's clients are not noted", "err", err)
			continue
		}
		last = c
	}
}

// put also deletes the notes of instances that ended long ago, because ids may change with every start.
func put(ctx context.Context, v *ledger.View, w *ledger.Writer, id string, c Census) error {
	notes := []*ledger.Note{note.New(id, c)}
	for _, n := range note.All(v) {
		// A note that can't be read goes too, or it would keep Lockstep from being switched off for good.
		if old, _ := note.Value(v, n.ID); n.ID != id && c.At.Sub(old.At) > Quiet {
			notes = append(notes, n.Tombstone())
		}
	}
	ctx, cancel := context.WithTimeout(ctx, renew)
	defer cancel()
	return w.PutNotes(ctx, notes...)
}

// Name returns a copy of a client id that is short enough to keep.
func Name[S string | []byte](id S) string {
	return strings.Clone(strings.ToValidUTF8(string(id[:min(len(id), 128)]), "?"))
}
