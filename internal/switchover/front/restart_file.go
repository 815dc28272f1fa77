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

// A restart file is a local file which says that a mirror's clients are on the source. With it, a restarted instance can serve them while
// the ledger can't be read.
//
// The file can be trusted because each front is registered in the ledger, and no switch gets past ARMED until every registered front has
// acknowledged it (W6). The instance removes the file before it acknowledges a switch, and before it deregisters.
//
// An operator can also deregister an instance that has ended, with `lockstep forget`. That leaves the file behind. For this reason, the
// file is valid only for a process that starts within [timing.RestartFileTTL] after the previous process.

// restartFile is the content of a local file which records that a mirror's clients are on the source. The file lets a restarted instance
// open its front while the ledger can't be read.
type restartFile struct {
	// Raise is what the front adds to the source's leader epochs, for clients that have seen higher epochs on the destination. It normally
	// comes from the ledger (epoch.Switch).
	Raise int32     `json:"raise"`
	At    time.Time `json:"at"`
}

// restartFilePath returns the path of the local file which records that a mirror's clients are on the source, or "" if the instance keeps
// no such file. The path depends on the instance's id, so an instance without a fixed id never finds the file of its previous process.
func (s *Service) restartFilePath(mirror string) string {
	if s.o.Dir == "" || s.second.Front(mirror) == nil {
		return ""
	}
	return filepath.Join(s.o.Dir, fmt.Sprintf("front-%.16x", sha256.Sum256([]byte(s.ID+"/"+mirror))))
}

// removeOutdatedFiles removes the restart files that will be wrong once the front acts on c, and retries until they are gone. A restart
// file lets a restarted instance pass clients to the source without reading the ledger. The result says whether this front may still keep
// such a file.
func (d *driver) removeOutdatedFiles(ctx context.Context, c sites.Decision) (keep bool) {
	if d.o.Dir == "" {
		return false
	}
	txnSnapshot, err := d.second.TxnNotes(d.mirror).Snapshot(epoch.SideSource)
	// A restart file makes a restarted instance pass clients to the source (sites.First). So it may be kept only if the clients are there,
	// and no switch is under way.
	atRestOnSource := c.Step == epoch.SwitchSettled && c.At == sites.First
	keep = err == nil && d.front != nil && atRestOnSource
	// txnSnapshot is the ledger entry about the transactional producers in a switch back to the source. Client is set for each producer
	// that has moved back. The front needs the entry to translate such a producer's requests, so it must not start without the ledger.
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

// renewIfNoSiblingMoved renews the restart file, which lets a restarted instance pass a mirror's clients to the source without reading the
// ledger. It does nothing if the clients of another mirror or wave have left that source, or are about to. In that case, the front needs
// the ledger to know which topics and groups have moved.
func (s *Service) renewIfNoSiblingMoved(ctx context.Context, mirror string, raise int32) {
	if s.restartFileLock.Acquire(ctx) != nil {
		return
	}
	defer s.restartFileLock.Release()
	if s.second.SiblingsIdle(mirror) {
		s.writeRestartFile(mirror, raise)
	}
}

// removeRestartFiles removes the restart files that a mirror's new switch state has made invalid. (Such a file lets a restarted instance
// pass clients to the source without reading the ledger.) keepOwn means that the state doesn't invalidate the mirror's own file.
func (s *Service) removeRestartFiles(ctx context.Context, mirror string, keepOwn bool) (err error) {
	if err := s.restartFileLock.Acquire(ctx); err != nil {
		return err
	}
	defer s.restartFileLock.Release()
	for _, name := range append(s.second.Siblings(mirror), mirror) {
		// SiblingsIdle is false if another mirror or wave of the same source has been switched away, or is being switched. The named
		// mirror's front must then refuse the moved topics and groups, which only the ledger lists. So remove the file that would let that
		// front start without the ledger.
		ownIsInvalid := name == mirror && !keepOwn
		if ownIsInvalid || !s.second.SiblingsIdle(name) {
			err = errors.Join(err, s.removeRestartFile(name))
		}
	}
	return err
}

// writeRestartFile records in a local file that a mirror's clients are on the source at the current time. It needs no fsync. If the file is
// lost, a restarted front merely serves no clients until it has read the ledger.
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

// closeRestartFiles runs when the instance shuts down. It removes the restart files, which let the next process pass clients to the source
// without reading the ledger. If the ledger can't be read now, the files are kept. The instance then stays registered in the ledger, so
// that no switch can make the files wrong.
func (s *Service) closeRestartFiles() {
	keep := !s.second.View.Fresh()
	for mirror := range s.second.AllFronts() {
		if _, ok := s.readRestartFile(mirror); ok && (keep || s.removeRestartFile(mirror) != nil) {
			s.o.StayRegistered()
		}
	}
}
