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

// No switch gets past ARMED without the acknowledgement of every registered front (W6). So clients that were on the source are still there
// as long as an instance stays registered and acknowledges no switch. That instance needs no ledger to be sure of this. A restart file
// keeps that knowledge over a restart. The instance removes the file before it acknowledges a switch, and before it deregisters.
//
// `lockstep forget` also ends a registration, once the operator has made sure that the instance has ended. So the file is valid only for a
// process that starts within [timing.RestartFileTTL] after the previous process.

// restartFile is the content of a local file which records that a mirror's clients are on the source. The file lets a restarted instance
// open its front while the ledger can't be read.
type restartFile struct {
	Raise int32     `json:"raise"` // what the front adds to the source's leader epochs, as in epoch.Switch
	At    time.Time `json:"at"`
}

// restartFilePath returns the path of a mirror's restart file, or "" if the instance keeps none. The path depends on the instance's id, so
// an instance without a fixed id never finds the file of its previous process.
func (s *Service) restartFilePath(mirror string) string {
	if s.o.Dir == "" || s.second.Front(mirror) == nil {
		return ""
	}
	return filepath.Join(s.o.Dir, fmt.Sprintf("front-%.16x", sha256.Sum256([]byte(s.ID+"/"+mirror))))
}

// removeOutdatedFiles removes the restart files that contradict the decision c, which the front is about to apply. It retries until the
// files are gone. It reports whether the front may keep a file, and so may apply c after a restart without reading the ledger.
func (d *driver) removeOutdatedFiles(ctx context.Context, c sites.Decision) (keep bool) {
	if d.o.Dir == "" {
		return false
	}
	txnSnapshot, err := d.second.TxnNotes(d.mirror).Snapshot(epoch.SideSource)
	// A file can only say that no switch is under way, and that the clients are on the source, which is sites.First.
	atRestOnSource := c.Step == epoch.SwitchSettled && c.At == sites.First
	keep = err == nil && d.front != nil && atRestOnSource
	// txnSnapshot is the ledger entry that lists the transactional ids of a switch back to the source. If one of these producers has come
	// back to the source (Client is set), the front needs that entry. The front then must not open without the ledger.
	if txnSnapshot != nil {
		for _, p := range txnSnapshot.IDs {
			keep = keep && p.Client == nil
		}
	}
	for ctx.Err() == nil {
		err = d.removeRestartFiles(ctx, d.mirror, keep)
		if err == nil {
			break
		}
		d.o.Logger.Error("this instance takes no part in the switch until a file can be removed", "mirror", d.mirror, "err", err)
		backoff.Sleep(ctx, switchover.RequestTimeout)
	}
	return keep
}

// renewIfNoSiblingMoved renews a front's restart file, unless another mirror or wave has left the same source, or is about to. The front
// then needs the ledger to know which topics and groups have moved.
func (s *Service) renewIfNoSiblingMoved(ctx context.Context, mirror string, raise int32) {
	if s.restartFileLock.Acquire(ctx) != nil {
		return
	}
	defer s.restartFileLock.Release()
	if s.second.SiblingsIdle(mirror) {
		s.writeRestartFile(mirror, raise)
	}
}

// removeRestartFiles removes the restart files that a mirror's new switch state has made invalid. keepOwn means that the state doesn't
// invalidate the mirror's own file.
func (s *Service) removeRestartFiles(ctx context.Context, mirror string, keepOwn bool) (err error) {
	if err := s.restartFileLock.Acquire(ctx); err != nil {
		return err
	}
	defer s.restartFileLock.Release()
	for _, name := range append(s.second.Siblings(mirror), mirror) {
		// Siblings are the other mirrors and waves of the same source. SiblingsIdle is false if one of them has left the source, or is
		// being switched. This front must then refuse the topics and groups that move, and only the ledger lists them. So its restart file
		// must be removed.
		ownIsInvalid := name == mirror && !keepOwn
		if ownIsInvalid || !s.second.SiblingsIdle(name) {
			err = errors.Join(err, s.removeRestartFile(name))
		}
	}
	return err
}

// writeRestartFile writes a mirror's restart file with the current time. It needs no fsync, because a lost file only keeps the front shut.
func (s *Service) writeRestartFile(mirror string, raise int32) {
	file := s.restartFilePath(mirror)
	text, err := json.Marshal(restartFile{raise, time.Now()})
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

func (s *Service) readRestartFile(mirror string) (p restartFile, ok bool) {
	text, err := os.ReadFile(s.restartFilePath(mirror))
	if err != nil || json.Unmarshal(text, &p) != nil {
		return p, false
	}
	age := time.Since(p.At)
	return p, age >= 0 && age < timing.RestartFileTTL
}

// removeRestartFile removes a mirror's restart file. It returns nil only when the removal is durable.
func (s *Service) removeRestartFile(mirror string) error {
	file := s.restartFilePath(mirror)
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

// closeRestartFiles removes the restart files when the instance shuts down. If the ledger can't be read, the files are kept. The instance
// then also stays registered, because the files are valid only while it is registered.
func (s *Service) closeRestartFiles() {
	keep := !s.second.View.Fresh()
	for mirror := range s.second.AllFronts() {
		if _, ok := s.readRestartFile(mirror); ok && (keep || s.removeRestartFile(mirror) != nil) {
			s.o.StayRegistered()
		}
	}
}
