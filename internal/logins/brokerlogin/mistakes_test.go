package brokerlogin

import (
	"crypto/tls"
	"encoding/binary"
	"io"
	"net"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/config/tlsconf/tlstest"
	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/network"
)

// readAll takes what has come, because a connection that is closed with bytes unread is reset.
func readAll(c net.Conn) []byte {
	b := make([]byte, 1<<16)
	n, _ := c.Read(b) // the client's error tells what went wrong
	return b[:n]
}

// demandSASL responds to ApiVersions, and closes at the next request.
func demandSASL(c net.Conn) {
	q := readAll(c)
	if len(q) < 12 {
		return
	}
	r := &kmsg.ApiVersionsResponse{Version: int16(binary.BigEndian.Uint16(q[6:]))}
	kversion.Stable().EachMaxKeyVersion(func(key, newest int16) {
		r.ApiKeys = append(r.ApiKeys, kmsg.ApiVersionsResponseApiKey{ApiKey: key, MaxVersion: newest})
	})
	body := r.AppendTo(q[8:12:12]) // behind the correlation id
	_, _ = c.Write(append(binary.BigEndian.AppendUint32(nil, uint32(len(body))), body...))
	readAll(c)
}

func TestAClosedConnectionGetsNoHintThatTheFileRulesOut(t *testing.T) {
	ca := tlstest.NewCA(t)
	cert, err := tls.LoadX509KeyPair(ca.Files(t, t.TempDir(), "broker", "broker", "127.0.0.1"))
	require.NoError(t, err)
	closes := func(c net.Conn) { readAll(c) }
	resets := func(c net.Conn) { _, _ = io.ReadFull(c, make([]byte, 4)) }
	alerts := func(c net.Conn) {
		readAll(c)
		_, _ = c.Write([]byte{0x15, 3, 3, 0, 2, 2, 80})
	}
	secured := func(c net.Conn) { demandSASL(tls.Server(c, &tls.Config{Certificates: []tls.Certificate{cert}})) }
	for name, c := range map[string]struct {
		tls         bool
		broker      func(net.Conn)
		says, never string
	}{
		"TLS at a plain port":     {true, closes, "that port speaks no TLS", "wants"},
		"that, with a reset":      {true, resets, "that port speaks no TLS", "wants"},
		"no TLS at a TLS port":    {false, closes, "wants TLS", "SASL"},
		"that, with an alert":     {false, alerts, "wants TLS, so set tls.enabled to true", "SASL"},
		"no login at a SASL port": {false, demandSASL, "wants a SASL login", "TLS"},
		"that, with TLS":          {true, secured, "wants a SASL login", "TLS"},
	} {
		t.Run(name, func(t *testing.T) {
			ln, err := net.Listen("tcp", "127.0.0.1:0")
			require.NoError(t, err)
			var wg sync.WaitGroup
			defer wg.Wait()
			defer ln.Close()
			wg.Go(func() {
				for conn, err := ln.Accept(); err == nil; conn, err = ln.Accept() {
					c.broker(conn)
					_ = conn.Close()
				}
			})
			sec, err := NewSecurity("source", config.TLS{Enabled: c.tls, InsecureSkipVerify: c.tls}, config.SASL{})
			require.NoError(t, err)
			cl, err := kgo.NewClient(append(Options(network.Of(t.Context()), []string{ln.Addr().String()}, sec), kgo.RequestRetries(0))...)
			require.NoError(t, err)
			defer cl.Close()
			err = kconn.ExplainClientError(cl, cl.Ping(t.Context()))
			require.True(t, kconn.IsConnection(err), err)
			require.ErrorContains(t, err, c.says)
			require.NotContains(t, err.Error(), c.never)
		})
	}
}
