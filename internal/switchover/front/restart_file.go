package front

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/switchover/sites"
	"github.com/lockstep-kafka/lockstep/internal/timing"
)

// No switch gets past ARMED without the acknowledgement of every registered front (W6). So an instance knows without the
// ledger that the clients are on the source, if it is still registered and has acknowledged nothing since they were. A file
// carries that knowledge over a restart. It is removed before an acknowledgement, and before the instance deregisters.
//
// `lockstep forget` ends a registration too, once the operator has made sure that the instance has ended. So the file
// counts only for a process that follows the last one within [timing.ProofLife].

type proof struct {
	Raise int32     `json:"raise"` // see epoch.Switch
	At    time.Time `json:"at"`
}

// proofFile is "" if the instance keeps none. An instance without a fixed id never finds its predecessor's.
func (s *Service) proofFile(mirror string) string {
	if s.o.Dir == "" || s.second.Front(mirror) == nil {
		return ""
	}
	return filepath.Join(s.o.Dir, fmt.Sprintf("front-%.16x", sha256.Sum256([]byte(s.ID+"/"+mirror))))
}

// voidProofs returns when no file claims more than c allows, which is what the front is about to do. It reports whether the front could do
// that after a restart without the ledger.
func (d *driver) voidProofs(ctx context.Context, c sites.Course) (provable bool) {
	if d.o.Dir == "" {
		return false
	}
	stay, err := d.second.Book(d.mirror).Stay(epoch.SideSource)
	// A file can only say that no switch is under way, and that the clients are on the source, which is sites.First.
	atRestOnSource := c.Step == epoch.SwitchSettled && c.At == sites.First
	provable = err == nil && d.front != nil && atRestOnSource
	// stay lists the transactional ids of a switch back to the source. A producer that has come back (Client) needs that ledger entry.
	if stay != nil {
		for _, p := range stay.IDs {
			provable = provable && p.Client == nil
		}
	}
	for ctx.Err() == nil {
		err = d.dropProofs(ctx, d.mirror, provable)
		if err == nil {
			break
		}
		d.o.Logger.Error("this instance takes no part in the switch until a file can be removed", "mirror", d.mirror, "err", err)
		backoff.Sleep(ctx, switchover.AskLimit)
	}
	return provable
}

// prove renews a front's file, unless the front must know what has left its source with a sibling.
func (s *Service) prove(ctx context.Context, mirror string, raise int32) {
	if s.proving.Take(ctx) != nil {
		return
	}
	defer s.proving.End()
	if s.second.AtRest(mirror) {
		s.renewProof(mirror, raise)
	}
}

// dropProofs removes the files that a mirror's new state has voided. own says that its own still holds.
func (s *Service) dropProofs(ctx context.Context, mirror string, own bool) (err error) {
	if err := s.proving.Take(ctx); err != nil {
		return err
	}
	defer s.proving.End()
	for _, name := range append(s.second.Siblings(mirror), mirror) {
		// Siblings are the other mirrors and waves of the same source. AtRest is false once one of name's siblings leaves the source.
		// name's front must then refuse the topics and groups that have moved, and only the ledger says which those are.
		ownIsVoid := name == mirror && !own
		if ownIsVoid || !s.second.AtRest(name) {
			err = errors.Join(err, s.dropProof(name))
		}
	}
	return err
}

// renewProof needs no sync, because a file that is lost only keeps the front shut.
func (s *Service) renewProof(mirror string, raise int32) {
	file := s.proofFile(mirror)
	text, err := json.Marshal(proof{raise, time.Now()})
	if err == nil {
		err = os.WriteFile(file+".new", text, 0o600)
	}
	if err == nil {
		err = os.Rename(file+".new", file)
	}
	if err != nil {
		s.o.Logger.Warn("the front would stay shut after a restart without the destination", "mirror", mirror, "err", err)
	}
}

func (s *Service) readProof(mirror string) (p proof, ok bool) {
	text, err := os.ReadFile(s.proofFile(mirror))
	if err != nil || json.Unmarshal(text, &p) != nil {
		return p, false
	}
	age := time.Since(p.At)
	return p, age >= 0 && age < timing.ProofLife
}

// dropProof returns nil when no later process can find the file.
func (s *Service) dropProof(mirror string) error {
	file := s.proofFile(mirror)
	if _, err := os.Lstat(file); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err := os.Remove(file); err != nil {
		return err
	}
	dir, err := os.Open(s.o.Dir)
	if err != nil {
		return err
	}
	return errors.Join(dir.Sync(), dir.Close())
}

// leaveProofs runs at the instance's end. Without the ledger it keeps them, and the registration that they rest on.
func (s *Service) leaveProofs() {
	keep := !s.second.View.Fresh()
	for mirror := range s.second.AllFronts() {
		if _, ok := s.readProof(mirror); ok && (keep || s.dropProof(mirror) != nil) {
			s.o.StayRegistered()
		}
	}
}
