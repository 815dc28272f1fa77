package sites

import "github.com/lockstep-kafka/lockstep/epoch"

// A front obeys the ledger of the cluster to which it passes clients, unless the other ledger has a later decision. The front is registered
// in the ledger that it obeys, so a planned switch must wait for it (W6). The loss of the other site doesn't affect the clients.
//
// A front can't distinguish a lost site from a broken link, and behind a broken link the clients may have failed over. So a front opens
// without the other ledger only if its own cluster has been in use without a break. Otherwise a site whose power returns before its link
// would draw the clients back to old data (W24).

// ShutReason is the message that explains why a front passes clients to neither cluster.
type ShutReason string

// These are the reasons.
const (
	Unread       ShutReason = "the ledger of the cluster with the clients has not been read yet"
	Undecided    ShutReason = "the ledgers don't agree on a cluster for the clients"
	Unreadable   ShutReason = "the switch's state can't be read: run the release that wrote it"
	Disputed     ShutReason = "each cluster was put in use without the other's knowledge"
	CutOff       ShutReason = "the other site does not answer, and the clients may have moved there while this cluster was out of use"
	Unregistered ShutReason = "the front is not registered in the ledger yet"
)

// ClusterFacts is what an instance knows about one cluster and its ledger when it decides to which cluster a front passes clients.
type ClusterFacts struct {
	Ready      bool // the cluster's ledger has been read, and so has everything else that the front needs to serve the cluster
	Fresh      bool // the instance has read the cluster's ledger to its end recently
	Unreadable bool // the switch state in the cluster's ledger was written by a later release
	Registered bool // the front is registered in the cluster's ledger
	UsedLately bool // the cluster has had clients recently
	Serving    bool // the front passes clients to the cluster now
	Local      bool // the cluster is at the instance's own site
}

// Facts is the input for deciding to which cluster a front passes clients: the switch states in both ledgers, and what the instance knows
// about each cluster.
type Facts struct {
	States   States
	Clusters [2]ClusterFacts
	// SourceOverride is set if an operator, or a file from the instance's previous process, has stated that the clients are on the first
	// cluster. The front relies on that statement until the installation's only ledger has been read. The value is what the front adds to
	// the leader epochs.
	SourceOverride *int32
}

// Decision says what a front must do at the moment: pass clients to one cluster, make their requests wait for a switch, or stay shut.
type Decision struct {
	At    Cluster    // the cluster that the clients use
	Shut  ShutReason // if this is set, the following fields are zero
	Step  epoch.SwitchStep
	Lost  bool // the clients' cluster was declared lost, so the front doesn't wait for its responses
	Raise int32
	// By is the cluster whose ledger the front obeys, and Seq is the sequence number of the state in that ledger. By differs from At while
	// a `switch --lost` moves the clients to By.
	By            Cluster
	Seq           int64
	WithoutLedger bool // the front obeys no ledger, and is open because of SourceOverride
}

// Decide returns what a front must do if both clusters have a ledger.
func Decide(f Facts) Decision {
	s := f.States
	by, ok := s.Later()
	if !ok {
		by, ok = f.chooseInDispute()
	}
	at := s.ClientsPer(by)
	switch cluster := f.Clusters[at]; {
	case f.Clusters[First].Unreadable || f.Clusters[Second].Unreadable:
		return Decision{At: at, Shut: Unreadable}
	case !ok:
		return Decision{At: at, Shut: Disputed}
	case s[by].Lost:
		// An operator has declared the clients' cluster lost, and the switch that moves them is under way.
		return Decision{At: at, Step: epoch.SwitchFenced, Lost: true, By: by, Seq: s[by].Seq}
	case !cluster.Ready:
		return Decision{At: at, Shut: Unread}
	case s[at].Side != epoch.SideDestination:
		// Only the other cluster's ledger says that the clients are on this cluster, so nothing shows that this cluster's topics are
		// prepared for them.
		return Decision{At: at, Shut: Undecided}
	case !cluster.Registered:
		// A planned switch would not wait for this front, and both clusters could take writes (W6).
		return Decision{At: at, Shut: Unregistered}
	case !f.Clusters[at.Other()].Fresh && !cluster.UsedLately:
		// The clients may have failed over meanwhile, and would be drawn back to old data (W24).
		return Decision{At: at, Shut: CutOff}
	}
	return f.obey(at, s.Raise(at))
}

// DecideAlone returns what a front must do if only the second cluster has a ledger. That ledger then decides for both clusters.
func DecideAlone(f Facts) Decision {
	switch at, site := f.States.ClientsPer(Second), f.Clusters[Second]; {
	case site.Ready && site.Registered:
		return f.obey(Second, f.States[Second].Raise)
	case f.SourceOverride != nil && at == First && f.States[Second].Settled():
		// The front can't obey the ledger yet, and nothing that it has read in the ledger contradicts SourceOverride.
		return Decision{At: First, Raise: *f.SourceOverride, WithoutLedger: true}
	case site.Ready:
		return Decision{At: at, Shut: Unregistered}
	default:
		return Decision{At: at, Shut: Unread}
	}
}

// obey returns the decision that follows from the switch state in the ledger of cluster by.
func (f Facts) obey(by Cluster, raise int32) Decision {
	st := f.States[by]
	c := Decision{At: f.States.ClientsPer(by), Step: st.Step, Lost: st.Lost, Raise: raise, By: by, Seq: st.Seq}
	if !st.Passes(f.Clusters[by].Fresh) {
		// A front also makes requests wait if it has read ARMED and has not been able to read the ledger recently. The switch may have
		// reached FENCED by now.
		c.Step = max(c.Step, epoch.SwitchFenced)
	}
	return c
}

// chooseInDispute chooses the ledger to obey when the ledgers disagree and neither has the later state. If only one ledger can be read, the
// front follows the operator's `switch --lost` in that ledger. Otherwise the rules keep the clients where they are.
func (f Facts) chooseInDispute() (c Cluster, ok bool) {
	for _, decides := range []func(own, other ClusterFacts) bool{
		// Only this cluster's ledger can be read.
		func(own, other ClusterFacts) bool { return own.Fresh && !other.Fresh },
		// The front stays with the cluster to which it passes clients now.
		func(own, _ ClusterFacts) bool { return own.Serving },
		// The front chooses the cluster that was in use recently. If both clusters were, it chooses the one at its own site.
		func(own, other ClusterFacts) bool { return own.UsedLately && (!other.UsedLately || own.Local) },
	} {
		for _, c := range []Cluster{Second, First} {
			if decides(f.Clusters[c], f.Clusters[c.Other()]) {
				return c, true
			}
		}
	}
	return First, false
}
