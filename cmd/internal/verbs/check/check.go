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

// Finding is the result of one of the checks that `lockstep check` makes, and is one line of the command's output. It has a severity, and
// says what was checked and what was found.
type Finding struct {
	Level  Level  `json:"level"`
	Where  string `json:"where"` // what the finding is about, such as "destination" or the name of a cluster or a mirror
	What   string `json:"what"`
	Detail string `json:"detail"`
	Brief  string `json:"-"` // Brief is the same text as Detail, except that each long list of names is cut off after a few names.
	// Unknown is set if the check could not determine something that could stop clients. It names that thing in a few words that complete
	// the sentence "it is not known …", as in [problem.Problem].
	Unknown string `json:"-"`
	// Commands lists the commands that the text in Detail suggests.
	Commands problem.Commands `json:"commands,omitempty"`
	// urgent is set if the problem would prevent a switch.
	urgent bool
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

// checker runs the checks of `lockstep check` for mirroring into one destination cluster, and collects their findings.
type checker struct {
	c        *config.Config
	findings []Finding
	load     totalLoad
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
		return urgentFirst(runBothDirections(ctx, c))
	}
	k := checkerInto(c, 1)
	dst := k.checkDestination(ctx)
	if dst != nil {
		defer dst.cl.Close()
		k.checkOwnTopics(ctx, dst)
	}
	k.checkSettings()
	k.checkLogins(ctx, c, [2]*checkedCluster{1: dst})
	sources := map[string]*checkedCluster{}
	for i := range c.Mirrors {
		sources[c.Mirrors[i].Name] = k.checkMirror(ctx, &c.Mirrors[i], dst)
	}
	k.checkAdvertised(ctx, dst, sources)
	k.reportCost(cost.Measured())
	return urgentFirst(k.findings)
}

// urgentFirst moves the warnings that would prevent a switch to the start of the list, because the short output shows only the first few
// warnings.
func urgentFirst(all []Finding) []Finding {
	rank := map[bool]int{false: 1}
	slices.SortStableFunc(all, func(a, b Finding) int { return rank[a.urgent] - rank[b.urgent] })
	return all
}

// checkOwnTopics checks the ledger and the spool, which are the topics that Lockstep keeps for itself on a destination.
func (k *checker) checkOwnTopics(ctx context.Context, dst *checkedCluster) {
	k.checkLostLedger(ctx, dst)
	if len(k.c.Mirrors) > 0 {
		k.checkLedgerRights(ctx, dst)
		k.checkSpoolRights(ctx, dst)
	}
}

func (k *checker) add(l Level, where, what, format string, args ...any) {
	short := slices.Clone(args)
	for i, arg := range args {
		if names, ok := arg.([]string); ok && len(names) > maxBriefNames {
			short[i] = "[" + problem.ListFirst(names, maxBriefNames) + "]"
		}
	}
	detail := k.formatWithNames(format, args)
	brief := k.formatWithNames(format, short)
	w := k.addClusterFlag(where)
	k.findings = append(k.findings, Finding{
		Level: l, Where: where, What: what, Commands: w.Commands(detail.Commands),
		Detail: w.Text(detail.Words, detail.Commands...), Brief: w.Text(brief.Words, brief.Commands...),
	})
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

// addUnknown adds a warning about something that the check could not determine. The first argument names that thing in a few words, and may
// be empty. These words appear in the first line of the output, even when the check passes.
func (k *checker) addUnknown(unknown, where, what, format string, args ...any) {
	k.add(Warn, where, what, format, args...)
	k.findings[len(k.findings)-1].Unknown = k.formatWithNames("%v", []any{errors.New(unknown)}).Words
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
	cl, meta, err := Reach(ctx, opts)
	if err != nil {
		k.add(Fail, where, "reach", "%v can't be used: %v", bootstrap, err)
		return nil
	}
	s := &checkedCluster{cl: cl, adm: kadm.NewClient(cl), meta: meta, where: where, opts: opts}
	k.add(OK, where, "reach", "cluster id %s, brokers %v", meta.Cluster, meta.Brokers.NodeIDs())
	return s
}

// withRemedy adds a remedy to the errors that common mistakes cause.
func withRemedy(err error) error {
	if errors.Is(err, context.DeadlineExceeded) {
		return fmt.Errorf("%w (no answer in %s: is the address right, does the port speak TLS, is a firewall between?)",
			err, connectTimeout)
	}
	if errors.Is(err, kconn.ErrClosed) {
		return err
	}
	if errors.Is(err, io.EOF) {
		return fmt.Errorf("%w (the broker closed the connection: are the credentials right, does the port speak TLS?)", err)
	}
	if errors.Is(err, kerr.IllegalSaslState) {
		return fmt.Errorf("%w (that port takes no SASL login: remove sasl, or name a port that does)", err)
	}
	switch kconn.Name(err) {
	case "certificate":
		return fmt.Errorf("%w: set tls.ca_file to what signed the broker's certificate, or tls.server_name to a name in it; "+
			"if your clients check no names, set tls.skip_host_name_check", err)
	case "credentials":
		return fmt.Errorf("%w: correct the credentials under sasl", err)
	case "refused":
		return fmt.Errorf("%w: nothing listens there", err)
	}
	return err
}

func (k *checker) checkDestination(ctx context.Context) *checkedCluster {
	where := k.name
	opts, sec, err := brokerlogin.Destination(network.Of(ctx), k.c.Destination)
	if err != nil {
		k.add(Fail, where, "config", "%v", err)
		return nil
	}
	s := k.connect(ctx, where, k.c.Destination.Bootstrap, opts)
	if s == nil {
		return nil
	}
	ctx, cancel := transit.WithTimeout(ctx, stepTimeout)
	defer cancel()
	k.checkVersions(ctx, s, destinationAPIs)
	k.checkBrokerPorts(s)
	k.checkClientIdentities(ctx, s, nil)
	k.checkSessionTimeout(ctx, s)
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
	if dst != nil {
		k.checkDeselected(ctx, m, filter, dst)
	}
	opts, _, err := brokerlogin.Source(network.Of(ctx), m.Source)
	if err != nil {
		k.add(Fail, m.Name, "config", "%v", err)
		return nil
	}
	src := k.connect(ctx, m.Name, m.Source.Bootstrap, opts)
	if src == nil {
		return nil
	}
	defer src.cl.Close()
	ctx, cancel := transit.WithTimeout(ctx, stepTimeout)
	defer cancel()
	k.checkVersions(ctx, src, sourceAPIs)
	k.checkClientIdentities(ctx, src, m)
	if dst != nil && dst.meta.Cluster == src.meta.Cluster {
		k.add(Fail, m.Name, "loop", "source and destination are the same cluster (%s): correct source.bootstrap", src.meta.Cluster)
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
