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

// front is the second listener of an older form, which shows a mirror's source until the switch. The first port of its block is for
// bootstrap, and broker id n has the (2+n)-th.
type front struct {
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
	l.front = &front{mirror: mirror, ports: ports}
}

// listeners returns the configuration's block of that name, without a final newline.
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
	if l.paired() {
		return l.Bootstrap()
	}
	return l.front.ports.Addr(0)
}

// SourceAdmin returns the line by which another Lockstep's mirror names this one as its way back.
func (l *Lockstep) SourceAdmin() string {
	return fmt.Sprintf("source_admin: {address: %q}", l.ports.Addr(1))
}

// TrySwitch runs `lockstep switch`, in an older form for the front's mirror. Unless the flags say otherwise, the pause may be
// as long as a loaded machine needs.
func (l *Lockstep) TrySwitch(ctx context.Context, flags ...string) (out string, code int) {
	l.t.Helper()
	args := []string{"switch", "--max-pause", "60s"}
	if !l.paired() {
		args = append(args, "--mirror", l.front.mirror)
	}
	return l.CLI(ctx, append(args, flags...)...)
}

// WaitSwitchable waits until `lockstep switch --check` says yes.
func (l *Lockstep) WaitSwitchable(ctx context.Context, flags ...string) {
	l.t.Helper()
	limit, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	// Each check starts a process and asks both clusters, so the pauses grow.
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
		// The switch asks the gates again, and on a loaded machine a broker may answer too late. That changes nothing.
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

// FailOver moves the clients to a cluster as if the other one were lost.
func (l *Lockstep) FailOver(ctx context.Context, to string) {
	l.t.Helper()
	l.Verb(ctx, nil, "switch", "--to", to, "--lost")
}

// FailBack lets the cluster that a failover has left follow the other one. Like an operator, it waits until status asks for that.
func (l *Lockstep) FailBack(ctx context.Context) {
	l.t.Helper()
	l.wait(ctx, func(ctx context.Context) error {
		_, body, err := l.Get(ctx, "/v1/verdict")
		return errors.Join(err, await.Unless(strings.Contains(body, "only after a failback"), "status asks for no failback: %s", body))
	})
	l.Verb(ctx, nil, "failback", "--all", "--timeout", "3m")
}
