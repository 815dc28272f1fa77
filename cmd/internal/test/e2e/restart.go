package e2e

import (
	"net"
	"os"
	"os/exec"
	"strconv"

	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
)

// BindSockets binds all of this instance's ports until the test ends, as a socket unit of systemd does.
func (l *Lockstep) BindSockets() (sockets []*os.File) {
	l.t.Helper()
	for i := range 16 {
		ln, err := net.Listen("tcp", l.ports.Addr(i))
		if err != nil {
			l.t.Fatal(err)
		}
		f, err := ln.(*net.TCPListener).File()
		_ = ln.Close()
		if err != nil {
			l.t.Fatal(err)
		}
		l.t.Cleanup(func() { _ = f.Close() })
		sockets = append(sockets, f)
	}
	return sockets
}

// Spawn starts `lockstep serve` with further flags, and passes it sockets as systemd does. Spawn doesn't wait until the new process is
// ready, and leaves the previous process running.
func (l *Lockstep) Spawn(sockets []*os.File, flags ...string) {
	l.t.Helper()
	cmd := exec.Command("sh", append([]string{"-c", `LISTEN_PID=$$ exec "$@"`, "sh", l.binary(), "serve", "--config", l.conf}, flags...)...)
	cmd.Env = append(os.Environ(), "GORACE=halt_on_error=1 atexit_sleep_ms=0", "LISTEN_FDS="+strconv.Itoa(len(sockets)))
	cmd.ExtraFiles = sockets
	p, err := testkafka.StartProcess(cmd, l.log)
	if err != nil {
		l.t.Fatal(err)
	}
	l.proc = p
}
