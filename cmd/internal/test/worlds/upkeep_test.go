package worlds

import (
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/cmd/internal/cli"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/world"
	"github.com/lockstep-kafka/lockstep/internal/config/tlsconf/tlstest"
	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
)

const year = 365 * day

// expectProblems waits until the instances at the given sites list exactly these problems, each written as "kind severity". It returns
// what `lockstep status` prints, and checks its exit code and the metric of the problems.
func (s *twoSites) expectProblems(sites []string, want ...string) (said string) {
	s.Helper()
	for _, site := range sites {
		var v verdict.Result
		s.await(30*time.Second, func() error {
			v = verdict.Result{}
			err := s.get(site, "/v1/verdict", &v)
			var got []string
			for _, t := range v.Troubles {
				got = append(got, t.Kind+" "+map[bool]string{true: "blocks", false: "warns"}[t.Blocks])
			}
			if err != nil || !slices.Equal(got, want) {
				return fmt.Errorf("at %s: %v: %+v: %w", site, got, v.Troubles, err)
			}
			return nil
		})
		time.Sleep(4 * time.Second) // until the other instance has read its files and reported too
		var code int
		said, code = s.try(site, "status --check")
		blocked := false
		for _, t := range v.Troubles {
			blocked = blocked || t.Blocks
			require.Regexp(s, `lockstep_failover_troubles\{kind="`+t.Kind+`"[^}]*\} [1-9]`, s.metricsAt(site))
		}
		require.Equal(s, blocked, code != 0, said)
	}
	return said
}

func (s *twoSites) metricsAt(site string) string {
	request, err := http.NewRequestWithContext(s.Context(), http.MethodGet, "http://"+instanceIP(site)+":9644/metrics", nil)
	require.NoError(s, err)
	response, err := s.Net.Host(site, "operator").Transport().RoundTrip(request)
	require.NoError(s, err)
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	require.NoError(s, err)
	return string(text)
}

func (s *twoSites) expectCheck(site string, code int, pattern string) {
	s.Helper()
	said, got := s.try(site, "check")
	require.Regexp(s, "(?s)"+pattern, said)
	require.Equal(s, code, got, said)
}

func bothSites() []string { return []string{primary, standby} }

// startBoth starts both instances with the changes that change returns for each site.
func (s *twoSites) startBoth(change func(site string, f *world.File)) {
	for _, site := range bothSites() {
		s.startAs(world.TwoSites, site, func(f *world.File) { change(site, f) })
	}
	for _, i := range s.instances {
		require.NoError(s, i.AwaitReady(20*time.Second))
	}
	s.awaitCheck(primary, standby)
}

// Only the instance at the primary has the old certificate, and the other instance must tell of it too.
func TestAListenersCertificateIsAnnouncedAndItsEndIsNotGreen(t *testing.T) {
	runTwoSites(t, func(s *twoSites) {
		ca := tlstest.NewCAValid(t, nil, -year, 9*year)
		issue := func(site string, from, until time.Duration) (cert, key string) {
			return ca.Issuing(from, until).Files(t, s.dir, site, "front", instanceIP(site))
		}
		left := map[string]time.Duration{primary: 30*day + 2*time.Minute, standby: year}
		expiry := time.Now().Add(left[primary])
		s.startBoth(func(site string, f *world.File) {
			cert, key := issue(site, -year, left[site])
			f.ListenerKeys = fmt.Sprintf(", tls: {enabled: true, cert_file: %q, key_file: %q}", cert, key)
		})
		s.expectProblems(bothSites())
		require.Contains(s, s.metricsAt(primary), fmt.Sprintf(`lockstep_certificate_expiry_timestamp_seconds{file=%q,use="listener"} %g`,
			filepath.Join(s.dir, "primary.crt"), float64(expiry.Unix())))

		time.Sleep(2 * time.Minute)
		said := s.expectProblems(bothSites(), "certificate warns")
		require.Contains(s, said, "1 instance with a certificate that expires in 29 days (at-primary)")
		s.expectCheck(primary, 0, `! .*primary\.crt"\s+expires\s+at`)

		issue(primary, -year, 20*time.Second)
		time.Sleep(21 * time.Second)
		said = s.expectProblems(bothSites(), "clients_shut_out blocks")
		require.Contains(s, said, "Clients are shut out: 1 instance with an expired certificate")
		s.expectCheck(primary, 1, `primary\.crt"\s+expired\s+at`)

		issue(primary, -time.Minute, year)
		s.expectProblems(bothSites())
		issue(primary, time.Hour, year)
		require.Contains(s, s.expectProblems(bothSites(), "clients_shut_out blocks"), "not valid yet")

		// The cluster in use knows of the certificate too.
		s.clusters[standby].Down()
		said = s.expectProblems(bothSites(), "clients_shut_out blocks", "ledger blocks")
		require.Regexp(s, "^Clients are shut out: 1 instance with .*; also cluster standby unreachable", said)
		s.clusters[standby].Up()
		issue(standby, -year, -time.Minute)
		time.Sleep(time.Minute)

		s.lose(primary)
		s.run(standby, "switch --lost --to standby")
		time.Sleep(10 * time.Second) // until the report of the lost instance is too old
		said, _ = s.try(standby, "status")
		require.Contains(s, said, "Failed over to standby, with a serious problem: 1 instance with an expired certificate")
	})
}

// brokersWithTLS makes both clusters demand Lockstep's certificate. issue replaces that certificate.
func brokersWithTLS(s *twoSites, ca *tlstest.CA, bundle []byte, brokers [2]time.Duration) (issue func(until time.Duration)) {
	authorities := filepath.Join(s.dir, "ca.crt")
	tlstest.Write(s, authorities, slices.Concat(bundle, ca.PEM))
	own, ownKey := ca.Issuing(-year, year).Files(s, s.dir, "own", "lockstep")
	s.clusterKeys = fmt.Sprintf(", tls: {enabled: true, ca_file: %q, cert_file: %q, key_file: %q}", authorities, own, ownKey)
	for i, until := range brokers {
		s.optsOf[i] = []kfake.Opt{kfake.TLS(&tls.Config{
			Certificates: []tls.Certificate{ca.Issuing(-year, until).Certificate(s, "broker", "127.0.1.1", "127.0.2.1")},
			ClientAuth:   tls.VerifyClientCertIfGiven,
			ClientCAs:    ca.Pool,
		})}
	}
	return func(until time.Duration) { ca.Issuing(-year, until).Files(s, s.dir, "own", "lockstep") }
}

func TestLockstepsOwnCertificateAndTheAuthorityInUseAreAnnounced(t *testing.T) {
	var issue func(time.Duration)
	runTwoSites(t, func(s *twoSites) {
		s.begin()
		s.expectProblems(bothSites())
		issue(10 * day)
		require.Contains(s, s.expectProblems(bothSites(), "certificate warns"), "2 instances with a certificate that expires in 9 days")
		issue(-time.Second)
		require.Contains(s, s.expectProblems(bothSites(), "certificate blocks"), "Lockstep's own certificate")
		issue(year)
		s.expectProblems(bothSites())
		time.Sleep(3 * time.Minute)
		require.Contains(s, s.expectProblems(bothSites(), "certificate warns"), "the trusted authority")
		s.expectCheck(primary, 0, `the\s+trusted\s+authority`)
	}, func(s *twoSites) {
		// Neither the expired root nor the one that lasts longer has signed the brokers' certificates.
		bundle := slices.Concat(tlstest.NewCAValid(t, nil, -9*year, -year).PEM, tlstest.NewCAValid(t, nil, -year, 9*year).PEM)
		issue = brokersWithTLS(s, tlstest.NewCAValid(t, nil, -9*year, 30*day+3*time.Minute), bundle, [2]time.Duration{year, year})
	})
}

// Lockstep's open connections go on working, so only a new connection shows that clients can't get one.
func TestABrokersExpiredCertificateIsNotGreen(t *testing.T) {
	runTwoSites(t, func(s *twoSites) {
		s.begin()
		s.expectProblems(bothSites())
		time.Sleep(2 * time.Minute)
		said, code := s.try(standby, "status --check")
		require.Regexp(s, "(?s)^Clients are shut out: .*broker 0 of cluster primary", said)
		require.Equal(s, 4, code)
	}, func(s *twoSites) {
		brokersWithTLS(s, tlstest.NewCAValid(t, nil, -year, 9*year), nil, [2]time.Duration{time.Minute, year})
	})
}

func TestAnAuthorityOfClientsThatExpiresIsNotGreen(t *testing.T) {
	runTwoSites(t, func(s *twoSites) {
		s.begin()
		require.Contains(s, s.expectProblems(bothSites(), "certificate warns"), "the authority of clients")
		time.Sleep(2 * time.Minute)
		s.expectProblems(bothSites(), "clients_shut_out blocks")

		// A restart forgets which authorities were in use, until the next client tries.
		for _, site := range bothSites() {
			require.NoError(s, s.instances[site].Stop(time.Minute))
			s.start(site)
			require.NoError(s, s.instances[site].AwaitReady(time.Minute))
		}
		require.Error(s, s.client(primary).Ping(s.Context()))
		time.Sleep(10 * time.Second)
		s.expectProblems(bothSites(), "clients_shut_out blocks")
	}, func(s *twoSites) {
		lasting, ending := tlstest.NewCAValid(t, nil, -year, 9*year), tlstest.NewCAValid(t, nil, -9*year, 2*time.Minute)
		authorities := filepath.Join(s.dir, "clients.crt")
		tlstest.Write(t, authorities, slices.Concat(lasting.PEM, ending.PEM))
		cert, key := lasting.Files(t, s.dir, "front", "front", instanceIP(primary), instanceIP(standby))
		s.listenerKeys = fmt.Sprintf(", tls: {enabled: true, cert_file: %q, key_file: %q, client_ca_file: %q, client_auth: required}",
			cert, key, authorities)
		s.clientOpts = func(site string) kgo.Opt {
			return s.dialsTLS(site, &tls.Config{RootCAs: lasting.Pool, Certificates: []tls.Certificate{ending.Certificate(t, "app")}})
		}
	})
}

// runWithBrokers is like runTwoSites, but each cluster has three brokers.
func runWithBrokers(t *testing.T, f func(*twoSites)) {
	t.Parallel()
	world.Run(t, world.Options{Main: cli.Execute}, func(w *world.World) {
		s := &twoSites{World: w, clusters: map[string]*world.Cluster{}, instances: map[string]*world.Instance{}}
		s.plan = w.Install(world.Plan{
			Names: [2]string{primary, standby}, Instances: [2][]string{{"at-" + primary}, {"at-" + standby}}, Brokers: 3,
		})
		for _, site := range s.plan.Sites {
			s.clusters[site.Name] = site.Cluster
		}
		require.NoError(w, s.clusters[primary].CreateTopic("t", 1, nil))
		f(s)
	})
}

func TestPortsForBrokersRunOut(t *testing.T) {
	for _, shape := range []world.Shape{world.TwoSites, world.ReadOnly, world.Alone} {
		t.Run(string(shape), func(t *testing.T) {
			runWithBrokers(t, func(s *twoSites) {
				sites := []string{standby}
				if shape == world.TwoSites {
					sites = bothSites()
				}
				for _, site := range sites {
					s.startAs(shape, site, func(f *world.File) {
						f.Fronts[0].Brokers = map[string]int{primary: 50, standby: 30}[site]
						f.Plain.Brokers = 50
					})
					require.NoError(s, s.instances[site].AwaitReady(20*time.Second))
				}
				join := func(cluster string, id int32) {
					require.NoError(s, s.clusters[cluster].Join(id))
					time.Sleep(6 * time.Second)
				}
				leave := func(cluster string, id int32) { require.NoError(s, s.clusters[cluster].RemoveNode(id)) }
				for _, cluster := range bothSites() {
					join(cluster, 23)
					s.expectProblems(sites)
					join(cluster, 24)
					require.Contains(s, s.expectProblems(sites, "ports warns"), "1 instance with 5 ports left for new brokers (at-standby)")
					s.expectCheck(standby, 0, `ends\s+at\s+broker\s+id\s+29`)
					leave(cluster, 24)
				}

				join(standby, 30)
				require.Contains(s, s.expectProblems(sites, "config blocks"), "Not ready to fail over")
				leave(standby, 30)
				join(primary, 30)
				require.Contains(s, s.expectProblems(sites, "clients_shut_out blocks"), "Clients are shut out: 1 instance without a port")
				s.expectCheck(standby, 1, `no\s+port\s+for\s+broker\s+id\s+30`)

				s.clusters[primary].Down()
				time.Sleep(20 * time.Second)
				said, code := s.try(standby, "status --check")
				require.Equal(s, 5, code, "the advice to fail over comes first: %s", said)
				s.run(standby, "switch --mirror dc1 --source-lost")
				s.write(s.client(standby), "after the failover")
			})
		})
	}
}

func TestBootstrapAddressesDieOut(t *testing.T) {
	runWithBrokers(t, func(s *twoSites) {
		c := s.clusters[primary]
		s.startAs(world.ReadOnly, standby, func(f *world.File) {
			f.Bootstrap = [2][]string{{c.Addr(0), c.Addr(1)}, {s.clusters[standby].Addr(0)}}
			f.Fronts[0].Brokers = 50
		})
		at := []string{standby}
		require.NoError(s, c.Join(3))
		require.NoError(s, c.Join(4))
		s.awaitCheck(standby, standby)

		require.True(s, c.Crash(0, 0))
		time.Sleep(28 * time.Minute)
		s.expectProblems(at)
		time.Sleep(5 * time.Minute)
		require.Contains(s, s.expectProblems(at, "bootstrap warns"), "no broker answers at "+c.Addr(0))
		s.expectCheck(standby, 0, `no\s+broker\s+answers\s+at\s+`+c.Addr(0))

		c.Down()
		time.Sleep(time.Minute)
		said, _ := s.try(standby, "status")
		require.NotContains(s, said, "bootstrap address")
		c.Up()
		time.Sleep(2 * time.Minute)
		s.expectProblems(at)
	})
}

func TestAFullInstanceIsNotGreen(t *testing.T) {
	runTwoSites(t, func(s *twoSites) {
		s.startBoth(func(_ string, f *world.File) { f.Lines = []string{"limits: {max_connections: 40}"} })
		var open []net.Conn
		for range 41 {
			c, err := s.Net.Host(primary, "client").DialContext(s.Context(), "tcp", instanceIP(primary)+":9092")
			require.NoError(s, err)
			open = append(open, c)
		}
		require.Contains(s, s.expectProblems(bothSites(), "clients_shut_out blocks"), "limits.max_connections")
		for _, c := range open {
			require.NoError(s, c.Close())
		}
		s.expectProblems(bothSites())
	})
}
