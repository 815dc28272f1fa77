package e2e

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/test/await"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
)

// frontListener holds the mirror name and the ports of a front that is configured as an instance's second listener, as older forms of the
// configuration file require. The front passes clients to the mirror's source until the switch. Its first port is the bootstrap port, and
// the broker with id n gets the (2+n)-th port.
type frontListener struct {
	mirror string
	ports  *testkafka.Ports
}

// AddFront adds a front for a mirror to the configurations that are written from now on.
func (l *Lockstep) AddFront(mirror string) {
	l.t.Helper()
	ports, err := testkafka.ReservePorts(16)
	if err != nil {
		l.t.Fatal(err)
	}
	l.t.Cleanup(ports.Release)
	l.front = &frontListener{mirror: mirror, ports: ports}
}

// listeners returns the "listeners" block of the configuration file, without a final newline.
func (l *Lockstep) listeners() string {
	text := fmt.Sprintf("listeners:\n  - address: %s\n    broker_ports: %d-%d", l.Bootstrap(), l.ports.First+2, l.ports.First+15)
	if f := l.front; f != nil {
		text += fmt.Sprintf("\n  - address: %s\n    broker_ports: %d-%d\n    cutover: %s",
			l.Front(), f.ports.First+1, f.ports.First+15, f.mirror)
	}
	if l.setup.CloseAtSwitch {
		text += "\n    close_at_switch: true"
	}
	return text
}

// Front is the front's bootstrap address.
func (l *Lockstep) Front() string {
	if l.hasClustersKey() {
		return l.Bootstrap()
	}
	return l.front.ports.Addr(0)
}

// SourceAdmin returns the source_admin line with this instance's admin address. Another installation's mirror needs the line to switch
// clients back to this instance's cluster.
func (l *Lockstep) SourceAdmin() string {
	return fmt.Sprintf("source_admin: {address: %q}", l.ports.Addr(1))
}

// TrySwitch runs `lockstep switch`, and returns the output and the exit code. With an older form of the configuration file, TrySwitch
// switches the front's mirror. Unless flags has its own --max-pause, the allowed pause is long enough for a loaded machine.
func (l *Lockstep) TrySwitch(ctx context.Context, flags ...string) (out string, code int) {
	l.t.Helper()
	args := []string{"switch", "--max-pause", "60s"}
	if !l.hasClustersKey() {
		args = append(args, "--mirror", l.front.mirror)
	}
	return l.CLI(ctx, append(args, flags...)...)
}

// WaitSwitchable waits until `lockstep switch --check` succeeds.
func (l *Lockstep) WaitSwitchable(ctx context.Context, flags ...string) {
	l.t.Helper()
	limit, cancel := context.WithTimeout(ctx, waitLimit)
	defer cancel()
	// Each check starts a process and queries both clusters, so the pauses between checks grow.
	for pauses := backoff.New(200*time.Millisecond, 3*time.Second); ; {
		if _, code := l.TrySwitch(ctx, append([]string{"--check"}, flags...)...); code == 0 {
			return
		}
		if !pauses.Sleep(limit) {
			l.t.Fatalf("lockstep switch --check %s still says no", strings.Join(flags, " "))
		}
	}
}

// Switch waits until the switch is possible, makes it, and returns its report. The switch has to succeed.
func (l *Lockstep) Switch(ctx context.Context, flags ...string) string {
	l.t.Helper()
	for try := 1; ; try++ {
		l.WaitSwitchable(ctx, flags...)
		out, code := l.TrySwitch(ctx, flags...)
		if code == 0 {
			return out
		}
		// The switch checks its gates again, and on a loaded machine a broker may respond too late. A refused switch has changed nothing,
		// so it can be retried.
		if try == 3 || !strings.Contains(out, "Refused: ") {
			l.t.Fatalf("lockstep switch %s: exit code %d", strings.Join(flags, " "), code)
		}
	}
}

// MoveAhead moves the wave of [Setup.Ahead] to the standby.
func (l *Lockstep) MoveAhead(ctx context.Context) {
	l.t.Helper()
	l.Switch(ctx, "--mirror", "ahead", "--to", Standby)
}

// FailOver moves the clients to the cluster named to, as if the other cluster were lost.
func (l *Lockstep) FailOver(ctx context.Context, to string) {
	l.t.Helper()
	l.Verb(ctx, nil, "switch", "--to", to, "--lost")
}

// FailBack makes the former source copy from the other cluster after a failover. Like an operator, FailBack first waits until the verdict
// calls for a failback.
func (l *Lockstep) FailBack(ctx context.Context) {
	l.t.Helper()
	l.wait(ctx, func(ctx context.Context) error {
		_, body, err := l.Get(ctx, "/v1/verdict")
		return errors.Join(err, await.Unless(strings.Contains(body, "only after a failback"), "status asks for no failback: %s", body))
	})
	l.Verb(ctx, nil, "failback", "--all", "--timeout", "3m")
}
