// Package setup implements `lockstep init`, which creates a first configuration. Its inputs are the clusters' addresses, and existing
// configuration files of clients or of MirrorMaker.
//
// It connects to both clusters (clusters.go), chooses the listeners' settings (listeners.go), and reviews the selected topics
// (selection.go). Then it generates the configuration's text (config_text.go) and the load balancers' configurations (balancer.go), and
// stores them with the secrets (files.go).
package setup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/cmd/internal/verbs/rights"
	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/config/clientfile"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// Options holds the flags of `lockstep init`, from which a first configuration is generated.
type Options struct {
	// Source and Destination each hold a cluster's addresses and client configuration files. If MirrorMaker is set, each holds at most one
	// cluster alias from MirrorMaker's file instead.
	Source, Destination  []string
	MirrorMaker          string
	Topics               []string
	Standby              bool     // for disaster recovery instead of a migration
	OneWay               bool     // nothing is ever mirrored back into the source
	ZeroLoss             []string // the topics that zero_loss protects
	ZeroLossTransactions bool     // zero_loss protects all topics, and transactions too
	Hosts                []string
	Address, Admin       string
	CertFile, KeyFile    string // the listeners' TLS certificate and key
	Path                 string
	Force, Offline       bool
}

// Result describes what `lockstep init` has found on the clusters and which files it has written, so that the command can print a summary
// and the next steps.
type Result struct {
	Mirror   string
	Front    string // the address for clients
	Secrets  string // the folder with the secrets; empty if there are none
	Clusters [2]Cluster
	OneWay   bool
	Sites    []Site // empty without --hosts
	// Notes are remarks for the operator. They name settings in the input files that were not converted, and other things that need
	// attention.
	Notes    []string
	Commands problem.Commands // the commands that Notes suggest
}

// Cluster describes the source or the destination in the result of `lockstep init`. It lists the cluster's brokers, Lockstep's user, and
// the commands that grant that user's missing rights.
type Cluster struct {
	Role    string
	Called  string  // the cluster's name for use in a sentence, such as "cluster old"
	Brokers []int32 // nil if the cluster was not contacted
	User    string
	// Commands are the command lines that grant the missing rights. If the cluster was not contacted, they grant all necessary rights.
	Commands []string
}

// clusterInfo describes the source or the destination while `lockstep init` builds a configuration. It holds the connection settings from
// the user's input, and the facts read from the brokers.
type clusterInfo struct {
	*clientfile.Cluster
	role             string
	name             string
	canBeDestination bool // the cluster's Kafka version is new enough to be mirrored into
	id               string
	brokers          []int32
	hasAuthorizer    bool
}

// draft is the configuration that `lockstep init` is building. It holds the flags, the facts about both clusters, the files to write and
// the remarks for the operator.
type draft struct {
	Options
	src, dst *clusterInfo
	mirror   config.Mirror
	sites    []Site
	noACLs   bool
	bothWays bool // MirrorMaker's file also replicates in the opposite direction
	files    *outputFiles
	notes    []string
	commands problem.Commands // the commands that notes suggest
}

// Protects reports whether the new configuration will have zero_loss.
func (o Options) Protects() bool { return len(o.ZeroLoss) > 0 || o.ZeroLossTransactions }

// Run generates the configuration and writes its files. It changes no existing file until all checks have passed.
func Run(ctx context.Context, o Options) (*Result, error) {
	p, err := newDraft(o)
	if err != nil {
		return nil, err
	}
	defer p.files.discard()
	for _, s := range p.sides() {
		for name, content := range s.Secrets {
			if _, err := p.files.addSecret(s.role+"-"+name, content); err != nil {
				return nil, err
			}
		}
	}
	// Render the configuration once now, so that a mistake in the flags or files is reported before any cluster is contacted.
	if _, _, err := p.render(); err != nil {
		return nil, err
	}
	if err := p.inspectClusters(ctx); err != nil {
		return nil, err
	}
	c, text, err := p.render()
	if err != nil {
		return nil, err
	}
	if p.sites != nil {
		if err := p.addBalancerConfigs(c); err != nil {
			return nil, err
		}
	}
	r := &Result{Mirror: p.mirror.Name, Front: p.Address, OneWay: p.OneWay, Sites: p.sites}
	for i, s := range p.sides() {
		r.Clusters[i], err = p.describeCluster(ctx, s)
		if err != nil {
			return nil, err
		}
	}
	if err := p.files.commit(text); err != nil {
		return nil, err
	}
	if len(p.files.secretNames) > 0 {
		r.Secrets = p.files.secretsDir
	}
	r.Notes = slices.Concat(p.notes, p.selectionNotes(), p.listenerNotes(c))
	r.Commands = p.commands
	for _, s := range p.sides() {
		if s.EncodingWarning != "" {
			r.Notes = append(r.Notes, s.EncodingWarning)
		}
		for _, note := range s.Warnings {
			r.Notes = append(r.Notes, fmt.Sprintf("For %s: %s", s.displayName(), note))
		}
	}
	return r, nil
}

func (p *draft) sides() []*clusterInfo { return []*clusterInfo{p.src, p.dst} }

// displayName returns the cluster's name for use in a sentence.
func (s *clusterInfo) displayName() string { return "cluster " + s.name }

func newDraft(o Options) (*draft, error) {
	names := [2]string{"old", "new"}
	if o.Standby {
		names = [2]string{"primary", "standby"}
	}
	sites, err := parseHosts(o.Hosts, names)
	if err != nil {
		return nil, err
	}
	if o.OneWay && len(sites) > 1 {
		return nil, errors.New("with --one-way, all instances run next to the destination: give --hosts their machines without a cluster's name")
	}
	path, err := filepath.Abs(o.Path)
	if err != nil {
		return nil, err
	}
	files, err := newFiles(path, o.Force)
	if err != nil {
		return nil, err
	}
	f, err := readFlow(o)
	if err != nil {
		return nil, err
	}
	if len(o.Topics) > 0 {
		if had := f.Mirror.Topics.Include; o.MirrorMaker != "" && len(had) > 0 && !slices.Equal(had, []string{".*"}) {
			f.Warnings = append(f.Warnings,
				fmt.Sprintf("--topics replaces the topics of %s, which are %s", o.MirrorMaker, strings.Join(had, ", ")))
		}
		f.Mirror.Topics.Include = o.Topics
	}
	f.Mirror.ZeroLoss.Topics = o.ZeroLoss
	f.Mirror.ZeroLoss.Transactions = o.ZeroLossTransactions
	if len(f.Mirror.Topics.Include) == 0 {
		return nil, errors.Join(fmt.Errorf("%s selects no topic that Lockstep can select too: name some with --topics", o.MirrorMaker),
			errors.New(strings.Join(f.Warnings, "\n")))
	}
	return &draft{
		Options:  o,
		files:    files,
		mirror:   f.Mirror,
		sites:    sites,
		noACLs:   f.NoACLs,
		bothWays: f.BothWays,
		notes:    f.Warnings,
		src:      &clusterInfo{Cluster: f.Source, role: "source", name: names[0]},
		dst:      &clusterInfo{Cluster: f.Destination, role: "destination", name: names[1]},
	}, nil
}

func readFlow(o Options) (f *clientfile.Flow, err error) {
	if o.MirrorMaker != "" {
		return clientfile.ReadMirrorMaker(o.MirrorMaker, cmp.Or(o.Source...), cmp.Or(o.Destination...))
	}
	f = &clientfile.Flow{Mirror: config.NewMirror()}
	f.Mirror.Name = "dc1"
	f.Mirror.Topics.Include = []string{".*"}
	f.Source, err = clientfile.Read(o.Source)
	if err != nil {
		return nil, fmt.Errorf("--source: %w", err)
	}
	f.Destination, err = clientfile.Read(o.Destination)
	if err != nil {
		return nil, fmt.Errorf("--destination: %w", err)
	}
	return f, nil
}

// render builds the configuration from what is known so far, and returns it with its text. It parses the text again, so that no file is
// written that Lockstep would refuse.
func (p *draft) render() (*config.Config, string, error) {
	c := config.Default()
	var err error
	c.Listeners, err = p.listeners()
	if err != nil {
		return nil, "", err
	}
	c.Admin, err = p.adminConfig()
	if err != nil {
		return nil, "", err
	}
	d := p.dst.LoginWithSecretsAt(filepath.Join(p.files.secretsDir, "destination-"))
	m := &p.mirror
	m.Source = p.src.LoginWithSecretsAt(filepath.Join(p.files.secretsDir, "source-"))
	m.Topics.OnExclude = config.OnExcludeHold
	// A migration ends with a detach, after which clients use the destination's brokers directly. same_offsets lets them go on with the
	// source's offsets there. Enable the setting now, because it can't be enabled after the copy has begun.
	m.SameOffsets.Enabled = !p.Standby
	if p.Standby {
		m.Topics.UndoFor = config.Duration(7 * 24 * time.Hour)
	}
	if p.src.hasAuthorizer && p.dst.hasAuthorizer && !p.noACLs { // a switch is refused while the clients' ACLs are missing on the destination
		m.ACLs.Enabled = true
		m.ACLs.WritesAtOnce = true
		m.ACLs.Exclude = []string{config.SystemACLs()}
	}
	c.Mirrors = []config.Mirror{*m}
	c.Clusters = []config.Cluster{
		{Name: p.src.name, Bootstrap: m.Source.Bootstrap, TLS: m.Source.TLS, SASL: m.Source.SASL, ReadOnly: p.OneWay},
		{Name: p.dst.name, Bootstrap: d.Bootstrap, TLS: d.TLS, SASL: d.SASL},
	}
	if p.sites != nil {
		c.Limits.DrainDelay = config.Duration(2 * time.Second) // the time of two health checks of the load balancer
	}
	text, err := p.configText(&c)
	if err != nil {
		return nil, "", err
	}
	loaded, err := config.Parse([]byte(text))
	if err != nil {
		return nil, "", fmt.Errorf("the settings don't make a valid configuration: %s", lineRE.ReplaceAllString(err.Error(), ""))
	}
	return loaded, text, nil
}

// requiredGrants returns the rights that Lockstep's user needs on a cluster.
func (p *draft) requiredGrants(s *clusterInfo) []rights.Grant {
	var grants []rights.Grant
	if s == p.dst || !p.OneWay {
		grants = rights.Destination(&p.mirror)
	}
	if s == p.src || !p.OneWay {
		grants = append(grants, rights.Source(&p.mirror)...)
	}
	if p.Standby {
		grants = append(grants, rights.Drill()...)
	}
	return grants
}
