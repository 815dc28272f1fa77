package upkeep

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/config/tlsconf"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/logins/brokerlogin"
	"github.com/lockstep-kafka/lockstep/internal/network"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
)

const (
	listInterval = 5 * time.Second
	listTimeout  = 10 * time.Second
	// silentAfter is how long a cluster may fail to list its brokers before its problems are withdrawn. The verdict then reports the
	// outage. It is also the longest pause between two requests, which grow because brokers count each failed login.
	silentAfter   = 30 * time.Second
	probeInterval = time.Minute
	// deadAfterProbes is how many probes in a row must fail, while the cluster is running, before a bootstrap address counts as dead. That
	// is half an hour, which a broker's restart doesn't take.
	deadAfterProbes = 30
)

// Cluster describes the cluster that a [Watch] looks at.
type Cluster struct {
	Name      string // as it appears in a sentence, such as "the source"
	Bootstrap []string
	Net       network.Net
	Security  brokerlogin.Security
	SASL      config.SASL
	Ports     []Ports
	InUse     func() bool // reports whether a front leads to the cluster
}

// Watch keeps looking at the brokers and the addresses of one cluster. Lockstep's open connections outlast dead addresses and expired
// certificates, so the Watch opens new ones.
type Watch struct {
	c    Cluster
	seen atomic.Pointer[sighting]

	// Only Run uses the following fields.
	brokers  kadm.BrokerDetails
	listedAt time.Time
	failed   map[string]error // the errors of the latest probe, by address
	failures map[string]int   // how many probes in a row have failed, by bootstrap address
}

// sighting is the immutable result of a Watch's latest look at its cluster.
type sighting struct {
	problems []problem.Problem
	oauth    []tlsconf.Validity
	inUse    bool
}

// NewWatch returns a Watch. It starts no goroutine.
func NewWatch(c Cluster) *Watch {
	w := &Watch{c: c, failures: map[string]int{}}
	w.seen.Store(&sighting{})
	return w
}

// Problems returns what the latest look has found. Each title continues the words "1 instance".
func (w *Watch) Problems() []problem.Problem { return w.seen.Load().problems }

// ClientsUseTLS reports whether the cluster is in use, and is reached with TLS.
func (w *Watch) ClientsUseTLS() bool { return w.c.Security.TLS != nil && w.seen.Load().inUse }

// Validities returns the certificates on which Lockstep's own login at the cluster depends.
func (w *Watch) Validities(now time.Time) []tlsconf.Validity {
	if w.c.Security.TLS == nil {
		return w.seen.Load().oauth
	}
	return append(w.c.Security.TLS.Validities(now), w.seen.Load().oauth...)
}

// Run looks at the cluster through cl until ctx ends.
func (w *Watch) Run(ctx context.Context, cl *kgo.Client) {
	pauses := backoff.New(listInterval, silentAfter)
	probeAt := time.Now().Add(probeInterval)
	var oauth []tlsconf.Validity
	var oauthReadAt time.Time
	for {
		pause := listInterval
		running := w.list(ctx, cl)
		if running {
			pauses.Reset()
		} else {
			pause = pauses.Next()
		}
		if running && !time.Now().Before(probeAt) {
			probeAt = time.Now().Add(probeInterval)
			w.probe(ctx)
		}
		// The file is read even while the cluster doesn't answer, because an expired authority may be the reason.
		if time.Since(oauthReadAt) >= probeInterval {
			oauthReadAt = time.Now()
			oauth = OAuthAuthorities(w.c.SASL, oauthReadAt)
		}
		inUse := w.c.InUse()
		w.seen.Store(&sighting{problems: w.judge(inUse), oauth: oauth, inUse: inUse})
		if !backoff.Sleep(ctx, pause) {
			return
		}
	}
}

// list asks for the cluster's brokers, and reports whether the cluster has answered.
func (w *Watch) list(ctx context.Context, cl *kgo.Client) bool {
	ctx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	meta, err := ask.Topics(ctx, cl)
	if err != nil || len(meta.Brokers) == 0 {
		return false
	}
	w.brokers = meta.Brokers
	w.listedAt = time.Now()
	return true
}

func (w *Watch) probe(ctx context.Context) {
	addresses := slices.Clone(w.c.Bootstrap)
	if w.c.Security.TLS != nil {
		for _, b := range w.brokers {
			addresses = append(addresses, ask.Address(b))
		}
	}
	slices.Sort(addresses)
	w.failed = Probe(ctx, w.c.Net, w.c.Security, slices.Compact(addresses))
	failures := map[string]int{}
	for _, address := range w.c.Bootstrap {
		if w.failed[address] != nil {
			failures[address] = w.failures[address] + 1
		}
	}
	w.failures = failures
}

func (w *Watch) judge(inUse bool) (found []problem.Problem) {
	if time.Since(w.listedAt) > silentAfter {
		return nil
	}
	add := func(t *problem.Problem) {
		if t != nil {
			found = append(found, *t)
		}
	}
	for _, p := range w.c.Ports {
		add(p.Problem(w.c.Name, w.brokers.NodeIDs(), inUse))
	}
	if t := w.unverifiedBroker(inUse); t != nil {
		// The bootstrap addresses probably fail for the same reason, and other addresses would not help.
		return append(found, *t)
	}
	dead := maps.Clone(w.failed)
	maps.DeleteFunc(dead, func(address string, _ error) bool { return w.failures[address] < deadAfterProbes })
	add(Bootstrap(w.c.Name, w.c.Bootstrap, dead, len(w.brokers)))
	return found
}

// unverifiedBroker returns a problem if a broker's certificate has failed the latest probe, and otherwise nil.
func (w *Watch) unverifiedBroker(inUse bool) *problem.Problem {
	for _, b := range w.brokers {
		err := w.failed[ask.Address(b)]
		if !errors.Is(err, kconn.ErrCertificate) {
			continue
		}
		t := &problem.Problem{
			Kind: verdict.KindCertificate, Blocks: true, Title: "unable to verify a broker's certificate", Command: problem.Run("check"),
			Cause:  fmt.Sprintf("new connections to broker %d of %s fail, also those for clients: %v", b.NodeID, w.c.Name, err),
			Remedy: "Renew the broker's certificate, or add its authority to tls.ca_file. This entry then ends within a minute.",
		}
		if inUse {
			t.Kind = verdict.KindShutOut
		}
		return t
	}
	return nil
}
