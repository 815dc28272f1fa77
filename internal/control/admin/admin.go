// Package admin serves a running Lockstep's health, metrics and admin API over HTTP, on loopback or with a token.
package admin

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	"golang.org/x/sync/errgroup"
)

// Options configures the admin HTTP [Server]: its addresses, its tokens, and the handlers that it serves.
type Options struct {
	Address   string              // host:port
	TokenFile string              // if empty, no token is required
	Gatherer  prometheus.Gatherer // the source of /metrics
	// Ready returns nil if the instance is ready. Otherwise it returns the reason, which /readyz shows.
	Ready  func() error
	Routes map[string]http.HandlerFunc // further routes, which also require a token
	// ReadTokenFile is the file of a second token, which gives read-only access.
	ReadTokenFile string
	// HealthAddress is a second address, which serves only /livez and /readyz.
	HealthAddress string
	// Listen opens the socket. The default is net.Listen.
	Listen func(network, address string) (net.Listener, error)
}

// Server is an instance's HTTP server for health checks, metrics and the admin API. [New] opens its listener, and [Server.Run] serves
// requests.
type Server struct {
	ln     net.Listener
	srv    *http.Server
	mux    *http.ServeMux
	tokens tokenFiles
	health *Server // nil without a HealthAddress
}

// New returns a server whose listener is already open, so that an address in use causes an error at startup.
func New(o Options) (*Server, error) {
	tokens := tokenFiles{o.TokenFile, o.ReadTokenFile}
	_, _, err := tokens.read()
	if err != nil {
		return nil, err
	}
	mux := probes(o.Ready)
	s := &Server{mux: mux, tokens: tokens}
	s.Mount(Routes{
		"GET /metrics": promhttp.HandlerFor(o.Gatherer, promhttp.HandlerOpts{}).ServeHTTP,
		"GET /v1/access": func(w http.ResponseWriter, r *http.Request) {
			respond(w, map[string]bool{"may_act": tokens.accessOf(r).write}, nil)
		},
	})
	s.Mount(o.Routes)
	if o.Listen == nil {
		o.Listen = net.Listen
	}
	if err := s.listen(&o, o.Address); err != nil {
		return nil, fmt.Errorf("listen on admin.address: %w", err)
	}
	if o.HealthAddress != "" {
		s.health = &Server{mux: probes(o.Ready)}
		if err := s.health.listen(&o, o.HealthAddress); err != nil {
			return nil, errors.Join(fmt.Errorf("listen on admin.health_address: %w", err), s.ln.Close())
		}
		s.health.ln = proxyProtocolListener{s.health.ln}
	}
	return s, nil
}

func (s *Server) listen(o *Options, address string) (err error) {
	s.srv = &http.Server{
		Handler:           s.mux,
		ReadHeaderTimeout: 5 * time.Second,
		ReadTimeout:       30 * time.Second,
		WriteTimeout:      60 * time.Second,
		IdleTimeout:       60 * time.Second,
		MaxHeaderBytes:    16 << 10,
	}
	s.ln, err = o.Listen("tcp", address)
	return err
}

// Public adds a route that needs no token. The route must therefore reveal nothing about the clusters.
func (s *Server) Public(pattern string, h http.Handler) { s.mux.Handle(pattern, h) }

// Addr returns the listener's address.
func (s *Server) Addr() net.Addr { return s.ln.Addr() }

// Close closes the listener of a server whose Run is never called.
func (s *Server) Close() error {
	if s.health != nil {
		return errors.Join(s.health.Close(), s.ln.Close())
	}
	return s.ln.Close()
}

// Run serves until ctx ends, then lets open requests finish for a second.
func (s *Server) Run(ctx context.Context) error {
	g, ctx := errgroup.WithContext(ctx)
	if s.health != nil {
		g.Go(func() error { return s.health.serve(ctx) })
	}
	g.Go(func() error { return s.serve(ctx) })
	return g.Wait()
}

func (s *Server) serve(ctx context.Context) error {
	done := make(chan error, 1)
	go func() { done <- s.srv.Serve(s.ln) }()
	select {
	case err := <-done:
		return fmt.Errorf("admin server: %w", err)
	case <-ctx.Done():
	}
	end, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
	defer cancel()
	err := s.srv.Shutdown(end)
	if err != nil {
		err = s.srv.Close()
	}
	if e := <-done; e != nil && !errors.Is(e, http.ErrServerClosed) {
		return e
	}
	return err
}
