package sites

import "github.com/lockstep-kafka/lockstep/epoch"

// A front obeys the ledger of the cluster that it shows, unless the other one holds a later decision. So a planned switch
// can't pass a front that is registered there (W6), and the loss of the other site stops no client.
//
// A front can't tell a lost site from a cut link, behind which the clients may have failed over. So it does without the
// other ledger only while its cluster has been in use without a break. Otherwise a site whose power returns before its link
// would draw the clients back to old data (W24).

// Shut says why a front shows neither cluster.
type Shut string

// These are the reasons.
const (
	Unread     Shut = "the ledger of the cluster with the clients has not been read yet"
	Undecided  Shut = "the ledgers don't agree on a cluster for the clients"
	Unreadable Shut = "the switch's state can't be read: run the release that wrote it"
	Disputed   Shut = "each cluster was put in use without the other's knowledge"
	CutOff     Shut = "the other site does not answer, and the clients may have moved there while this cluster was out of use"
	Unlisted   Shut = "the front is not registered in the ledger yet"
)

// Site is what a front knows of one cluster.
type Site struct {
	Ready      bool // its ledger has been read, and so has all else that is needed to show it
	Fresh      bool // that ledger was read within the lease
	Unreadable bool // the state there is of a later release
	Listed     bool // the front is registered there
	UsedLately bool // it has had clients without a long break
	Shown      bool // the front shows it now
	Near       bool // it is at the instance's own site
}

// Facts are all that decides what a front does.
type Facts struct {
	States States
	Sites  [2]Site
	// Voucher is set if the word of an operator or of the instance's predecessor stands in for the only ledger: the clients are on the
	// first cluster, with this raise.
	Voucher *int32
}

// Course is what a front does.
type Course struct {
	At    Cluster // where the clients are
	Shut  Shut    // if it is set, so is nothing below
	Step  epoch.SwitchStep
	Lost  bool // a fence expects no answers
	Raise int32
	// By is the ledger that the front obeys, and Seq its state. That is the other cluster's while it claims the clients.
	By      Cluster
	Seq     int64
	Vouched bool // it obeys none
}

// Decide returns the course of a front if both clusters have a ledger.
func Decide(f Facts) Course {
	s := f.States
	by, ok := s.Later()
	if !ok {
		by, ok = f.inDispute()
	}
	at := s.Says(by)
	switch here := f.Sites[at]; {
	case f.Sites[First].Unreadable || f.Sites[Second].Unreadable:
		return Course{At: at, Shut: Unreadable}
	case !ok:
		return Course{At: at, Shut: Disputed}
	case s[by].Lost:
		// An operator has declared the clients' cluster lost, and the attempt that moves them is under way.
		return Course{At: at, Step: epoch.SwitchFenced, Lost: true, By: by, Seq: s[by].Seq}
	case !here.Ready:
		return Course{At: at, Shut: Unread}
	case s[at].Side != epoch.SideDestination:
		// Only the other ledger has the clients on this cluster, so nothing shows that its topics are prepared for them.
		return Course{At: at, Shut: Undecided}
	case !here.Listed:
		// A planned switch would not wait for this front, and both clusters could take writes (W6).
		return Course{At: at, Shut: Unlisted}
	case !f.Sites[at.Other()].Fresh && !here.UsedLately:
		// The clients may have failed over meanwhile, and would be drawn back to old data (W24).
		return Course{At: at, Shut: CutOff}
	}
	return f.obey(at, s.Raise(at))
}

// DecideAlone returns the course of a front if only the second cluster has a ledger, which then speaks for both.
func DecideAlone(f Facts) Course {
	switch at, site := f.States.Says(Second), f.Sites[Second]; {
	case site.Ready && site.Listed:
		return f.obey(Second, f.States[Second].Raise)
	case f.Voucher != nil && at == First && f.States[Second].Settled():
		// The front can't obey the ledger yet, and nothing that it has read there contradicts the voucher.
		return Course{At: First, Raise: *f.Voucher, Vouched: true}
	case site.Ready:
		return Course{At: at, Shut: Unlisted}
	default:
		return Course{At: at, Shut: Unread}
	}
}

// obey returns the course that the state in one ledger asks for.
func (f Facts) obey(by Cluster, raise int32) Course {
	st := f.States[by]
	c := Course{At: f.States.Says(by), Step: st.Step, Lost: st.Lost, Raise: raise, By: by, Seq: st.Seq}
	if !st.Passes(f.Sites[by].Fresh) {
		// A front also shuts if it has read ARMED and then loses its lease, because the fence may be up by now.
		c.Step = max(c.Step, epoch.SwitchFenced)
	}
	return c
}

// inDispute chooses the ledger to obey while neither is the later one. Nobody moves, unless only one can be read: the
// operator has then spoken for that one.
func (f Facts) inDispute() (c Cluster, ok bool) {
	for _, decides := range []func(own, other Site) bool{
		// Only this cluster's ledger can be read.
		func(own, other Site) bool { return own.Fresh && !other.Fresh },
		// The front stays with the cluster that it shows.
		func(own, _ Site) bool { return own.Shown },
		// It takes the cluster that was in use lately, or the one at its own site if both were.
		func(own, other Site) bool { return own.UsedLately && (!other.UsedLately || own.Near) },
	} {
		for _, c := range []Cluster{Second, First} {
			if decides(f.Sites[c], f.Sites[c.Other()]) {
				return c, true
			}
		}
	}
	return First, false
}
