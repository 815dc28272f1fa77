package ownership

import (
	"context"
	"errors"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// runHeartbeats sends heartbeats in addition to those of the Kafka client, because the client doesn't report when a successful heartbeat
// was sent. If no heartbeat succeeds before [GroupMember.Deadline], it signals that the instance has lost its ledger partitions.
func (w *GroupMember) runHeartbeats(ctx context.Context, cl *kgo.Client) {
	every := w.o.SessionTimeout / 4
	for {
		began := time.Now()
		w.heartbeat(ctx, cl)
		// After a heartbeat has timed out, the next is sent at once, so that a coordinator which recovers confirms the membership without
		// delay. Writes to zero_loss topics wait for that confirmation.
		wait := every - time.Since(began)
		w.mu.Lock()
		w.notifyIfChanged()
		if d := time.Until(w.deadline()); d > 0 && d < wait {
			wait = d
		}
		w.mu.Unlock()
		t := time.NewTimer(wait)
		select {
		case <-t.C:
		case <-w.heartbeatNow:
		case <-ctx.Done():
			t.Stop()
			return
		}
		t.Stop()
	}
}

func (w *GroupMember) heartbeat(ctx context.Context, cl *kgo.Client) {
	member, generation := cl.GroupMetadata()
	if member == "" || generation < 0 {
		return
	}
	// The timeout is short, because the caller can't check whether the membership has expired while this request hangs.
	ctx, cancel := context.WithTimeout(ctx, w.o.SessionTimeout/4)
	defer cancel()
	req := kmsg.NewPtrHeartbeatRequest()
	req.Group = w.o.group
	req.MemberID = member
	req.Generation = generation
	if w.o.InstanceID != "" {
		req.InstanceID = kmsg.StringPtr(w.o.InstanceID)
	}
	// The time is taken before the request, because the coordinator renews the session no earlier than that.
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
	case errors.Is(err, kerr.RebalanceInProgress):
		// This error confirms the membership too, because a member keeps its partitions during a cooperative rebalance.
		w.confirm(sent)
	default: // The Kafka client gets the same error, and reports the lost partitions.
		w.log.Debug("heartbeat refused", "group", w.o.group, "err", err)
	}
	w.notifyIfChanged()
}

// confirm remembers that the instance was a member of the group at the time sent. The caller must hold w.mu.
func (w *GroupMember) confirm(sent time.Time) {
	w.confirmed = sent
	switch {
	case w.firstConfirmed.IsZero():
		w.firstConfirmed = sent
	case sent.Sub(w.firstConfirmed) > w.o.SessionTimeout:
		w.replaced = 0
	}
}
