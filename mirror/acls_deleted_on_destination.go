package mirror

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/topics/confignote"
	"github.com/lockstep-kafka/lockstep/mirror/internal/acls"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topics"
)

// aclContestedEvery is how often the ACLs are synced while somebody keeps deleting the copied ACLs.
const aclContestedEvery = 5 * time.Second

// aclHistory remembers which of the copied ACLs the last sync found on the destination. The next sync uses it to detect that somebody has
// deleted ACLs that Lockstep added.
type aclHistory struct {
	present  map[ledger.ACL]bool // the copied rules that the last sync found
	syncedAt time.Time           // the time of the last sync
	// deletedAt is when a sync last found that copied rules had been deleted.
	deletedAt time.Time
	warning   string

	switchErr error // why the clients must not move, as found by the last sync
}

func (w *aclHistory) update(p acls.Plan) {
	gone := slices.DeleteFunc(slices.Clone(p.Create), func(r ledger.ACL) bool { return !w.present[r] })
	w.present = p.ExistingCopies()
	w.syncedAt = time.Now()
	if len(gone) > 0 {
		w.deletedAt = time.Now()
		w.warning = fmt.Sprintf("somebody has deleted %s that Lockstep had copied to the destination, such as %s. "+
			"Lockstep adds them again, and until then clients are refused. "+
			"To revoke a right, delete the ACL on the source. Strimzi's User Operator deletes the ACLs of users without a KafkaUser: "+
			"give each user one with these ACLs, "+
			"or list the users in the operator's STRIMZI_IGNORED_USERS_PATTERN",
			plural.Of(len(gone), "ACL"), problem.Quoted(gone[0].String()))
	}
}

func (w *aclHistory) contested() bool { return time.Since(w.deletedAt) < topics.RevertTTL }

func (w *aclHistory) warnings() []problem.Problem {
	if !w.contested() {
		return nil
	}
	return []problem.Problem{{Cause: w.warning}}
}

// aclSyncRequest returns the ledger note with which a failover has last requested a sync of the ACLs.
func (s *runningMirror) aclSyncRequest() *ledger.Note {
	return confignote.ACLsNote.Find(s.m.opts.View, s.o.Name)
}

// pauseACLs sleeps for aclPause. It returns early if a failover requests a new sync of the ACLs through the ledger. The argument last is
// the previous such request.
func (s *runningMirror) pauseACLs(ctx context.Context, last *ledger.Note) {
	ctx, cancel := context.WithTimeout(ctx, aclPause)
	defer cancel()
	s.m.opts.View.Until(ctx, func() bool { return s.aclSyncRequest() != last })
}
