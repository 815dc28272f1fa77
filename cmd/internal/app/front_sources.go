package app

import (
	"cmp"
	"crypto/tls"
	"errors"
	"fmt"
	"reflect"
	"sync/atomic"

	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/config/tlsconf"
	"github.com/lockstep-kafka/lockstep/internal/logins/brokerlogin"
	"github.com/lockstep-kafka/lockstep/internal/network"
	"github.com/lockstep-kafka/lockstep/proxy"
)

// frontSource is the way from a front to its mirror's source. It is a [tlsconf.Reloader] for whichever files that way
// uses at present, because the set of watchers is fixed at the start.
type frontSource struct {
	net    network.Net
	mirror string
	config config.Source
	files  atomic.Pointer[[]*tlsconf.Client]
}

func (f *frontSource) Description() string { return "source of mirror " + f.mirror + ", for its front" }

func (f *frontSource) Reload() (changed bool, err error) {
	for _, c := range *f.files.Load() {
		one, failed := c.Reload()
		changed = changed || one
		err = errors.Join(err, failed)
	}
	return changed, err
}

func (f *frontSource) LoadError() (err error) {
	for _, c := range *f.files.Load() {
		err = cmp.Or(err, c.LoadError())
	}
	return err
}

// frontSources returns the sources of the mirrors that have a front.
func (a *app) frontSources(c *config.Config) (map[string]proxy.Source, error) {
	sources := map[string]proxy.Source{}
	for i := range c.Listeners {
		m := c.FrontOf(&c.Listeners[i])
		if m == nil || sources[m.Name].Bootstrap != nil {
			continue
		}
		f := &frontSource{net: a.process.net, mirror: m.Name}
		if err := f.take(c, m, func(s proxy.Source) error { sources[m.Name] = s; return nil }); err != nil {
			return nil, fmt.Errorf("front of mirror %s: %w", m.Name, err)
		}
		a.tls = append(a.tls, f)
	}
	return sources, nil
}

// reloadFronts gives each front its mirror's source, if a reload has changed that.
func (a *app) reloadFronts(c *config.Config) error {
	var errs error
	for _, r := range a.tls {
		f, ok := r.(*frontSource)
		if !ok {
			continue
		}
		m := c.FrontOf(&config.Listener{FrontMirror: f.mirror})
		if m == nil || reflect.DeepEqual(m.Source, f.config) {
			continue
		}
		if err := f.take(c, m, a.proxy.Front(f.mirror).SetSource); err != nil {
			errs = errors.Join(errs, fmt.Errorf("front of mirror %s: %w", m.Name, err))
		}
	}
	return errs
}

// take reads the files of a mirror's source and hands the result to use. Clients' connections never carry Lockstep's
// own certificate or login (W14).
func (f *frontSource) take(c *config.Config, m *config.Mirror, use func(proxy.Source) error) error {
	opts, own, err := brokerlogin.Source(f.net, m.Source)
	if err != nil {
		return err
	}
	s := proxy.Source{Bootstrap: m.Source.Bootstrap, ClientOptions: opts, ListenerTLS: map[string]func(string) *tls.Config{}}
	var files []*tlsconf.Client
	if own.TLS != nil {
		files = append(files, own.TLS)
		for _, l := range c.Listeners {
			if l.FrontMirror != m.Name {
				continue
			}
			theirs, err := m.Source.TLS.ForClients("source, for clients of "+l.Address, l.BrokerCertificate, own.TLS)
			if err != nil {
				return err
			}
			files = append(files, theirs)
			s.ListenerTLS[l.Address] = theirs.Config
		}
	}
	if err := use(s); err != nil {
		return err
	}
	f.config = m.Source
	f.files.Store(&files)
	return nil
}
