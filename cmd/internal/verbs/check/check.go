// Package check implements `lockstep check`. It connects to both clusters and reports the problems that a mirror would
// meet.
package check

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/cost"
	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/logins/brokerlogin"
	"github.com/lockstep-kafka/lockstep/internal/logins/usercheck"
	"github.com/lockstep-kafka/lockstep/internal/logins/users"
	"github.com/lockstep-kafka/lockstep/internal/network"
	"github.com/lockstep-kafka/lockstep/internal/network/transit"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/mirror"
)

// Level is the severity of a finding.
type Level string

// Of these levels, only Fail makes the check fail.
const (
	OK   Level = "ok"
	Warn Level = "warn"
	Fail Level = "FAIL"
)

// Finding is one line of the output of `lockstep check`, and that line's JSON form. It has a severity, and says what was checked and what
// was found. The checks describe what they find as a [problem.Problem], and only [result.finding] builds a Finding from that.
type Finding struct {
	Level  Level  `json:"level"`
	Where  string `json:"where"` // what the finding is about, such as "destination" or the name of a cluster or a mirror
	What   string `json:"what"`
	Detail string `json:"detail"` // the cause, followed by the remedy
	Brief  string `json:"-"`      // Brief is the same text as Detail, except that each long list of names is cut off after a few names.
	// Unknown is set if the check could not determine something that could stop clients. It names that thing in a few words that complete
	// the sentence "it is not known …", as in [problem.Problem].
	Unknown string `json:"-"`
	// Commands lists the commands that the text in Detail suggests.
	Commands problem.Commands `json:"commands,omitempty"`
}

// Failed reports whether any finding has the level Fail.
func Failed(fs []Finding) bool {
	for _, f := range fs {
		if f.Level == Fail {
			return true
		}
	}
	return false
}

const (
	connectTimeout = 10 * time.Second
	stepTimeout    = 30 * time.Second
	maxBriefNames  = 5
)

// checker runs the checks of `lockstep check` for mirroring into one destination cluster, and collects their results.
type checker struct {
	c       *config.Config
	results []*result
	load    totalLoad
	// cleanerRefusal is the error with which the destination refused to disable log cleaning for the check's temporary topic, or nil.
	cleanerRefusal   error
	lostLedgerTopics []string           // topics that were mirrored under a ledger that is now lost
	name             string             // the destination's name
	loginChecker     *usercheck.Checker // tries the logins of the users file; set by checkLogins
	users            *users.Files       // nil if there is no users file, or if it is invalid
	// nameReplacer replaces words such as "the source" in findings with the clusters' names. It is nil if the clusters have no names.
	nameReplacer *strings.Replacer
	sourceLedger *ledger.View // the source's ledger; nil unless both clusters have a ledger
	// intoFirstCluster is set if this checker's destination is the first of the two clusters in the configuration. That cluster is
	// [epoch.SideSource] for the fronts, whatever the direction of mirroring.
	intoFirstCluster bool
}

// Run checks all the clusters that it can reach, and returns the findings. It stops early only when ctx ends.
func Run(ctx context.Context, c *config.Config) []Finding {
	if c.TwoWay() {
		return findingsOf(runBothDirections(ctx, c))
	}
	k := checkerInto(c, 1)
	dst := k.checkDestination(ctx)
	if dst != nil {
		defer dst.cl.Close()
		k.checkOwnTopics(ctx, dst)
	}
	k.checkSettings()
	k.checkListenerCertificates(Fail)
	k.checkLogins(ctx, c, [2]*checkedCluster{1: dst})
	sources := map[string]*checkedCluster{}
	for i := range c.Mirrors {
		sources[c.Mirrors[i].Name] = k.checkMirror(ctx, &c.Mirrors[i], dst)
	}
	k.checkAdvertised(ctx, dst, sources)
	k.reportCost(cost.Measured())
	return findingsOf(k.results)
}

// checkOwnTopics checks the ledger and the spool, which are the topics that Lockstep keeps for itself on a destination.
func (k *checker) checkOwnTopics(ctx context.Context, dst *checkedCluster) {
	k.checkLostLedger(ctx, dst)
	if len(k.c.Mirrors) > 0 {
		k.checkLedgerRights(ctx, dst)
		k.checkSpoolRights(ctx, dst)
	}
}

// addClusterFlag returns a [problem.Wording] that adds --cluster to the `lockstep ledger` commands that a finding suggests. If two clusters
// mirror each other, each has a ledger, so the command must name the cluster. where is the finding's subject.
func (k *checker) addClusterFlag(where string) problem.Wording {
	return problem.Wording{Command: func(c problem.Command) problem.Command {
		aboutOneOfTwo := where == k.name && k.c.TwoWay()
		if !aboutOneOfTwo {
			return c
		}
		forLedger := c.Ours() && c[1] == "ledger" // The command begins with `lockstep ledger`.
		if forLedger && !slices.Contains(c, "--cluster") {
			return c.With("--cluster", where)
		}
		return c
	}}
}

// checkedCluster is a Kafka cluster to which `lockstep check` has connected, either a source or the destination. It holds the client and
// the metadata that the individual checks use.
type checkedCluster struct {
	cl    *kgo.Client
	adm   *kadm.Client
	meta  kadm.Metadata
	where string
	opts  []kgo.Opt
	view  *ledger.View // cached by loadLedger
	// atLeastKafka44 is set by checkVersions if a broker has the API versions of Kafka 4.4 or later.
	atLeastKafka44 bool
}

// loadLedger reads the cluster's ledger, and caches it for later calls. It returns nil if the cluster has no ledger.
func (s *checkedCluster) loadLedger(ctx context.Context) (*ledger.View, error) {
	if s.view == nil {
		v, err := readLedger(ctx, s)
		if err != nil {
			return nil, err
		}
		s.view = v
	}
	return s.view, nil
}

// connect connects to a cluster and reports its id and brokers. It returns nil if that fails.
func (k *checker) connect(ctx context.Context, where string, bootstrap []string, opts []kgo.Opt) *checkedCluster {
	cl, meta, err := reach(ctx, opts)
	if err != nil {
		k.add(Fail, where, "reach", "%v can't be used: %v", bootstrap, err).adviseOnConnection(err)
		return nil
	}
	s := &checkedCluster{cl: cl, adm: kadm.NewClient(cl), meta: meta, where: where, opts: opts}
	k.add(OK, where, "reach", "cluster id %s, brokers %v", meta.Cluster, meta.Brokers.NodeIDs())
	return s
}

// connectionRemedy returns the remedy for an error that a common mistake causes when connecting to a broker, and how to append that remedy
// to the error's message. For any other error, both results are empty.
func connectionRemedy(err error) (punctuation, string) {
	if errors.Is(err, context.DeadlineExceeded) {
		return inParentheses, fmt.Sprintf("no answer in %s: is the address right, does the port speak TLS, is a firewall between?",
			connectTimeout)
	}
	if errors.Is(err, kconn.ErrClosed) {
		return "", ""
	}
	if errors.Is(err, io.EOF) {
		return inParentheses, "the broker closed the connection: are the credentials right, does the port speak TLS?"
	}
	if errors.Is(err, kerr.IllegalSaslState) {
		return inParentheses, "that port takes no SASL login: remove sasl, or name a port that does"
	}
	switch kconn.Name(err) {
	case "certificate":
		return afterColon, "set tls.ca_file to what signed the broker's certificate, or tls.server_name to a name in it; " +
			"if your clients check no names, set tls.skip_host_name_check"
	case "credentials":
		return afterColon, "correct the credentials under sasl"
	case "refused":
		return afterColon, "nothing listens there"
	}
	return "", ""
}

// adviseOnConnection sets the remedy for a failed connection to a broker, if there is one for err.
func (r *result) adviseOnConnection(err error) { r.punctuation, r.Remedy = connectionRemedy(err) }

func (k *checker) checkDestination(ctx context.Context) *checkedCluster {
	where := k.name
	opts, sec, err := brokerlogin.Destination(network.Of(ctx), k.c.Destination)
	if err != nil {
		k.add(Fail, where, "config", "%v", err)
		return nil
	}
	s := k.connect(ctx, where, k.c.Destination.Bootstrap, opts)
	k.checkLoginCertificates(Fail, where, sec, k.c.Destination.SASL)
	if s == nil {
		return nil
	}
	k.checkBootstrap(ctx, s, k.c.Destination.Bootstrap, sec)
	ctx, cancel := transit.WithTimeout(ctx, stepTimeout)
	defer cancel()
	k.checkVersions(ctx, s, destinationAPIs)
	k.checkBrokerPorts(s, "")
	k.checkClientIdentities(ctx, s, nil)
	k.checkSessionTimeout(ctx, s)
	k.checkConnectionLimits(ctx, s)
	k.checkClusterRights(ctx, s)
	k.checkStamps(ctx, s, sec)
	return s
}

// checkMirror checks one mirror and its source. It returns the source cluster, whose client is already closed, or nil if the source can't
// be used.
func (k *checker) checkMirror(ctx context.Context, m *config.Mirror, dst *checkedCluster) *checkedCluster {
	filter, err := mirror.NewTopicFilter(m.Topics.Include, m.Topics.Exclude)
	if err != nil {
		k.add(Fail, m.Name, "topics", "%v", err)
		return nil
	}
	k.checkDeletions(m)
	if dst != nil {
		k.checkDeselected(ctx, m, filter, dst)
	}
	opts, sec, err := brokerlogin.Source(network.Of(ctx), m.Source)
	if err != nil {
		k.add(Fail, m.Name, "config", "%v", err)
		return nil
	}
	src := k.connect(ctx, m.Name, m.Source.Bootstrap, opts)
	k.checkLoginCertificates(Fail, m.Name, sec, m.Source.SASL)
	if src == nil {
		return nil
	}
	defer src.cl.Close()
	k.checkBootstrap(ctx, src, m.Source.Bootstrap, sec)
	k.checkBrokerPorts(src, m.Name)
	ctx, cancel := transit.WithTimeout(ctx, stepTimeout)
	defer cancel()
	k.checkVersions(ctx, src, sourceAPIs)
	k.checkClientIdentities(ctx, src, m)
	k.checkConnectionLimits(ctx, src)
	if dst != nil && dst.meta.Cluster == src.meta.Cluster {
		k.add(Fail, m.Name, "loop", "source and destination are the same cluster (%s)", src.meta.Cluster).
			advise("correct source.bootstrap")
		return nil
	}
	k.compareClusters(ctx, m, filter, src, dst)
	return src
}

// compareClusters checks a source's topics and groups, and compares them with the destination. dst may be nil.
func (k *checker) compareClusters(ctx context.Context, m *config.Mirror, filter *mirror.TopicFilter, src, dst *checkedCluster) {
	ctx, cancel := transit.WithTimeout(ctx, stepTimeout)
	defer cancel()
	selected, configs := k.checkTopics(ctx, m, filter, src, dst)
	k.checkGroups(ctx, m, src, dst)
	k.checkTCPWindow(ctx, src, dst)
	tiers := k.checkParity(ctx, m, src, dst, configs)
	if selected != nil {
		omitted := k.checkBeginAt(ctx, m, src, dst, selected)
		k.estimateTraffic(ctx, src, selected, omitted, tiers)
		k.checkSameOffsets(ctx, m, src, dst, selected, omitted)
		k.checkZeroLoss(ctx, m, src, dst, selected)
	}
}
