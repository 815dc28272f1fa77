package ownership

import (
	"context"
	"errors"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// heartbeats sends heartbeats in addition to the client's own, because the client doesn't tell when a successful one
// was sent. It also notices when the deadline passes.
func (w *Owner) heartbeats(ctx context.Context, cl *kgo.Client) {
	every := w.o.SessionTimeout / 4
	for {
		began := time.Now()
		w.heartbeat(ctx, cl)
		// One that has timed out is followed at once, so that a coordinator which wakes confirms without delay. Protected writes
		// wait for that.
		wait := every - time.Since(began)
		w.mu.Lock()
		w.tell()
		if d := time.Until(w.deadline()); d > 0 && d < wait {
			wait = d
		}
		w.mu.Unlock()
		t := time.NewTimer(wait)
		select {
		case <-t.C:
		case <-w.beat:
		case <-ctx.Done():
			t.Stop()
			return
		}
		t.Stop()
	}
}

func (w *Owner) heartbeat(ctx context.Context, cl *kgo.Client) {
	member, generation := cl.GroupMetadata()
	if member == "" || generation < 0 {
		return
	}
	// The timeout is short, so that a hanging request doesn't hide the deadline for long.
	ctx, cancel := context.WithTimeout(ctx, w.o.SessionTimeout/4)
	defer cancel()
	req := kmsg.NewPtrHeartbeatRequest()
	req.Group = w.o.group
	req.MemberID = member
	req.Generation = generation
	if w.o.InstanceID != "" {
		req.InstanceID = kmsg.StringPtr(w.o.InstanceID)
	}
	// The coordinator renews the session no earlier than this.
	sent := time.Now()
	resp, err := req.RequestWith(ctx, cl)
	if err != nil {
		w.log.Debug("heartbeat not answered", "group", w.o.group, "err", err)
		return
	}
	err = kerr.ErrorForCode(resp.ErrorCode)
	w.mu.Lock()
	defer w.mu.Unlock()
	switch {
	case err == nil:
		for n, at := range w.fenced {
			if sent.After(at) {
				delete(w.fenced, n)
			}
		}
		w.confirm(sent)
	case errors.Is(err, kerr.RebalanceInProgress): // the member keeps its partitions until it gives them up
		w.confirm(sent)
	default: // the client gets the same error, and reports the lost partitions
		w.log.Debug("heartbeat refused", "group", w.o.group, "err", err)
	}
	w.tell()
}

// confirm records that the instance was a member at the time sent. w.mu is held.
func (w *Owner) confirm(sent time.Time) {
	w.confirmed = sent
	switch {
	case w.since.IsZero():
		w.since = sent
	case sent.Sub(w.since) > w.o.SessionTimeout:
		w.replaced = 0
	}
}
