package peer

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/lockstep-kafka/lockstep/bench/lab"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
)

// Lockstep is a running instance.
type Lockstep struct {
	*Process
	Addr     string // bootstrap address of its listener
	Admin    string // host:port
	Config   string // its file
	users    string // its users file, if it swaps logins
	password string // the file with every user's password
	ports    *testkafka.Ports
	lab      *lab.Lab
	options  LockstepOptions
}

// LockstepOptions are what a scenario wants; the rest are defaults.
//
// The file has the key clusters, as `lockstep init --standby` writes it. It calls the source near and the destination far.
// The instance stands at far, where it makes the copy, and its listener shows the source until a switch.
type LockstepOptions struct {
	Topics  []string // mirrored; empty: the proxy alone, with the one cluster that a migration leaves in the file
	Source  string   // where the source is reached; empty: directly
	Dest    string   // the same for the destination
	Extra   string   // lines for the mirror, as "groups: {interval: 5s}"
	Profile string   // name for a CPU profile, if profiles are wanted
	Near    bool     // it stands at the source's site instead
	Machine int      // tells the instances of a site apart; one that starts again on a machine has the same id
	Closes  bool     // its listener has close_at_switch

	ClientsLogIn bool // Source has TLS and SCRAM, and the listener has TLS
	Swaps        bool // with ClientsLogIn, the source has client_logins: swap

	// OneWay writes the older form with the key destination, whose listener shows the copy. Whoever sets it says why.
	OneWay bool
	Front  bool // with OneWay, the listener is the mirror's front instead
}

// The mirror of each form has a name of its own, because instances of both may share a ledger.
const pairedMirror, oneWayMirror = "sites", "bench"

// StartLockstep starts an instance and waits until it is ready.
func StartLockstep(ctx context.Context, l *lab.Lab, o LockstepOptions) (_ *Lockstep, err error) {
	ports, err := testkafka.ReservePorts(8)
	if err != nil {
		return nil, err
	}
	ls := &Lockstep{Addr: ports.Addr(0), Admin: ports.Addr(1), ports: ports, lab: l, options: o}
	defer func() {
		if err != nil {
			ports.Release()
		}
	}()
	login := ""
	if l.LogsIn || o.ClientsLogIn {
		ls.password, err = tempFile(l, "password-*", lab.Password)
		if err != nil {
			return nil, err
		}
		login = fmt.Sprintf(", tls: {enabled: true, ca_file: %q}, sasl: {mechanism: SCRAM-SHA-512, username: %s, password_file: %q}",
			l.Certificate(), lab.User, ls.password)
		if o.Swaps {
			ls.users, err = tempFile(l, "users-*.yaml", ls.usersText())
			if err != nil {
				return nil, err
			}
		}
	}
	reach := func(at string, c *testkafka.Cluster) string {
		if at == "" { // one of its brokers may be down
			at = strings.Join(c.Seeds(), `", "`)
		}
		keys := `bootstrap: ["` + at + `"]`
		if l.LogsIn || c == l.Source {
			keys += login
		}
		return keys
	}
	ls.Config, err = tempFile(l, "lockstep-*.yaml", ls.file(reach(o.Source, l.Source), reach(o.Dest, l.Dest)))
	if err != nil {
		return nil, err
	}
	if err := ls.serve(ctx); err != nil {
		return nil, err
	}
	return ls, nil
}

// file returns the configuration, given the keys that lead to each cluster. The mirror is last, so that Reload can add to it.
func (ls *Lockstep) file(source, dest string) string {
	o := ls.options
	listener := fmt.Sprintf(`address: %q, broker_ports: "%d-%d"`, ls.Addr, ls.ports.First+2, ls.ports.First+7)
	if o.Front {
		listener += ", switch: " + oneWayMirror
	}
	if o.Closes {
		listener += ", close_at_switch: true"
	}
	if o.ClientsLogIn {
		listener += fmt.Sprintf(", tls: {enabled: true, cert_file: %q, key_file: %q}", ls.lab.Certificate(), ls.lab.Keystore())
	}
	text := fmt.Sprintf("listeners: [{%s}]\nadmin: {address: %q}\nlog: {level: warn}\n", listener, ls.Admin)
	if o.Swaps {
		text += fmt.Sprintf("users_file: %q\n", ls.users)
		source += ", client_logins: swap"
	}
	var include []string
	for _, t := range o.Topics {
		include = append(include, strconv.Quote(regexp.QuoteMeta(t)))
	}
	topics := "include: [" + strings.Join(include, ", ") + "]"
	switch {
	case len(o.Topics) == 0:
		return text + "clusters: [{name: far, " + dest + "}]\n"
	case o.OneWay:
		text += fmt.Sprintf("destination: {%s}\nmirrors:\n  - name: %s\n    source: {%s}\n    topics: {%s}\n",
			dest, oneWayMirror, source, topics)
	default:
		site := map[bool]string{false: "far", true: "near"}[o.Near]
		text += fmt.Sprintf("clusters: [{name: near, %s}, {name: far, %s}]\ninstance: {site: %s, id: %[3]s-%d}\n",
			source, dest, site, o.Machine)
		text += fmt.Sprintf("mirrors:\n  - name: %s\n    topics: {%s, on_exclude: hold}\n", pairedMirror, topics)
	}
	text += "    acks: " + ls.lab.Acks + "\n"
	if o.Extra != "" {
		text += "    " + o.Extra + "\n"
	}
	return text
}

// KnowsClusters reports whether a build of Lockstep reads the key clusters. Releases before 0.4 don't, and they don't name
// the release that they follow either.
func KnowsClusters(ctx context.Context, program string) (bool, error) {
	out, err := exec.CommandContext(ctx, program, "version").Output()
	if err != nil {
		return false, fmt.Errorf("%s version: %w", program, err)
	}
	return bytes.Contains(out, []byte("follows release")), nil
}

// serve starts the process and waits until it is ready.
func (ls *Lockstep) serve(ctx context.Context) (err error) {
	l, o := ls.lab, ls.options
	args := []string{"serve", "--config", ls.Config}
	if o.Profile != "" {
		if path := l.Profile(o.Profile); path != "" {
			args = append(args, "--cpuprofile", path)
		}
	}
	ls.Process, err = start(l, "lockstep", l.Program("lockstep"), args...)
	if err != nil {
		return err
	}
	wait, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	for ls.get(wait, "/readyz") == "" {
		if err := ls.Ended(); err != nil {
			if o.Extra != "" && strings.Contains(err.Error(), "unknown key") {
				return fmt.Errorf("Lockstep with %q: %w in this build", o.Extra, ErrMissing)
			}
			return err
		}
		if err := lab.Sleep(wait, 20*time.Millisecond); err != nil {
			ls.Process.End()
			return fmt.Errorf("lockstep is not ready: %w\n%s", err, ls.Tail())
		}
	}
	return nil
}

// Restart ends the process in order, unless it has ended, and starts another.
func (ls *Lockstep) Restart(ctx context.Context) error {
	if ls.Alive() {
		ls.Process.End()
	}
	return ls.serve(ctx)
}

// Reload changes a key of the mirror, or changes it back, and has the instance read its file.
func (ls *Lockstep) Reload() error {
	const line = "    retry_attempts: 21\n"
	text, err := os.ReadFile(ls.Config)
	if err != nil {
		return err
	}
	text, had := bytes.CutSuffix(text, []byte(line))
	if !had {
		text = append(text, line...)
	}
	if err := os.WriteFile(ls.Config, text, 0o600); err != nil {
		return err
	}
	return ls.Signal(syscall.SIGHUP)
}

// End stops the instance and gives its ports back.
func (ls *Lockstep) End() {
	if ls.Alive() {
		ls.Process.End()
	}
	ls.ports.Release()
}

// get is the body of an answer with status 200, else "".
func (ls *Lockstep) get(ctx context.Context, path string) string {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+ls.Admin+path, nil)
	if err != nil {
		return ""
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return ""
	}
	defer func() { _ = resp.Body.Close() }()
	b, err := io.ReadAll(resp.Body)
	if err != nil || resp.StatusCode != http.StatusOK {
		return ""
	}
	return string(b) + " "
}

// Shares is how many shares of the mirrors' work this instance has.
func (ls *Lockstep) Shares(ctx context.Context) int {
	return shares(ls.get(ctx, "/metrics"))
}

func shares(metrics string) int {
	m := regexp.MustCompile(`(?m)^lockstep_ledger_partitions_owned (\d+)`).FindStringSubmatch(metrics)
	if m == nil {
		return 0
	}
	n, err := strconv.Atoi(m[1])
	if err != nil {
		return 0
	}
	return n
}

// Protects says whether zero_loss protects a topic at this moment.
func (ls *Lockstep) Protects(ctx context.Context, topic string) bool {
	return regexp.MustCompile(`(?m)^lockstep_zero_loss_protected\{.*topic="` +
		regexp.QuoteMeta(topic) + `".*\} 1`).MatchString(ls.get(ctx, "/metrics"))
}

// Mirrors says whether this instance is the one that mirrors a topic (of one
// partition).
func (ls *Lockstep) Mirrors(ctx context.Context, topic string) bool {
	return regexp.MustCompile(`(?m)^lockstep_mirror_batches_total\{.*topic="` + regexp.QuoteMeta(topic) + `".*\} [1-9]`).
		MatchString(ls.get(ctx, "/metrics"))
}

// Verify compares the copy with its source, record by record.
func (ls *Lockstep) Verify(ctx context.Context) error {
	return testkafka.Run(ctx, ls.lab.Dir, ls.lab.Program("lockstep"), "verify", "--config", ls.Config)
}
