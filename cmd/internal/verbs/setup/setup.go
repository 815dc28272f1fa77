// Package setup implements `lockstep init`. It turns what people have into a first configuration: it connects to both
// clusters (clusters.go), lays out the listeners (listeners.go), looks at what is mirrored (selection.go), writes the text
// (config_text.go) and the load balancers' (balancer.go), and stores them with the secrets (files.go).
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

// Options are the flags of the verb.
type Options struct {
	// Source and Destination are addresses and files. With MirrorMaker, each is at most one alias.
	Source, Destination  []string
	MirrorMaker          string
	Topics               []string
	Standby              bool     // for disaster recovery instead of a migration
	OneWay               bool     // the source is only read
	ZeroLoss             []string // the topics whose clients wait for both clusters
	ZeroLossTransactions bool     // all of them do, and so do transactions
	Hosts                []string
	Address, Admin       string
	CertFile, KeyFile    string // of the listeners
	Path                 string
	Force, Offline       bool
}

// Result says what was found and written.
type Result struct {
	Mirror   string
	Front    string // the address for clients
	Secrets  string // the folder with the secrets; empty if there are none
	Clusters [2]Cluster
	OneWay   bool
	Sites    []Site // empty unless the machines were named
	// Notes name what was not carried over, and what needs attention.
	Notes    []string
	Commands problem.Commands // those that the notes name
}

// Cluster describes the source or the destination.
type Cluster struct {
	Role    string
	Called  string  // as in a sentence
	Brokers []int32 // nil if it was not asked
	User    string
	// Commands grant the rights that are missing, or all of them if the cluster was not asked.
	Commands []string
}

// side is a cluster with what is known about it so far.
type side struct {
	*clientfile.Cluster
	role     string
	name     string
	fit      bool // it is new enough to be mirrored into
	id       string
	brokers  []int32
	enforced bool // it has an authorizer
}

// plan is a configuration in the making.
type plan struct {
	Options
	src, dst *side
	mirror   config.Mirror
	sites    []Site
	noACLs   bool
	bothWays bool // MirrorMaker's file has the opposite flow too
	files    *files
	notes    []string
	commands problem.Commands // those that the notes name
}

// Protects reports whether the file gets the key zero_loss.
func (o Options) Protects() bool { return len(o.ZeroLoss) > 0 || o.ZeroLossTransactions }

// Run writes the configuration. If it fails, it leaves every file as it was.
func Run(ctx context.Context, o Options) (*Result, error) {
	p, err := newPlan(o)
	if err != nil {
		return nil, err
	}
	defer p.files.discard()
	for _, s := range p.sides() {
		for name, content := range s.Secrets {
			if _, err := p.files.add(s.role+"-"+name, content); err != nil {
				return nil, err
			}
		}
	}
	// A mistake in the flags or files is named before any cluster is asked.
	if _, _, err := p.render(); err != nil {
		return nil, err
	}
	if err := p.survey(ctx); err != nil {
		return nil, err
	}
	c, text, err := p.render()
	if err != nil {
		return nil, err
	}
	if p.sites != nil {
		if err := p.balancers(c); err != nil {
			return nil, err
		}
	}
	r := &Result{Mirror: p.mirror.Name, Front: p.Address, OneWay: p.OneWay, Sites: p.sites}
	for i, s := range p.sides() {
		r.Clusters[i], err = p.report(ctx, s)
		if err != nil {
			return nil, err
		}
	}
	if err := p.files.commit(text); err != nil {
		return nil, err
	}
	if len(p.files.names) > 0 {
		r.Secrets = p.files.dir
	}
	r.Notes = slices.Concat(p.notes, p.selectionNotes(), p.listenerNotes(c))
	r.Commands = p.commands
	for _, s := range p.sides() {
		if s.EncodingWarning != "" {
			r.Notes = append(r.Notes, s.EncodingWarning)
		}
		for _, note := range s.Warnings {
			r.Notes = append(r.Notes, fmt.Sprintf("For %s: %s", s.called(), note))
		}
	}
	return r, nil
}

func (p *plan) sides() []*side { return []*side{p.src, p.dst} }

// called names a cluster in a sentence.
func (s *side) called() string { return "cluster " + s.name }

func newPlan(o Options) (*plan, error) {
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
	f, err := read(o)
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
	return &plan{
		Options:  o,
		files:    files,
		mirror:   f.Mirror,
		sites:    sites,
		noACLs:   f.NoACLs,
		bothWays: f.BothWays,
		notes:    f.Warnings,
		src:      &side{Cluster: f.Source, role: "source", name: names[0]},
		dst:      &side{Cluster: f.Destination, role: "destination", name: names[1]},
	}, nil
}

func read(o Options) (f *clientfile.Flow, err error) {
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

// render returns the configuration as far as it is known, and its text. It loads the text again, so that a file is only
// written if Lockstep takes it.
func (p *plan) render() (*config.Config, string, error) {
	c := config.Default()
	var err error
	c.Listeners, err = p.listeners()
	if err != nil {
		return nil, "", err
	}
	c.Admin, err = p.admin()
	if err != nil {
		return nil, "", err
	}
	d := p.dst.LoginWithSecretsAt(filepath.Join(p.files.dir, "destination-"))
	m := &p.mirror
	m.Source = p.src.LoginWithSecretsAt(filepath.Join(p.files.dir, "source-"))
	m.Topics.OnExclude = config.OnExcludeHold
	m.SameOffsets.Enabled = !p.Standby                 // a migration ends without Lockstep, and this can't be switched on later
	if p.src.enforced && p.dst.enforced && !p.noACLs { // a switch is refused while the destination lacks the clients' rules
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
		c.Limits.DrainDelay = config.Duration(2 * time.Second) // two of the balancer's checks
	}
	text, err := p.text(&c)
	if err != nil {
		return nil, "", err
	}
	loaded, err := config.Parse([]byte(text))
	if err != nil {
		return nil, "", fmt.Errorf("the settings don't make a valid configuration: %s", lineRE.ReplaceAllString(err.Error(), ""))
	}
	return loaded, text, nil
}

// needs returns the rights of a cluster's user.
func (p *plan) needs(s *side) []rights.Grant {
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
