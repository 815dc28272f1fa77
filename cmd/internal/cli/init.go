package cli

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/lockstep-kafka/lockstep/cmd/internal/verbs/rights"
	"github.com/lockstep-kafka/lockstep/cmd/internal/verbs/setup"
	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

func initCommand() *cobra.Command {
	var o setup.Options
	var repeated []string
	cmd := &cobra.Command{
		Use:   "init",
		Short: "Write a first configuration from addresses or client files",
		Long: `Connect to two clusters and write a configuration for a migration or, with --standby, for disaster recovery. It names them
old and new, or primary and standby, and mirrors from the one that has the clients to the other. All instances run the same file.
With --hosts, a configuration for HAProxy is written beside it, or one for each site.

Describe each cluster with a broker's host:port, or with a file that you already have: a client.properties, a kcat
configuration or a JAAS file. Repeat the flag to combine them. Or give MirrorMaker 2's file with --mm2; if it has
several flows, --source and --destination choose one by its aliases. Each file may have at most 1 MiB.

Passwords and keys that stand in those files go into a folder beside the configuration, which only you can read.
The command prints the kafka-acls.sh commands for the rights that are missing, and names each setting that it can't
carry over. It changes nothing on the clusters, and replaces no file without --force.`,
		Example: `  lockstep init --source old:9092 --destination new:9092
  lockstep init --source old.properties --destination new.properties
  lockstep init --source old:9093 --source login.conf --destination new.conf
  lockstep init --mm2 mm2.properties --standby --address kafka.example:9092 \
    --hosts primary=p1,p2 --hosts standby=s1,s2`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			switch {
			case o.MirrorMaker == "" && (len(o.Source) == 0 || len(o.Destination) == 0):
				return &usageError{errors.New("give --source and --destination, each as host:port or as a client's file; or give --mm2")}
			case o.ZeroLossTransactions && len(o.ZeroLoss) > 0:
				return &usageError{errors.New("--zero-loss-transactions protects all topics: leave --zero-loss out")}
			case o.OneWay && o.Protects():
				return &usageError{errors.New("--zero-loss needs both directions: leave --one-way out")}
			case o.MirrorMaker != "" && max(len(o.Source), len(o.Destination)) > 1:
				return &usageError{errors.New("with --mm2, --source and --destination each take one alias")}
			}
			o.KeyFile = cmp.Or(o.KeyFile, o.CertFile)
			if o.CertFile == "" && o.KeyFile != "" {
				return &usageError{errors.New("--key-file needs --cert-file")}
			}
			r, err := setup.Run(cmd.Context(), o)
			if err != nil {
				return err
			}
			r.Notes = append(repeated, r.Notes...)
			return printSetup(cmd, o, r)
		},
	}
	configFlag(cmd, &o.Path)
	f := cmd.Flags()
	f.StringArrayVar(&o.Source, "source", nil, "the cluster that clients use now: host:port, or a client's file")
	f.StringArrayVar(&o.Destination, "destination", nil, "the cluster to mirror into: host:port, or a client's file")
	f.StringVar(&o.MirrorMaker, "mm2", "", "the properties of MirrorMaker 2, or a MirrorSourceConnector's as properties or JSON")
	f.BoolVar(&o.Standby, "standby", false, "write the file for disaster recovery, and ask for the rights of a drill too")
	f.BoolVar(&o.OneWay, "one-way", false,
		"only read the source, which then needs fewer rights and may be older than Kafka 2.8; nothing is mirrored back")
	f.StringArrayVar(&o.Hosts, "hosts", nil,
		"the machines that will run Lockstep, as a,b; at two sites, repeat it as CLUSTER=a,b for those next to each cluster")
	f.StringArrayVar(&o.Topics, "topics", nil,
		"a regular expression for the topics to mirror; may be repeated (default: all, or those of --mm2)")
	f.StringArrayVar(&o.ZeroLoss, "zero-loss", nil,
		"a regular expression for topics whose clients wait for both clusters, "+
			"so that a lost site takes no acknowledged record along; may be repeated")
	f.BoolVar(&o.ZeroLossTransactions, "zero-loss-transactions", false,
		"protect all topics in that way, and keep each transaction whole with its offsets, so that exactly-once applications stay exact")
	f.StringVar(&o.Address, "address", "127.0.0.1:19092",
		"host:port under which clients will reach Lockstep; ports above it are used too, on all interfaces unless it is loopback")
	f.StringVar(&o.Admin, "admin-address", config.Default().Admin.Address, "host:port of the status page and the admin API")
	f.StringVar(&o.CertFile, "cert-file", "",
		"PEM certificate for Lockstep's listeners (default: a self-signed one, if a cluster uses TLS)")
	f.StringVar(&o.KeyFile, "key-file", "", "its key, unless that is in the same file")
	f.BoolVar(&o.Offline, "offline", false, "connect to no cluster, and print the commands for all rights")
	f.BoolVar(&o.Force, "force", false, "replace the configuration and the files beside it")
	f.VisitAll(func(flag *pflag.Flag) {
		if flag.Value.Type() == "string" {
			flag.Value = &singleValue{flag.Value, flag, &repeated}
		}
	})
	return cmd
}

// singleValue wraps a string flag of `lockstep init`, and records a warning if the flag is given twice with different values. Only the last
// value is used, which could surprise the user, because other flags of init can be repeated.
type singleValue struct {
	pflag.Value
	flag     *pflag.Flag
	warnings *[]string
}

func (v *singleValue) Set(s string) error {
	if v.flag.Changed && s != v.String() {
		*v.warnings = append(*v.warnings, fmt.Sprintf("--%s takes one value, so %q is ignored", v.flag.Name, v.String()))
	}
	return v.Value.Set(s)
}

func printSetup(cmd *cobra.Command, o setup.Options, r *setup.Result) error {
	purpose := "a migration"
	page := "docs/migration.md"
	if o.Standby {
		purpose = "disaster recovery"
		page = "docs/standby.md"
	}
	a := newOutput(cmd, "Wrote %s for %s.", printableName(o.Path), purpose)
	if r.Secrets != "" {
		a.printf("Its secrets are in %s, which only you can read.", printableName(r.Secrets))
	}
	for _, c := range r.Clusters {
		if c.Brokers != nil && len(c.Commands) == 0 {
			a.entry(iconGood, fmt.Sprintf("Lockstep reaches %s, with %s", c.Called, plural.Of(len(c.Brokers), "broker")))
		}
	}
	a.commands.Add(r.Commands...)
	for _, note := range r.Notes {
		a.entry(iconWarning, note)
	}
	if o.Standby && !r.OneWay && !o.Protects() {
		a.printf("A lost site takes its last records along. Add --zero-loss for topics that must lose none, " +
			"or --zero-loss-transactions for exactly-once applications: docs/how-to/zero-loss.md has the price.")
	}
	granting := false
	for _, c := range r.Clusters {
		if len(c.Commands) == 0 {
			continue
		}
		granting = true
		a.blankLine()
		how := "Grant them"
		if file := rights.AdminFile(c.Role); slices.Contains(strings.Fields(c.Commands[0]), file) {
			how += ", with an administrator's login in " + file
		}
		if c.User == rights.UnknownUser {
			how += ", and the login's principal in place of " + c.User
		}
		if o.Offline {
			a.printf("If %s has an authorizer, Lockstep needs rights there. %s:", c.Called, how)
		} else {
			a.entry(iconBad, fmt.Sprintf("Lockstep reaches %s, but lacks rights there. %s", c.Called, how))
		}
		// The commands are printed without a "$" prompt, so that the user can paste all of them at once.
		a.text.WriteString("  " + strings.Join(c.Commands, "\n  ") + "\n")
	}
	a.blankLine()
	if granting {
		a.printf("If the brokers have allow.everyone.if.no.acl.found=true, the first rule for a name shuts all other users out of it.")
		a.blankLine()
	}
	if r.OneWay {
		a.printf("Lockstep only reads %s, and mirrors nothing back to it: docs/how-to/read-only.md has the limits.", r.Clusters[0].Called)
	}
	addStartInstructions(a, r, o.Standby)
	a.printf("Then ask for its status. Clients can move to %s, as %s describes.", r.Front, page)
	a.command(problem.Run("status"))
	return a.flush()
}

func addStartInstructions(a *textOutput, r *setup.Result, standby bool) {
	serve := func(variable string) {
		a.command(append(strings.Fields(variable), wording(a.cmd).Command(problem.Run("serve"))...))
	}
	switch {
	case r.Sites != nil:
		a.printf("Next, copy the configuration and the files that it names to the same paths on every machine.")
	case standby && !r.OneWay:
		a.printf("Next, copy the configuration and the files that it names to each site, and start Lockstep with that site's name.")
		serve("LOCKSTEP_SITE=primary")
		serve("LOCKSTEP_SITE=standby")
	default:
		a.printf("Next, start Lockstep.")
		serve("")
	}
	for _, site := range r.Sites {
		a.printf("Start Lockstep on %s, and HAProxy on a machine beside them.", strings.Join(site.Hosts, ", "))
		if site.Name != "" {
			serve("LOCKSTEP_SITE=" + site.Name)
		} else {
			serve("")
		}
		a.command(problem.Tool("haproxy -f", site.Balancer))
	}
}
