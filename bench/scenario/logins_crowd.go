package scenario

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"sync"
	"time"

	"github.com/lockstep-kafka/lockstep/bench/lab"
	"github.com/lockstep-kafka/lockstep/bench/measure"
	"github.com/lockstep-kafka/lockstep/bench/peer"
	"github.com/lockstep-kafka/lockstep/bench/raw"
	"github.com/lockstep-kafka/lockstep/bench/report"
	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/protocol"
)

const (
	crowdSize     = 2000
	bystanderPace = 10 * time.Millisecond
	endpointHangs = 5 * time.Second // Lockstep gives up after 10 s
	crowdLimit    = 2 * time.Minute // for a turn
)

// loginCrowd asks whether many logins at once hold another client up.
func loginCrowd(l *lab.Lab) *Scenario {
	s := &Scenario{
		Scenario: report.Scenario{
			Name: "logins-crowd", Title: "2,000 logins at once",
			About: "At each front of the scenario \"Swapped logins\", 2,000 connections of one user arrive at once. " +
				"Each makes a TLS handshake, a SCRAM login and a Metadata request, and stays open. " +
				"It waits 30 s for its login, and tries again a second after a failure. " +
				"This crowd is a process under `nice`, so full cores slow it down, and it derives SCRAM's keys once. " +
				"Another client is logged in already, and has a request due every 10 ms on each of two connections. " +
				"The broker answers one (Metadata), and the front itself the other (ApiVersions of an unknown version). " +
				"A request that falls due during a wait counts until the end of that wait. " +
				"In the second case, the crowd is another user, whose login at the broker is OAUTHBEARER. " +
				"Its token endpoint, a mock, hangs for the first 5 s. " +
				"A front that passes logins asks no endpoint, so that case has no peer.",
			Metrics: []string{"broker_p50_ms", "broker_max_ms", "front_max_ms", "served_s", "tried_again"},
			Ratios:  []string{"broker_max_ms", "front_max_ms", "served_s"},
		},
		Rounds: report.PublishedRounds,
	}
	return atBothFronts(l, s, func(ctx context.Context, front *peer.Lockstep, user string, round int) ([]report.Sample, error) {
		ctx, cancel := context.WithTimeout(ctx, crowdLimit)
		defer cancel()
		v, err := besideCrowd(ctx, l, front.Addr, user, user, func() {})
		if err != nil {
			return nil, err
		}
		samples := []report.Sample{{Case: report.CrowdWithSCRAM, Values: v}}
		if user != lab.SwappedUser {
			return samples, nil
		}
		// A user of an earlier round would still have its token.
		v, err = besideHangingCrowd(ctx, l, front, fmt.Sprint("token", round))
		if err != nil {
			return samples, err
		}
		return append(samples, report.Sample{Case: report.EndpointHangs, Values: v}), nil
	})
}

// besideHangingCrowd is besideCrowd for a new user, whose token endpoint hangs at first.
func besideHangingCrowd(ctx context.Context, l *lab.Lab, front *peer.Lockstep, user string) (map[string]float64, error) {
	hanging, answer := context.WithCancel(ctx)
	endpoint := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		<-hanging.Done()
		w.Header().Set("Content-Type", "application/json")
		fmt.Fprintf(w, `{"access_token":%q,"token_type":"bearer","expires_in":3600}`, testkafka.Token(user, time.Hour))
	}))
	defer endpoint.Close()
	defer answer()
	if err := front.SetTokenUser(ctx, user, endpoint.URL); err != nil {
		return nil, err
	}
	return besideCrowd(ctx, l, front.Addr, lab.SwappedUser, user, func() { time.AfterFunc(endpointHangs, answer) })
}

// besideCrowd measures the waits of a client in this process until a crowd in another is served.
func besideCrowd(ctx context.Context, l *lab.Lab, addr, user, crowdUser string, arrives func()) (map[string]float64, error) {
	login, err := l.Login(user)
	if err != nil {
		return nil, err
	}
	broker, front := &bystander{ask: raw.AskBroker}, &bystander{ask: askFront}
	for _, b := range []*bystander{broker, front} {
		b.conn, err = login.Dial(ctx, addr)
		if err != nil {
			return nil, err
		}
		defer func() { _ = b.conn.Close() }()
		if err := raw.AskBroker(ctx, b.conn); err != nil { // only now does a front that swaps log in at the broker
			return nil, err
		}
	}
	// The broker may still be closing the connections of the crowd before.
	if err := lab.Sleep(ctx, time.Second); err != nil {
		return nil, err
	}
	crowd, err := peer.StartCrowd(l, addr, crowdUser, l.Count(crowdSize, 20))
	if err != nil {
		return nil, err
	}
	defer crowd.End()
	var asking sync.WaitGroup
	over := make(chan struct{})
	for _, b := range []*bystander{broker, front} {
		asking.Go(func() { b.err = b.keepAsking(ctx, over) })
	}
	seconds, again, err := crowd.Served(ctx, arrives)
	close(over)
	asking.Wait()
	if again > 0 {
		l.Logf("the crowd's last failures:\n%s", crowd.Tail())
	}
	return map[string]float64{
		"broker_p50_ms": broker.waits.Quantile(0.5), "broker_max_ms": broker.waits.Max(), "front_max_ms": front.waits.Max(),
		"served_s": seconds, "tried_again": again,
	}, errors.Join(err, broker.err, front.err)
}

// bystander is a connection of the client that is logged in already.
type bystander struct {
	conn  *kconn.Conn
	ask   func(context.Context, *kconn.Conn) error
	waits *measure.Latency
	err   error
}

// keepAsking returns only with its last answer, whose wait may be the longest.
func (b *bystander) keepAsking(ctx context.Context, over <-chan struct{}) error {
	b.waits = measure.NewLatency()
	for due := time.Tick(bystanderPace); ; {
		asked := time.Now()
		if err := b.ask(ctx, b.conn); err != nil {
			return fmt.Errorf("the other client: %w", err)
		}
		// If a long wait counted only once, the median would be that of the quiet moments.
		for wait := time.Since(asked); wait > 0; wait -= bystanderPace {
			b.waits.Record(wait)
		}
		select {
		case <-due:
		case <-over:
			return nil
		}
	}
}

// askFront makes a request that a front answers without the broker.
func askFront(ctx context.Context, c *kconn.Conn) error {
	const unknownVersion = 99
	answer, err := c.RoundTripRaw(ctx, protocol.KeyApiVersions, unknownVersion, nil, 0)
	if err == nil {
		answer.Release()
	}
	return err
}
