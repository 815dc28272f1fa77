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

// aclContestedEvery is how often the ACLs are synced while somebody deletes them.
const aclContestedEvery = 5 * time.Second

// aclWatch notices that somebody deletes rules that Lockstep has added.
type aclWatch struct {
	there  map[ledger.ACL]bool // Lockstep's rules that the last sync found
	seen   time.Time           // when that was
	undone time.Time
	text   string

	forbids error // why the clients must not move, by the last sync
}

func (w *aclWatch) see(p acls.Plan) {
	gone := slices.DeleteFunc(slices.Clone(p.Create), func(r ledger.ACL) bool { return !w.there[r] })
	w.there = p.Standing()
	w.seen = time.Now()
	if len(gone) > 0 {
		w.undone = time.Now()
		w.text = fmt.Sprintf("somebody has deleted %s that Lockstep had copied to the destination, such as %s. "+
			"Lockstep adds them again, and until then clients are refused. "+
			"To revoke a right, delete the ACL on the source. Strimzi's User Operator deletes the ACLs of users without a KafkaUser: "+
			"give each user one with these ACLs, "+
			"or list the users in the operator's STRIMZI_IGNORED_USERS_PATTERN",
			plural.Of(len(gone), "ACL"), problem.Quoted(gone[0].String()))
	}
}

func (w *aclWatch) contested() bool { return time.Since(w.undone) < topics.UndoneLife }

func (w *aclWatch) warnings() []Warning {
	if !w.contested() {
		return nil
	}
	return []Warning{{Text: w.text}}
}

// aclsAsked returns the note by which a stop has last asked for a sync of the ACLs.
func (s *source) aclsAsked() *ledger.Note {
	return confignote.ACLsNote.Find(s.m.opts.View, s.o.Name)
}

// pauseACLs waits for aclPause, or until there is a newer request than asked.
func (s *source) pauseACLs(ctx context.Context, asked *ledger.Note) {
	ctx, cancel := context.WithTimeout(ctx, aclPause)
	defer cancel()
	s.m.opts.View.Until(ctx, func() bool { return s.aclsAsked() != asked })
}
