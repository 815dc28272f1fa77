// Package enforcer carries out zero_loss for the clients of one cluster. That cluster is called the source, and the other one the
// destination. The instances share how far the topics are copied through the journal, a topic on the destination. Package zeroloss has the
// rules.
//
//   - hold.go decides which held responses the front may send, and topic_names.go finds the names of their topics.
//   - lag.go measures how long a copy has made no progress, and acks0.go tracks the clients that write with acks=0.
//   - log_ends.go finds the end offsets that consumers are shown. front_bound.go lets the other fronts know the highest end offsets that
//     this front may have shown.
//   - overdue.go shares with the other fronts the writes whose responses have been held for a long time.
//   - journal_loop.go keeps the source's ledger and the journal consistent.
//   - lift.go stores an operator's lifts.
//   - status.go reports what is protected, and report.go what a failover has lost. copy_health.go checks the copies for the status.
//   - transactions_decide.go records transactions in the journal, and transactions.go maintains those entries. transactions_report.go
//     describes transactions in the status and in a failover's report.
//   - waves.go has the rules that apply while both clusters have clients.
package enforcer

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

	"github.com/lockstep-kafka/lockstep/internal/ctxsync"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/switchover/sites"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss/journal"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss/overdue"
)

var (
	// settingsNote holds the zero_loss settings that apply while clients use this cluster.
	settingsNote = ledger.Declare[zeroloss.LedgerSettings]("zero-loss", ledger.PerMirror, "acd489f8")
	// liftNote holds when a front or an operator has last let clients go on without the other cluster.
	liftNote = ledger.Declare[int64]("zero-loss-lift", ledger.PerMirror, "acd489f8")
)

// Key is the name of the zero_loss setting in configuration files. An instance also uses this name when it stores a digest of the setting
// in the ledger.
const Key = "zero_loss"

// Options configures an [Enforcer], which carries out zero_loss for one cluster's clients. It provides the identity of the instance and the
// mirror, and the access to both clusters and their ledgers. All fields are required.
type Options struct {
	ID, Mirror string
	Cluster    sites.Cluster // the source
	Direction  sites.Direction
	// States yields the switch states of the mirror and of each of its waves. It must not block.
	States iter.Seq[sites.States]
	// Source and Destination are the instance's copies of the two ledgers. Writer and Client are for the source.
	Source, Destination *ledger.View
	Writer              *ledger.Writer
	Client              *kgo.Client
	// GroupsCopiedUntil returns the time up to which all offset commits of groups have been copied to the destination, or the zero time.
	GroupsCopiedUntil func() time.Time
	// DestinationClient, JournalClient and Replicas are for the destination.
	DestinationClient *kgo.Client
	JournalClient     []kgo.Opt
	Replicas          int
	// Recheck makes the front check its held responses again. It must not block.
	Recheck func()
	Logger  *slog.Logger
}

// Enforcer carries out zero_loss in one instance, for the clients of one cluster. It decides when the front may release a held response,
// maintains the zero-loss journal on the other cluster, and reports which topics are protected. It is safe for concurrent use.
type Enforcer struct {
	o       Options
	journal *journal.Journal
	config  atomic.Pointer[localConfig]
	// a random id of this run of the front; it also changes when the field released is cleared, after the clients have left the source
	process         atomic.Pointer[string]
	names           topicNameCache
	acks0           acks0Tracker
	ends            endSync
	bound           ownBound
	overdue         *overdue.Table
	ownNoteID       string // the id of this front's notes in the source's ledger
	topicConfigs    atomic.Pointer[topicConfigs]
	stalls          atomic.Bool               // responses have waited for a long time, or the journal can't be read
	unreadableSince atomic.Pointer[time.Time] // since when the journal can't be read, or nil
	readableAgainAt atomic.Pointer[time.Time] // when the journal last became readable again, or nil
	compareWake     chan struct{}
	raising         ctxsync.Lock
	// the sequence number of the `switch --lost` for which raiseOffsets has committed the groups' offsets; guarded by raising
	raisedClaim int64

	mu              sync.Mutex       // mu may be locked inside journal.Read, but journal.Read must not be called while mu is locked.
	released        zeroloss.Offsets // the offsets that the front has released before they were reported as copied
	releasedUnknown bool             // the front has also released uncopied records whose offsets it doesn't know
	knownFronts     map[string]bool  // the ids of the fronts that were found in the source's ledger
	waits           map[partkey.Key]*partitionWait
	compareRequests map[partkey.Key]bool
	// compareRequests collects the partitions whose copies the mirror must check against the source again. Once they are written to the
	// journal, the position of that entry is stored here.
	compareRequestsAt *atomic.Int64
}

// localConfig contains the zero_loss settings from this instance's own configuration file. They may differ from the settings in force,
// which change only when all instances have the same ones.
type localConfig struct {
	settings  zeroloss.Settings
	selection *zeroloss.Selection
	digest    map[string]string // the digests of the mirror's configuration, by key
	// fallback is used if the settings in the source's ledger can't be decoded. Its EndedLifts is at the maximum, so no lift can suspend
	// the hold. That value also differs from any valid one, so activateSettings overwrites the unreadable ledger entry.
	fallback *zeroloss.LedgerSettings
}

// New returns an Enforcer without zero_loss settings.
func New(o Options) *Enforcer {
	k := &Enforcer{
		o:                 o,
		compareWake:       make(chan struct{}, 1),
		released:          zeroloss.Offsets{},
		knownFronts:       map[string]bool{},
		waits:             map[partkey.Key]*partitionWait{},
		compareRequests:   map[partkey.Key]bool{},
		compareRequestsAt: new(atomic.Int64),
	}
	k.overdue = overdue.New()
	k.ownNoteID = k.noteID(o.ID)
	k.names.wake = make(chan struct{}, 1)
	k.bound.wake = make(chan struct{}, 1)
	k.ends.init()
	k.journal = journal.New(journal.Options{Client: o.JournalClient, Replicas: o.Replicas, Logger: o.Logger, Changed: o.Recheck})
	k.newProcess()
	k.topicConfigs.Store(&topicConfigs{})
	k.SetSettings(zeroloss.Settings{}, nil)
	return k
}

func (k *Enforcer) newProcess() { k.process.Store(new(rand.Text()[:13] + zeroloss.HoldsAcks1Suffix)) }

// SetSettings passes in the zero_loss settings of this instance's configuration, and the digests of the mirror's configuration. The
// settings come into force when all instances have the same ones.
func (k *Enforcer) SetSettings(t zeroloss.Settings, digest map[string]string) {
	k.config.Store(&localConfig{
		t, zeroloss.Select(t), digest, zeroloss.NewLedgerSettings(zeroloss.Lift{Claim: math.MaxInt64, Auto: math.MaxInt64}, t),
	})
}

// Journal returns the zero-loss journal, the topic in which the mirror reports to the fronts how far each partition is copied. The topic is
// read only while the Enforcer is active.
func (k *Enforcer) Journal() *journal.Journal { return k.journal }

// Active reports whether this instance's configuration or the source's ledger has zero_loss settings.
func (k *Enforcer) Active() bool {
	return !k.config.Load().settings.None() || settingsNote.Find(k.o.Source, k.o.Mirror) != nil
}

// Protects reports whether any front may hold a topic's responses. It is also true for the stand-in topic of a drill that rehearses the
// hold.
func (k *Enforcer) Protects(topic string) (covered bool) {
	if !k.Active() {
		return false
	}
	loaded := k.journal.Read(func(s *zeroloss.State) {
		// A drill's stand-in topic is a special case, because the zero_loss settings never select it. It counts as protected whenever any
		// settings are in force.
		covered = s.Covers(topic) || (ledger.IsDrillTopic(topic) && !s.Settings.None())
	})
	// The source's ledger has a copy of the settings, which a front follows if it can't read the journal.
	if covered || k.ledgerSettings().Covers(topic) {
		return true
	}
	// Until the journal has been read, this instance's configuration is used in its place.
	return !loaded && k.config.Load().selection.Covers(topic)
}

func (k *Enforcer) storedLifts() zeroloss.Lift {
	l := zeroloss.Lift{Claim: k.o.Source.Switch(k.o.Mirror).Claim}
	if auto, _ := liftNote.Shared(k.o.Source, k.o.Mirror); auto != nil { // A note that can't be decoded doesn't lift the hold.
		l.Auto = *auto
	}
	// Each lift has a higher number than the one before. But a delayed write can overwrite the stored number with an older one. So use at
	// least the number of the last lift that has ended.
	if p, _ := settingsNote.Shared(k.o.Source, k.o.Mirror); p != nil {
		l.Auto = max(l.Auto, p.EndedLifts.Auto)
	}
	return l
}

// ledgerSettings returns the zero_loss settings that are stored in the source's ledger, or nil if there are none. If they can't be decoded,
// it returns the settings of this instance's configuration.
func (k *Enforcer) ledgerSettings() *zeroloss.LedgerSettings {
	p, err := settingsNote.Shared(k.o.Source, k.o.Mirror)
	if err != nil {
		return k.config.Load().fallback
	}
	return p
}

func (k *Enforcer) frontState(s *zeroloss.State) zeroloss.FrontState {
	return zeroloss.FrontState{
		ID:             k.o.ID,
		Process:        *k.process.Load(),
		Journal:        s,
		LedgerSettings: k.ledgerSettings(),
		Lift:           k.storedLifts(),
	}
}

// clientsLeaving reports whether all clients have left the source, or whether a `switch --lost` is moving them away. In the second case,
// claim is the sequence number of that switch, which identifies the failover.
func (k *Enforcer) clientsLeaving() (leaving bool, claim int64) {
	source := k.o.Cluster
	leaving = true
	for s := range k.o.States {
		by, ok := s.Later()
		if ok && by != source && s[by].Lost {
			return true, s[by].Claim
		}
		leaving = leaving && ok && s.ClientsPer(by) != source
	}
	return leaving, 0
}

// registered maps the id of each front in either ledger to whether the front's configuration has zero_loss.
func (k *Enforcer) registered() map[string]bool { return k.registeredIn(k.o.Source, k.o.Destination) }

func (k *Enforcer) registeredIn(views ...*ledger.View) map[string]bool {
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

// idlePause is how often an inactive Enforcer checks whether it has become active.
const idlePause = time.Second

// Run does the Enforcer's background work until ctx ends. It opens no connections while the Enforcer is not active.
func (k *Enforcer) Run(ctx context.Context) (err error) {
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
			k.sendCompareRequests, k.lookUpNames, k.maintainJournal, k.maintainTransactions,
			k.watchTopicConfigs, k.publishOverdue, k.followOverdue,
			k.maintainBound, k.followBounds, k.syncJournal, k.syncLedger,
		} {
			wg.Go(func() { f(during) })
		}
		k.monitorHold(during)
		cancel()
		wg.Wait()
		k.o.Recheck()
	}
	return err
}

func wake(c chan struct{}) { ctxsync.Wake(c) }
