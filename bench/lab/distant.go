package lab

import (
	"context"
	"fmt"
	"maps"
	"net"
	"strconv"

	"github.com/lockstep-kafka/lockstep/bench/link"
	"github.com/lockstep-kafka/lockstep/internal/network/tcpwindow"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
)

// behindLink returns a listener for which the link takes the place of a relay.
func behindLink(port int) Relayed {
	return Relayed{Outer: net.JoinHostPort(link.There, strconv.Itoa(port)), Inner: net.JoinHostPort(link.Here, strconv.Itoa(port))}
}

// TunedSource returns a lab with a new source behind the link, whose send buffers the kernel sizes. The caller calls end, and not Close.
func (l *Lab) TunedSource(ctx context.Context) (_ *Lab, end func(), err error) {
	site := *l
	site.FarSource = behindLink(l.ports.First + 2)
	o := l.broker("tuned", testkafka.Listener{Name: "FAR", Listen: site.FarSource.Inner, Advertised: site.FarSource.Outer})
	o.Props[tcpwindow.Setting] = "-1"
	site.Source, err = testkafka.Up(ctx, l.Dir, o)
	if err != nil {
		return nil, nil, fmt.Errorf("start the tuned source: %w", err)
	}
	return &site, func() { remove(site.Source) }, nil
}

// ThreeReplicas returns a lab with a new destination of three brokers. The caller calls end, and not Close.
func (l *Lab) ThreeReplicas(ctx context.Context) (_ *Lab, end func(), err error) {
	return l.replicated(ctx, l.broker("replicated"))
}

const replicas = 3

func (l *Lab) replicated(ctx context.Context, o testkafka.Options) (_ *Lab, end func(), err error) {
	site := *l
	o.Brokers = replicas
	maps.Copy(o.Props, patientReplicas(o.Brokers))
	site.Dest, err = testkafka.Up(ctx, l.Dir, o)
	if err != nil {
		return nil, nil, fmt.Errorf("start the destination of three brokers: %w", err)
	}
	return &site, func() { remove(site.Dest) }, nil
}

// ListenFar is for a fake broker. It puts that behind the link, with a stock broker's send buffer.
func ListenFar(ctx context.Context) (net.Listener, error) {
	l, err := (&net.ListenConfig{}).Listen(ctx, "tcp", link.Here+":0")
	return farListener{l}, err
}

type farListener struct{ net.Listener }

func (l farListener) Addr() net.Addr {
	return &net.TCPAddr{IP: net.ParseIP(link.There), Port: l.Listener.Addr().(*net.TCPAddr).Port}
}

func (l farListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return c, c.(*net.TCPConn).SetWriteBuffer(tcpwindow.Default)
}
