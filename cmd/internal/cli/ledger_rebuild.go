package cli

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/ledger/restore"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/mirror"
)

const rebuildLong = `Bring lost partitions back from their logs, which it reads whole. The headers of mirrored batches, and what each
failover has left in the log, tell the offsets and leader epochs. Where they prove nothing, the partition is named and stays
refused. Without a selection it takes all lost topics, and --mirror says to which mirror they belong. Instances may run.

Prefer lockstep ledger import, because a log doesn't say what a failed-over topic shares with its source, which topic id its
clients saw, or that it was detached.

Exit codes: 0 done, 1 failed or some partitions are left, 2 wrong usage.`

func ledgerRebuildCommand() *cobra.Command {
	var d partitionFlags
	var asIs, asJSON bool
	var clientsOn string
	cmd := &cobra.Command{Use: "rebuild", Short: "Bring lost partitions back from their logs", Long: rebuildLong, Args: cobra.NoArgs}
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		if asIs && !d.hasSelection() {
			return &usageError{errors.New("--as-is needs --topic, --regex or --all")}
		}
		if !slices.Contains([]string{"", "source", "destination"}, clientsOn) {
			return &usageError{errors.New("--clients-on takes source or destination")}
		}
		ctx := cmd.Context()
		return withRestoreDestination(ctx, &d, func(c *config.Config, s restore.Destination) error {
			topics, err := lostTopicOrigins(ctx, c, &d, s.View)
			if err != nil {
				return err
			}
			result, err := s.Rebuild(ctx, topics, asIs)
			if err != nil {
				return err
			}
			clients, err := clientLocations(c, s.View, result, clientsOn)
			if err == nil {
				err = s.Store(ctx, result, clients)
			}
			if err != nil {
				return err
			}
			done := []string{
				"Restart the clients of these topics, because the topic id that they see may have changed",
				"Compare PAUSED topics with their source by lockstep verify, and then let them go on by lockstep resume",
				"A failback of STOPPED topics needs --discard-local, and copies them whole",
			}
			if asIs {
				done = []string{"Their clients now get the brokers' offsets"}
			}
			return printRestored(cmd, asJSON, result.Outcomes, done,
				problem.Say("Keep their topics, which may hold the only copy. Import an export if there is one. "+
					"Otherwise --as-is serves them with the brokers' offsets, and their consumers must be set anew."))
		})
	}
	configFlag(cmd, &d.config)
	d.sel.register(cmd, true)
	jsonFlag(cmd, &asJSON)
	wideFlag(cmd)
	cmd.Flags().BoolVar(&asIs, "as-is", false,
		"read nothing, and serve the lost partitions with the brokers' offsets; right for topics that were detached")
	cmd.Flags().StringVar(&clientsOn, "clients-on", "",
		"source or destination: the cluster that the fronts showed; needed if a mirror with a front may have been switched")
	cmd.MarkFlagsMutuallyExclusive("topic", "regex", "all")
	return cmd
}

// lostTopicOrigins returns the selected lost topics, each with its mirror and source. A topic is lost if Lockstep has mirrored it, but the
// ledger no longer has its state. A topic's mirror is the mirror given with --mirror, or else the only mirror whose configuration selects
// the topic.
func lostTopicOrigins(ctx context.Context, c *config.Config, d *partitionFlags, view *ledger.View) (map[string]restore.TopicOrigin, error) {
	out := map[string]restore.TopicOrigin{}
	matches := map[string]int{}
	for topic := range view.Topics() {
		if view.Lost(topic) && d.selectsTopic(topic) {
			out[topic] = restore.TopicOrigin{Mirror: d.sel.Mirror}
		}
	}
	for _, topic := range d.sel.Topics {
		if !view.HasTopic(topic) {
			return nil, fmt.Errorf("topic %q shows no sign of a lost ledger, so only an import can bring it back", topic)
		}
	}
	for i := range c.Mirrors {
		m := &c.Mirrors[i]
		if len(out) == 0 {
			// No lost topic is selected, so no source has to be contacted.
			continue
		}
		if d.sel.Mirror != "" && d.sel.Mirror != m.Name {
			// --mirror selects a different mirror.
			continue
		}
		filter, err := mirror.NewTopicFilter(m.Topics.Include, m.Topics.Exclude)
		if err != nil {
			return nil, err
		}
		source := sourceMetadata(ctx, c, m)
		for topic := range out {
			if d.sel.Mirror == "" && !filter.Match(topic) {
				continue
			}
			out[topic] = restore.TopicOrigin{Mirror: m.Name, Cluster: source.Cluster, TopicID: ledger.ID(source.Topics[topic].ID)}
			matches[topic]++
			if matches[topic] > 1 {
				out[topic] = restore.TopicOrigin{}
			}
		}
	}
	return out, nil
}

// sourceMetadata returns the metadata of a mirror's source, or empty metadata if the source doesn't respond. Like a failover, a rebuild
// must work without the source.
func sourceMetadata(ctx context.Context, c *config.Config, m *config.Mirror) (md kadm.Metadata) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	if opts, err := sourceOptions(ctx, c, m); err == nil {
		if cl, err := kgo.NewClient(opts...); err == nil {
			defer cl.Close()
			p, _ := ask.All(ctx, cl)
			md = p.Metadata
		}
	}
	return md
}

// clientLocations determines which cluster the clients of each front use, if the ledger has lost that information. The result is keyed by
// the name of the front's mirror.
//
// clientsOn is the value of --clients-on, and decides if it is set. Without it, the clients are taken to be on the source if every rebuilt
// partition was still being mirrored. Otherwise clientLocations fails.
func clientLocations(c *config.Config, view *ledger.View, result *restore.RebuildResult, clientsOn string) (map[string]epoch.Side, error) {
	out := map[string]epoch.Side{}
	mirrored := !slices.ContainsFunc(result.Outcomes, func(o restore.Outcome) bool {
		return o.State == "" || o.State == epoch.StateStopped
	})
	for _, l := range c.Listeners {
		switch {
		case l.FrontMirror == "":
			// This listener is not a front, so its clients always use the destination.
		case c.TwoWay():
			// Both clusters have a ledger, and the other cluster's ledger still says which cluster the clients use.
		case view.ClientLocation(l.FrontMirror).Known:
			// This ledger still says which cluster the clients use, and a guess must not overwrite that.
		case len(result.Outcomes) == 0:
			// The rebuild has found no partition to restore.
		case clientsOn == "" && !mirrored:
			return nil, fmt.Errorf("only the ledger knew which cluster the front of mirror %q showed: "+
				"say it with --clients-on source or --clients-on destination", l.FrontMirror)
		case clientsOn == epoch.SideDestination.String():
			out[l.FrontMirror] = epoch.SideDestination
		default:
			out[l.FrontMirror] = epoch.SideSource
		}
	}
	return out, nil
}
