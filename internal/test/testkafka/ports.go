package testkafka

import (
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
)

// Ports are reserved in blocks below the ephemeral range. Inside that range, an outgoing connection (even one in TIME_WAIT) sometimes
// occupies the port that a broker needs.
//
// A block belongs to the process that holds the flock on the block's lock file, so parallel test binaries never use the same ports. The
// kernel releases the lock when the process dies.
const (
	portBlock = 16
	portFirst = 20000
	portLast  = 32000
)

// Ports is a reserved block of consecutive TCP ports on 127.0.0.1, on which a test's servers can listen. No other test process uses the
// block.
type Ports struct {
	// First is the lowest port of the block.
	First int
	lock  *os.File
	once  sync.Once
}

// ReservePorts reserves a block of n ≤ 16 consecutive ports, until Release is called or this process ends.
func ReservePorts(n int) (*Ports, error) {
	if n < 1 || n > portBlock {
		return nil, fmt.Errorf("testkafka: %d ports: between 1 and %d can be reserved", n, portBlock)
	}
	dir := filepath.Join(os.TempDir(), "lockstep-ports-"+strconv.Itoa(os.Getuid()))
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return nil, fmt.Errorf("testkafka: folder for port locks: %w", err)
	}
	last := portLast
	if low := ephemeralLow(); low > 0 && low < last {
		last = low
	}
	first := portFirst
	if last < first+10*portBlock {
		first = 10000
	}
	blocks := (last - first) / portBlock
	// The search begins at a block that depends on the process id, so that two processes seldom try the same block.
	for i := range blocks {
		base := first + (os.Getpid()*7+i)%blocks*portBlock
		f, err := os.OpenFile(filepath.Join(dir, strconv.Itoa(base)), os.O_CREATE|os.O_RDWR, 0o644)
		if err != nil {
			return nil, fmt.Errorf("testkafka: port lock: %w", err)
		}
		err = syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB)
		if err == nil && allFree(base, n) {
			return &Ports{First: base, lock: f}, nil
		}
		_ = f.Close()
		if err != nil && !errors.Is(err, syscall.EWOULDBLOCK) {
			return nil, fmt.Errorf("testkafka: port lock: %w", err)
		}
	}
	return nil, errors.New("testkafka: no free block of ports below the ephemeral range; are old test brokers still running?")
}

// Release frees the block. It may be called more than once.
func (p *Ports) Release() { p.once.Do(func() { _ = p.lock.Close() }) }

// Addr returns the address of the block's i-th port on 127.0.0.1.
func (p *Ports) Addr(i int) string { return "127.0.0.1:" + strconv.Itoa(p.First+i) }

func allFree(base, n int) bool {
	for i := range n {
		if !portFree(base + i) {
			return false
		}
	}
	return true
}

// portFree reports whether it is possible to listen on the port now.
func portFree(port int) bool {
	l, err := net.Listen("tcp", "127.0.0.1:"+strconv.Itoa(port))
	if err != nil {
		return false
	}
	return l.Close() == nil
}

// ephemeralLow returns the lowest port that the kernel gives to outgoing connections, or 0 if that setting can't be read.
func ephemeralLow() int {
	b, err := os.ReadFile("/proc/sys/net/ipv4/ip_local_port_range")
	if err != nil {
		return 0
	}
	f := strings.Fields(string(b))
	if len(f) != 2 {
		return 0
	}
	n, _ := strconv.Atoi(f[0])
	return n
}
