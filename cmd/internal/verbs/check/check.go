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

// Finding is one line of the answer.
type Finding struct {
	Level  Level  `json:"level"`
	Where  string `json:"where"` // destination, or the name of a cluster or a mirror
	What   string `json:"what"`
	Detail string `json:"detail"`
	Brief  string `json:"-"` // Detail with only the first names of each long list
	// Unknown is that of a [problem.Problem].
	Unknown string `json:"-"`
	// Commands are those that Detail names.
	Commands problem.Commands `json:"commands,omitempty"`
	urgent   bool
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
	mostNames      = 5
)

type checker struct {
	c            *config.Config
	findings     []Finding
	load         load
	noHold       error              // why the destination would not keep its cleaner off the probe
	lost         []string           // topics that a lost ledger has left behind
	name         string             // of the destination
	prover       *usercheck.Checker // see logins
	users        *users.Files       // nil if there are none, or they are broken
	words        *strings.Replacer  // nil unless the clusters have names
	sourceLedger *ledger.View       // nil unless both clusters have one
	// first says that the destination is the first of two clusters, which the fronts call their source.
	first bool
}

// Run checks everything it can reach; it stops early only when ctx ends.
func Run(ctx context.Context, c *config.Config) []Finding {
	if c.TwoWay() {
		return urgentFirst(runPair(ctx, c))
	}
	k := checkerInto(c, 1)
	dst := k.destination(ctx)
	if dst != nil {
		defer dst.cl.Close()
		k.ownTopics(ctx, dst)
	}
	k.settings()
	k.logins(ctx, c, [2]*side{1: dst})
	sources := map[string]*side{}
	for i := range c.Mirrors {
		sources[c.Mirrors[i].Name] = k.mirror(ctx, &c.Mirrors[i], dst)
	}
	k.advertised(ctx, dst, sources)
	k.cost(cost.Measured())
	return urgentFirst(k.findings)
}

// urgentFirst keeps the warnings that forbid a switch among the few that a short answer shows.
func urgentFirst(all []Finding) []Finding {
	rank := map[bool]int{false: 1}
	slices.SortStableFunc(all, func(a, b Finding) int { return rank[a.urgent] - rank[b.urgent] })
	return all
}

// ownTopics checks what Lockstep keeps for itself on a destination.
func (k *checker) ownTopics(ctx context.Context, dst *side) {
	k.lostLedger(ctx, dst)
	if len(k.c.Mirrors) > 0 {
		k.ledgerRights(ctx, dst)
		k.spoolRights(ctx, dst)
	}
}

func (k *checker) add(l Level, where, what, format string, args ...any) {
	short := slices.Clone(args)
	for i, arg := range args {
		if names, ok := arg.([]string); ok && len(names) > mostNames {
			short[i] = "[" + problem.ListFirst(names, mostNames) + "]"
		}
	}
	detail := k.inNames(format, args)
	brief := k.inNames(format, short)
	w := k.withCluster(where)
	k.findings = append(k.findings, Finding{
		Level: l, Where: where, What: what, Commands: w.Commands(detail.Commands),
		Detail: w.Text(detail.Words, detail.Commands...), Brief: w.Text(brief.Words, brief.Commands...),
	})
}

// withCluster adds --cluster to the `lockstep ledger` commands that a finding suggests. If two clusters mirror each other
// (Paired), each has a ledger, and the command must say which one it means. where is the finding's subject.
func (k *checker) withCluster(where string) problem.Wording {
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

// notKnown adds a warning that the first line of a yes names, unless unknown is empty.
func (k *checker) notKnown(unknown, where, what, format string, args ...any) {
	k.add(Warn, where, what, format, args...)
	k.findings[len(k.findings)-1].Unknown = k.inNames("%v", []any{errors.New(unknown)}).Words
}

// side is a cluster that could be reached.
type side struct {
	cl    *kgo.Client
	adm   *kadm.Client
	meta  kadm.Metadata
	where string
	opts  []kgo.Opt
	view  *ledger.View // see ledger
	// newest says that a broker speaks like Kafka 4.4 or later. versions sets it.
	newest bool
}

// ledger reads the cluster's ledger once. It returns nil if there is none.
func (s *side) ledger(ctx context.Context) (*ledger.View, error) {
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
func (k *checker) connect(ctx context.Context, where string, bootstrap []string, opts []kgo.Opt) *side {
	cl, meta, err := Reach(ctx, opts)
	if err != nil {
		k.add(Fail, where, "reach", "%v can't be used: %v", bootstrap, err)
		return nil
	}
	s := &side{cl: cl, adm: kadm.NewClient(cl), meta: meta, where: where, opts: opts}
	k.add(OK, where, "reach", "cluster id %s, brokers %v", meta.Cluster, meta.Brokers.NodeIDs())
	return s
}

// explain adds a remedy to the errors that common mistakes cause.
func explain(err error) error {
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

func (k *checker) destination(ctx context.Context) *side {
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
	k.versions(ctx, s, destinationNeeds)
	k.brokerPorts(s)
	k.identities(ctx, s, nil)
	k.groupTimeout(ctx, s)
	k.clusterRights(ctx, s)
	k.probe(ctx, s, sec)
	return s
}

// mirror returns what it has learnt of the source, whose client is closed by then, or nil.
func (k *checker) mirror(ctx context.Context, m *config.Mirror, dst *side) *side {
	filter, err := mirror.NewTopicFilter(m.Topics.Include, m.Topics.Exclude)
	if err != nil {
		k.add(Fail, m.Name, "topics", "%v", err)
		return nil
	}
	if dst != nil {
		k.deselected(ctx, m, filter, dst)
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
	k.versions(ctx, src, sourceNeeds)
	k.identities(ctx, src, m)
	if dst != nil && dst.meta.Cluster == src.meta.Cluster {
		k.add(Fail, m.Name, "loop", "source and destination are the same cluster (%s): correct source.bootstrap", src.meta.Cluster)
		return nil
	}
	k.compare(ctx, m, filter, src, dst)
	return src
}

// compare holds a source's topics and groups against the destination, which may be nil.
func (k *checker) compare(ctx context.Context, m *config.Mirror, filter *mirror.TopicFilter, src, dst *side) {
	ctx, cancel := transit.WithTimeout(ctx, stepTimeout)
	defer cancel()
	selected, configs := k.topics(ctx, m, filter, src, dst)
	k.groups(ctx, m, src, dst)
	k.window(ctx, src, dst)
	tiers := k.parity(ctx, m, src, dst, configs)
	if selected != nil {
		omitted := k.omitted(ctx, m, src, dst, selected)
		k.traffic(ctx, src, selected, omitted, tiers)
		k.sameOffsets(ctx, m, src, dst, selected, omitted)
		k.zeroLoss(ctx, m, src, dst, selected)
	}
}
