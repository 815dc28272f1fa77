package cli

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/url"
	"slices"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/clients/needs"
	"github.com/lockstep-kafka/lockstep/internal/control"
	"github.com/lockstep-kafka/lockstep/internal/control/admin"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
)

const (
	switchPollInterval = 50 * time.Millisecond
	// switchResponseTimeout is how long the instance may fail to respond before `lockstep switch` reports that the outcome is unknown.
	switchResponseTimeout = 15 * time.Second
	// switchRetryLimit limits how long `lockstep switch` retries a switch that is refused for a temporary reason.
	switchRetryLimit = 2 * time.Minute
	// clientCheckTimeout limits how long `lockstep switch` waits after a switch to see whether the new cluster accepts the clients.
	clientCheckTimeout = 3 * time.Second
)

// switchFlags holds the flags of `lockstep switch`, which moves a front's running clients to the other cluster. Its methods validate the
// flags and run the command.
type switchFlags struct {
	to                adminFlags
	req               switchover.Request
	maxPause, timeout time.Duration
	check, json, lost bool
	tryLogins         bool
}

func switchCommand() *cobra.Command {
	v := &switchFlags{}
	cmd := &cobra.Command{
		Use:   "switch",
		Short: "Move running clients to the other cluster",
		Example: `  lockstep switch --to standby --check
  lockstep switch --to standby
  lockstep switch --to standby --lost
  lockstep switch --to new --mirror billing`,
		Long: `Move the running clients to the cluster that --to names. They keep their address and need no restart. They wait while
Lockstep mirrors the last records and group offsets.

With --lost, it fails over without the other cluster. At a terminal it asks first if that cluster still answers.

Partitions that are about to be MIRRORING by themselves, as after a switch, get up to two minutes for that.
Then new transactions wait while the open ones end. That may take as long as --max-pause, too.

If a step fails or the wait exceeds --max-pause, the switch is given up and the clients go on where they were. Ctrl-C
does the same until the decision is written. --check changes nothing, and says whether a switch would work now.

Exit codes: 0 switched or ready, 1 refused, given up or not ready, 2 wrong usage, 3 the outcome is not known.`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return v.run(cmd) },
	}
	v.to.register(cmd)
	f := cmd.Flags()
	f.StringVar(&v.req.To, "to", "", "the cluster that the clients go to")
	f.BoolVar(&v.lost, "lost", false, "the other cluster is gone: go on without it, and without the records that were not mirrored")
	f.StringVarP(&v.req.Mirror, "mirror", "m", "", "move only the clients of this wave or mirror")
	f.BoolVar(&v.check, "check", false, "only say whether the switch would work now")
	f.BoolVar(&v.tryLogins, "try-logins", false,
		"with --check: close one connection of each user and library, and try its next login at the other cluster")
	f.BoolVar(&v.req.Back, "back", false, "the same as --to source")
	f.BoolVar(&v.req.SourceLost, "source-lost", false, "the same as --to destination --lost")
	f.BoolVar(&v.req.DestinationLost, "destination-lost", false,
		"the same as --to source --lost; without clusters, it opens the front of one instance that has started while the destination is down")
	f.BoolVar(&v.req.Force, "force", false,
		"go on despite writers past the front, groups that are not in step, and most checks that say no")
	f.BoolVar(&v.req.AbortTransactions, "abort-transactions", false,
		"go on without the transactions that are still open after 5 s, or after a shorter --max-pause")
	f.BoolVar(&v.req.DiscardLocal, "discard-local", false,
		"go back to a read_only cluster without the records that were written on the other one")
	f.DurationVar(&v.maxPause, "max-pause", switchover.DefaultMaxPause, "give up when clients have waited this long; --lost ignores it")
	f.DurationVar(&v.timeout, "timeout", 10*time.Minute, "how long to wait for the outcome; the attempt goes on afterwards")
	jsonFlag(cmd, &v.json)
	wideFlag(cmd)
	return cmd
}

// translateFlags translates --to and --lost into the fields of the request. For `--to source` and `--to destination`, it uses only the
// fields that instances of every release understand.
func (v *switchFlags) translateFlags() error {
	r := &v.req
	// --back, --source-lost and --destination-lost are older flags than --to. Each of them implies where the clients go, and so could
	// contradict --to.
	namesDirection := r.Back || r.SourceLost || r.DestinationLost
	switch {
	case r.To != "" && namesDirection:
		return errors.New("--to says where the clients go: " +
			"leave out --back, --source-lost and --destination-lost, and add --lost if the other cluster is gone")
	case r.To == "" && v.lost:
		return problem.Errorf("say with --to which cluster is left: %s names the clusters", problem.Run("status"))
	case r.To == epoch.SideSource.String():
		r.To = ""
		r.Back = !v.lost
		r.DestinationLost = v.lost
	case r.To == epoch.SideDestination.String():
		r.To = ""
		r.SourceLost = v.lost
	case r.To != "":
		r.SourceLost = v.lost
	}
	return nil
}

func (v *switchFlags) validate() error {
	if err := v.translateFlags(); err != nil {
		return err
	}
	switch {
	case v.req.Mirror == "" && v.req.To == "":
		return problem.Errorf("name the mirror with --mirror, or a cluster with --to: %s shows them", problem.Run("status"))
	case v.req.Back && v.req.SourceLost:
		return errors.New("clients can't go back to a lost source: give either --back or --source-lost")
	case v.req.DestinationLost && v.check:
		return errors.New("nothing can be checked without the destination: leave out --check")
	case v.tryLogins && !v.check:
		return errors.New("--try-logins needs --check")
	case v.req.DiscardLocal && !v.req.Back && v.req.To == "":
		// --discard-local applies only to a switch back. It is accepted with any --to, because only the instance knows whether a switch to
		// that cluster leads back.
		return errors.New("--discard-local needs --back, or --to with the cluster that the clients came from")
	case v.maxPause < time.Millisecond:
		return errors.New("--max-pause must be at least 1ms")
	case v.timeout <= 0:
		return errors.New("--timeout must be positive")
	}
	return nil
}

func (v *switchFlags) run(cmd *cobra.Command) error {
	if err := v.validate(); err != nil {
		return &usageError{err}
	}
	c, err := v.to.client(cmd)
	if err != nil {
		return err
	}
	if v.check {
		return v.runCheck(cmd, c)
	}
	if err := v.confirmLost(cmd, c); err != nil {
		return err
	}
	v.req.By = userAtHost()
	v.req.MaxPauseMillis = v.maxPause.Milliseconds()
	a := &switchAttempt{cmd: cmd, client: c, req: v.req}
	// Ctrl-C doesn't cancel the requests, because only their responses show which cluster the clients end up on.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(cmd.Context()), v.timeout)
	defer cancel()
	if err := a.beginWithRetries(ctx, min(v.timeout/2, switchRetryLimit)); err != nil {
		return err
	}
	invocationOf(cmd.Context()).direction = a.report.Direction
	err = a.awaitOutcome(ctx)
	if err == nil {
		a.awaitClientLogins(ctx)
	}
	switch {
	case v.json:
		err = errors.Join(err, printJSON(cmd.OutOrStdout(), a.report))
	case err == nil:
		err = printSwitchReport(cmd, &a.report, v.req.SourceLost || v.req.DestinationLost)
	}
	if err == nil && a.report.Outcome != switchover.Switched {
		return &reportedError{code: exitFailed}
	}
	return err
}

func (v *switchFlags) runCheck(cmd *cobra.Command, c *admin.Client) error {
	query := url.Values{"mirror": {v.req.Mirror}, "max_pause_ms": {strconv.FormatInt(v.maxPause.Milliseconds(), 10)}}
	if v.req.To != "" {
		query.Set("to", v.req.To)
	}
	for name, set := range map[string]bool{"back": v.req.Back, "source_lost": v.req.SourceLost, "discard_local": v.req.DiscardLocal} {
		if set {
			query.Set(name, "true")
		}
	}
	var check switchover.Check
	var err error
	v.req.MaxPauseMillis = v.maxPause.Milliseconds()
	if v.tryLogins {
		fmt.Fprintln(cmd.ErrOrStderr(), "Waiting for the clients to log in again, for up to 20 s")
		err = c.Post(cmd.Context(), switchover.PathLogins, v.req, &check)
	} else {
		err = c.Get(cmd.Context(), switchover.PathCheck, query, &check)
	}
	switch {
	case err != nil:
	case v.json:
		err = printJSON(cmd.OutOrStdout(), check)
	default:
		invocationOf(cmd.Context()).direction = check.Direction
		err = printSwitchCheck(cmd, &check)
	}
	if err == nil && !check.Ready {
		return &reportedError{code: exitFailed}
	}
	return err
}

// switchAttempt is the state that `lockstep switch` keeps for one attempt at a switch. It starts the attempt through the admin API, polls
// until the attempt has an outcome, and prints the progress.
type switchAttempt struct {
	cmd       *cobra.Command
	client    *admin.Client
	req       switchover.Request
	report    switchover.Report // the instance's latest report on the attempt
	cancelled bool              // the instance has accepted the request to cancel the attempt
	lastLine  string            // the progress line that was printed last
}

// beginWithRetries requests the switch, and retries while the switch is refused for a temporary reason. When limit has passed or the user
// presses Ctrl-C, it gives up, and a.report contains the last refusal.
func (a *switchAttempt) beginWithRetries(ctx context.Context, limit time.Duration) error {
	for began := time.Now(); ; a.report = (switchover.Report{}) {
		err := a.begin(ctx)
		// A gate may refuse the switch for a temporary reason, such as partitions that are about to be MIRRORING. Retry only if every
		// reason for the refusal is either temporary or overruled by --force.
		refusedForNow := err == nil && a.report.Outcome == switchover.Refused && a.report.Check.RefusedTransiently(a.req.Force)
		if !refusedForNow || time.Since(began) >= limit {
			return err
		}
		a.show("Waiting, because " + a.report.Why)
		if !backoff.Sleep(a.cmd.Context(), switchPollInterval) {
			return nil
		}
	}
}

func (a *switchAttempt) begin(ctx context.Context) error {
	if err := a.cmd.Context().Err(); err != nil {
		return err
	}
	err := a.client.Post(ctx, switchover.PathSwitch, a.req, &a.report)
	if op, ok := errors.AsType[*net.OpError](err); ok && op.Op == "dial" {
		return err
	}
	if _, refused := errors.AsType[*control.Error](err); err != nil && !refused {
		return a.reportUnknownOutcome(err) // the instance may have received the request and begun the switch
	}
	return err
}

func (a *switchAttempt) awaitOutcome(ctx context.Context) error {
	for lastResponse := time.Now(); a.report.Outcome == switchover.Running; {
		a.showProgress()
		if !backoff.Sleep(ctx, switchPollInterval) {
			return a.reportUnknownOutcome(errors.New("it was still under way when --timeout ran out"))
		}
		switch next, err := a.fetchReport(ctx); {
		case err == nil && next.Attempt == a.report.Attempt:
			a.report = next
			lastResponse = time.Now()
		case err == nil && next.Attempt > a.report.Attempt:
			return a.reportUnknownOutcome(errors.New("another attempt has begun since"))
		case err != nil && time.Since(lastResponse) >= switchResponseTimeout:
			return a.reportUnknownOutcome(err)
		}
	}
	if a.cmd.Context().Err() != nil && a.report.Outcome == switchover.Switched {
		fmt.Fprintln(a.cmd.ErrOrStderr(), "The interrupt came too late: the switch had been decided.")
	}
	return nil
}

// awaitClientLogins refreshes the report for a few seconds after a switch, so that the report lists the clients that the new cluster
// refuses.
func (a *switchAttempt) awaitClientLogins(ctx context.Context) {
	// refusalsExpected is true if a gate predicted that the new cluster would refuse some clients, and the switch went ahead anyway.
	refusalsExpected := a.report.Check != nil && slices.ContainsFunc(a.report.Check.Gates, func(g switchover.Gate) bool {
		return g.Level == switchover.No && needs.IsGate(g.Name)
	})
	ctx, cancel := context.WithTimeout(ctx, clientCheckTimeout)
	defer cancel()
	r := &a.report
	// AwaitedLogins counts the clients' logins that were in use before the switch. A login is no longer counted once the new cluster has
	// accepted or refused it.
	for r.Outcome == switchover.Switched && (r.AwaitedLogins > 0 || refusalsExpected) {
		if !backoff.Sleep(a.cmd.Context(), 4*switchPollInterval) {
			return
		}
		a.show("Looking whether the clients work")
		next, err := a.fetchReport(ctx)
		if err != nil || next.Attempt != r.Attempt {
			return
		}
		r.RefusedClients = next.RefusedClients
		r.AwaitedLogins = next.AwaitedLogins
	}
}

// fetchReport fetches the latest report on the switch from the instance. If the user has pressed Ctrl-C, fetchReport first requests that
// the attempt be cancelled.
func (a *switchAttempt) fetchReport(ctx context.Context) (r switchover.Report, err error) {
	ctx, cancel := context.WithTimeout(ctx, switchResponseTimeout)
	defer cancel()
	if a.cmd.Context().Err() != nil && !a.cancelled {
		err = a.client.Post(ctx, switchover.PathCancel, switchover.CancelRequest{
			Mirror:  a.report.Mirror,
			Attempt: a.report.Attempt,
			To:      a.report.To,
			By:      a.req.By,
		}, &r)
		a.cancelled = err == nil
		if a.cancelled {
			return r, nil
		}
	}
	err = a.client.Get(ctx, switchover.PathSwitch, url.Values{"mirror": {a.report.Mirror}, "to": {a.report.To}}, &r)
	return r, err
}

func (a *switchAttempt) showProgress() {
	line := describeSwitchStep(a.report.CurrentStep)
	if a.report.Why != "" {
		line += ": " + a.report.Why
	}
	if a.cmd.Context().Err() != nil {
		line += " (interrupted, giving up)"
	}
	a.show(line)
}

func (a *switchAttempt) show(line string) {
	if line != a.lastLine {
		a.lastLine = line
		fmt.Fprintln(a.cmd.ErrOrStderr(), printable(withFlags(a.cmd, problem.Text{Words: line, Commands: a.report.Commands})))
	}
}

func (a *switchAttempt) reportUnknownOutcome(why error) error {
	text := problem.Say("lockstep: the outcome of the switch is not known: %v. %s at any instance tells where the clients are.",
		why, problem.Run("status"))
	fmt.Fprintln(a.cmd.ErrOrStderr(), printable(withFlags(a.cmd, text)))
	return &reportedError{code: exitTimedOut}
}
