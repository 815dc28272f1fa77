// Package keeper carries out zero_loss for the clients of one of two clusters, which is called the source here. Package
// zeroloss has the rules.
//
//   - hold.go decides which answers the front releases, and topic_names.go finds the topics that they are about.
//   - lag.go says how far a copy is behind, and acks0.go who writes without waiting for it.
//   - log_ends.go says where a log ends for readers, and front_bound.go promises the other fronts to show no more.
//   - overdue.go tells the other fronts of the writes whose answers have waited for long.
//   - journal_loop.go keeps the source's ledger and the destination's journal in step.
//   - lift.go stores an operator's lifts.
//   - status.go says what is protected, and report.go what a failover has lost. copy_health.go judges the copies for the status.
//   - transactions_decide.go records transactions, transactions.go is their upkeep, and transactions_report.go words their standing.
//   - waves.go has what differs while both clusters have clients.
package keeper

import (
	"context"
	"crypto/rand"
	"iter"
	"log/slog"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/switchover/sites"
	"github.com/lockstep-kafka/lockstep/internal/turn"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss/journal"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss/overdue"
)

var (
	// promiseNote holds which topics the fronts hold while they show this cluster.
	promiseNote = ledger.Declare[zeroloss.Promise]("zero-loss", ledger.PerMirror, "acd489f8")
	// liftNote holds when a front or an operator has last let clients go on without the other cluster.
	liftNote = ledger.Declare[int64]("zero-loss-lift", ledger.PerMirror, "acd489f8")
)

// Key is the name of the setting, in files and among an instance's digests.
const Key = "zero_loss"

// Options configures a [Keeper]. All fields are required.
type Options struct {
	ID, Mirror string
	Cluster    sites.Cluster // the source
	Way        sites.Direction
	// States yields the switches of the mirror and of each of its waves. It must not block.
	States iter.Seq[sites.States]
	// Source and Destination are the views of the two ledgers. Writer and Client are the source's.
	Source, Destination *ledger.View
	Writer              *ledger.Writer
	Client              *kgo.Client
	// GroupsCarried returns the time before which all commits of groups are on the destination, or zero.
	GroupsCarried func() time.Time
	// DestinationClient, JournalClient and Replicas are for the destination.
	DestinationClient *kgo.Client
	JournalClient     []kgo.Opt
	Replicas          int
	// Recheck has the front offer its held answers again. It must not block.
	Recheck func()
	Logger  *slog.Logger
}

// Keeper is one instance's part. It is safe for concurrent use.
type Keeper struct {
	o        Options
	journal  *journal.Journal
	file     atomic.Pointer[file]
	process  atomic.Pointer[string] // as in a zeroloss.Word
	names    names
	acks0    acks0
	ends     ends
	bound    ownBound
	overdue  *overdue.Table
	ownNote  string // the id of this front's notes
	settings atomic.Pointer[settings]
	stalls   atomic.Bool               // see Stalled
	silent   atomic.Pointer[time.Time] // since when the journal can't be read, or nil
	back     atomic.Pointer[time.Time] // when it could last be read again, or nil
	asked    chan struct{}
	raising  turn.Turn
	raised   int64 // the claim for which raiseOffsets has succeeded, under that turn

	mu       sync.Mutex       // may be taken while the journal is read, and not the other way round
	released zeroloss.Offsets // without a mark
	blind    bool             // and something whose offset is not known
	knows    map[string]bool  // as in a zeroloss.Word
	waits    map[partkey.Key]*wait
	asks     map[partkey.Key]bool
	askedAt  *atomic.Int64 // gets the position of those asks
}

// file is what this instance's configuration says.
type file struct {
	terms  zeroloss.Terms
	covers *zeroloss.Selection
	digest map[string]string // of the mirror
	// instead stands in for a promise that can't be read. Nothing lifts it, and it differs from any that is due.
	instead *zeroloss.Promise
}

// New returns a keeper without terms.
func New(o Options) *Keeper {
	k := &Keeper{
		o: o, asked: make(chan struct{}, 1), released: zeroloss.Offsets{}, knows: map[string]bool{}, waits: map[partkey.Key]*wait{},
		asks: map[partkey.Key]bool{}, askedAt: new(atomic.Int64),
	}
	k.overdue = overdue.New()
	k.ownNote = k.noteID(o.ID)
	k.names.wake = make(chan struct{}, 1)
	k.bound.wake = make(chan struct{}, 1)
	k.ends.init()
	k.journal = journal.New(journal.Options{Client: o.JournalClient, Replicas: o.Replicas, Logger: o.Logger, Changed: o.Recheck})
	k.newProcess()
	k.settings.Store(&settings{})
	k.SetTerms(zeroloss.Terms{}, nil)
	return k
}

func (k *Keeper) newProcess() { k.process.Store(new(rand.Text()[:13] + zeroloss.HoldsAcks1)) }

// SetTerms takes what the configuration says, and the digests of its mirror. The terms come into force when all instances have them.
func (k *Keeper) SetTerms(t zeroloss.Terms, digest map[string]string) {
	k.file.Store(&file{t, zeroloss.Select(t), digest, zeroloss.NewPromise(zeroloss.Lift{Claim: math.MaxInt64, Auto: math.MaxInt64}, t)})
}

// Journal is for the mirror into the destination. It is read only while the keeper is active.
func (k *Keeper) Journal() *journal.Journal { return k.journal }

// Active reports whether this instance's file or the source's ledger asks for anything.
func (k *Keeper) Active() bool {
	return !k.file.Load().terms.None() || promiseNote.Find(k.o.Source, k.o.Mirror) != nil
}

// Protects reports whether any front may hold a topic, or whether a drill rehearses that with it.
func (k *Keeper) Protects(topic string) (covered bool) {
	if !k.Active() {
		return false
	}
	loaded := k.journal.Read(func(s *zeroloss.State) {
		// The journal, a topic on the destination, has the zero_loss settings in force (Terms). No setting names a drill's stand-in topic,
		// so that counts as soon as any topic is protected.
		covered = s.Covers(topic) || (ledger.IsDrillTopic(topic) && !s.Terms.None())
	})
	// The promise repeats the settings in the source's ledger, and a front that can't read the journal holds by it.
	if covered || k.promise().Covers(topic) {
		return true
	}
	// Until the journal has been read, this instance's configuration stands in for it.
	return !loaded && k.file.Load().covers.Covers(topic)
}

func (k *Keeper) lift() zeroloss.Lift {
	l := zeroloss.Lift{Claim: k.o.Source.Switch(k.o.Mirror).Claim}
	if auto, _ := liftNote.Shared(k.o.Source, k.o.Mirror); auto != nil { // one that can't be read lifts nothing
		l.Auto = *auto
	}
	// An instance that has hung may store its lift after a higher one has ended. The number must not fall with that.
	if p, _ := promiseNote.Shared(k.o.Source, k.o.Mirror); p != nil {
		l.Auto = max(l.Auto, p.Ended.Auto)
	}
	return l
}

// promise returns nil if there is none. One that can't be read holds what the file asks for.
func (k *Keeper) promise() *zeroloss.Promise {
	p, err := promiseNote.Shared(k.o.Source, k.o.Mirror)
	if err != nil {
		return k.file.Load().instead
	}
	return p
}

func (k *Keeper) front(s *zeroloss.State) zeroloss.Front {
	return zeroloss.Front{ID: k.o.ID, Process: *k.process.Load(), Journal: s, Promise: k.promise(), Lift: k.lift()}
}

// leaving reports whether all clients have left the source, or a failover is taking them away. claim is that failover's.
func (k *Keeper) leaving() (leaving bool, claim int64) {
	here := k.o.Cluster
	leaving = true
	for s := range k.o.States {
		by, ok := s.Later()
		if ok && by != here && s[by].Lost {
			return true, s[by].Claim
		}
		leaving = leaving && ok && s.ClientsPer(by) != here
	}
	return leaving, 0
}

// registered returns the fronts of both ledgers, each with whether its file has the key.
func (k *Keeper) registered() map[string]bool { return k.registeredIn(k.o.Source, k.o.Destination) }

func (k *Keeper) registeredIn(views ...*ledger.View) map[string]bool {
	all := map[string]bool{}
	for _, v := range views {
		for id := range v.SwitchAcks(k.o.Mirror) {
			all[id] = true
		}
	}
	newest := map[string]time.Time{}
	for _, v := range views {
		for _, i := range v.Instances() {
			if !i.Lease.Before(newest[i.ID]) {
				all[i.ID] = i.Mirrors[k.o.Mirror][Key] != ""
				newest[i.ID] = i.Lease
			}
		}
	}
	return all
}

// idlePause is how often a keeper that is not active looks whether it has become so.
const idlePause = time.Second

// Run works until ctx ends. It connects to nothing while the keeper is not active.
func (k *Keeper) Run(ctx context.Context) (err error) {
	for ; ctx.Err() == nil && err == nil; backoff.Sleep(ctx, idlePause) {
		if !k.Active() {
			continue
		}
		during, cancel := context.WithCancel(ctx)
		var wg sync.WaitGroup
		wg.Go(func() {
			defer cancel()
			err = k.journal.Run(during)
		})
		for _, f := range []func(context.Context){
			k.sendAsks, k.findNames, k.keepJournal, k.keepTransactions, k.watchSettings, k.tellOverdue, k.hearOverdue,
			k.keepBound, k.followBounds, k.syncJournal, k.syncLedger,
		} {
			wg.Go(func() { f(during) })
		}
		k.watch(during)
		cancel()
		wg.Wait()
		k.o.Recheck()
	}
	return err
}

func wake(c chan struct{}) { turn.Wake(c) }
