package sites

import "github.com/lockstep-kafka/lockstep/epoch"

// This file decides to which cluster a front passes clients. Each cluster's ledger has a switch state. A front acts on the state in the
// ledger of the cluster that it serves, unless the other ledger has a more recent state. So the loss of the other site doesn't affect the
// clients. The front is registered in the ledger that it acts on, so a planned switch must wait for it (W6).
//
// If the other ledger can't be read, the other site may be lost, or only the link may be broken. In the second case, the clients may have
// failed over to that site. So the front then serves its cluster only if that cluster has had clients recently. Otherwise a site whose
// power returns before its link would serve old data to the clients (W24).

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
	Unheard      ShutReason = "this instance has reached neither ledger for a minute, so the others may switch the clients without it"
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
	// SourceOverride lets a front pass clients to the source before the ledger has been read. It is only for installations whose source has
	// no ledger. It is set if an operator, or a file from the instance's previous process, has stated that the clients are on the source.
	// Its value is added to the leader epochs that clients see, and becomes Decision.Raise.
	SourceOverride *int32
	// Unheard means that the instance has renewed its entry in neither ledger for so long that the others may forget it.
	Unheard bool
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
	By  Cluster
	Seq int64
	// WithoutLedger means that the front passes clients to the source without the ledger, because an operator or a local file has stated
	// that they are there.
	WithoutLedger bool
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
		// The front is not registered in this cluster's ledger yet. So a planned switch would not wait for it, and both clusters could take
		// writes (W6).
		return Decision{At: at, Shut: Unregistered}
	case !f.Clusters[at.Other()].Fresh && !cluster.UsedLately:
		// The other ledger can't be read, and this cluster has had no clients recently. The clients may have failed over to the other
		// cluster, and serving them here would give them old data (W24).
		return Decision{At: at, Shut: CutOff}
	case f.Unheard:
		// A planned switch doesn't wait for a forgotten instance, so both clusters could take writes (W48).
		return Decision{At: at, Shut: Unheard}
	}
	return f.obey(at, s.Raise(at))
}

// DecideAlone returns what a front must do if only the second cluster has a ledger. That ledger then decides for both clusters.
func DecideAlone(f Facts) Decision {
	switch at, site := f.States.ClientsPer(Second), f.Clusters[Second]; {
	case site.Ready && site.Registered:
		return f.obey(Second, f.States[Second].Raise)
	case f.SourceOverride != nil && at == First && f.States[Second].Settled():
		// The ledger has not been read completely, or the front is not registered in it yet. But an operator or a local file has stated
		// that the clients are on the source, and nothing that was read so far contradicts that.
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
		// The state may be ARMED, but outdated, because this instance has not reached the ledger recently. The switch may be FENCED by now,
		// so make requests wait as in FENCED.
		c.Step = max(c.Step, epoch.SwitchFenced)
	}
	return c
}

// chooseInDispute chooses which cluster's ledger a front acts on, when the two ledgers disagree and it is not known which is more recent.
// That happens after a `switch --lost` at each site. If only one ledger can be read, that ledger is chosen. Otherwise the choice keeps the
// clients where they are.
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
