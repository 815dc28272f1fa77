package setup

import (
	"fmt"
	"net"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"text/template"

	"github.com/lockstep-kafka/lockstep/internal/config"
)

// Site is a group of machines at one location that run Lockstep instances, as given to `lockstep init --hosts`. Each site gets its own
// configuration file for the load balancer HAProxy.
type Site struct {
	Name     string // the name of the cluster at this site; "" if all instances run at one location
	Hosts    []string
	Balancer string // the path of the site's HAProxy configuration
}

var hostRE = regexp.MustCompile(`^\w[\w.-]*$`)

// parseHosts parses the values of --hosts. Each value is a comma-separated list of machines, optionally preceded by a cluster's name and
// "=".
func parseHosts(values []string, names [2]string) ([]Site, error) {
	at := map[string][]string{}
	seen := map[string]bool{}
	for _, value := range values {
		name, list, named := strings.Cut(value, "=")
		if !named {
			name, list = "", value
		} else if !slices.Contains(names[:], name) {
			return nil, fmt.Errorf("--hosts %q: there is no cluster %q, so write %s= or %s= before the machines",
				value, name, names[0], names[1])
		}
		for host := range strings.SplitSeq(list, ",") {
			host = strings.TrimSpace(host)
			switch {
			case net.ParseIP(host).IsUnspecified(), net.ParseIP(host) == nil && !hostRE.MatchString(host):
				return nil, fmt.Errorf("--hosts %q: %q is not a machine's name or address without a port", value, host)
			case seen[strings.ToLower(host)]:
				return nil, fmt.Errorf("--hosts names %s twice, but a machine has the ports of only one instance", host)
			}
			at[name] = append(at[name], host)
			seen[strings.ToLower(host)] = true
		}
	}
	switch {
	case len(at) == 0:
		return nil, nil
	case len(at) == 1 && at[""] != nil:
		return []Site{{Hosts: at[""]}}, nil
	case len(at) == 2 && at[""] == nil:
		return []Site{{Name: names[0], Hosts: at[names[0]]}, {Name: names[1], Hosts: at[names[1]]}}, nil
	}
	return nil, fmt.Errorf("give --hosts %s=… and --hosts %s=…, because each cluster needs instances next to it. "+
		"If both are at one site, name the machines without a cluster", names[0], names[1])
}

// haproxyTemplate is the template of a site's HAProxy configuration. It has no section "global", so that HAProxy can load it after a Linux
// distribution's own configuration file.
const haproxyTemplate = `# HAProxy for Lockstep's clients{{with .Site}}, at the site of cluster {{.}}{{end}}. Run it on a machine without Lockstep,
# and let {{.Host}} lead there. It works alone, or as a second -f after the file with your global settings.

defaults
  mode tcp
  log global
  option dontlog-normal
  # Lockstep ends idle connections itself, after ten minutes.
  timeout client 15m
  timeout server 15m
  # If an instance takes no connection, the next one is tried at once.
  timeout connect 2s
  retries 3
  option redispatch 1
{{if .Named}}
# HAProxy asks the system for a name only at its start. So each name has a second server, which follows the DNS.
# The first one stays, because the DNS may fail, or not know a short name or one of /etc/hosts.
resolvers lockstep
  parse-resolv-conf
{{end}}
listen lockstep
{{- range .Binds}}
  bind {{.}}
{{- end}}
  balance leastconn
  # While no instance is ready, new connections are reset. After an orderly close, some clients would give their records up.
  tcp-request connection reject if { nbsrv(lockstep) eq 0 }
  # An instance that is shutting down gets no new clients, and ends its connections in order.
  option httpchk GET /readyz?ending=404
  http-check disable-on-404
  # One that is dead, hung or not ready loses its connections after two checks. Clients would otherwise wait a minute for it.
  timeout check 2s
  default-server check port {{.Health}} inter 1s fastinter 500ms downinter 500ms fall 2 rise 2 on-marked-down shutdown-sessions
  # Lockstep learns each client's address, and HAProxy starts even if a lost site has taken its names along.
  default-server send-proxy-v2 init-addr libc,none
{{- range .Near}}
  server {{.}} {{server .}}{{if $.Far}} on-marked-up shutdown-backup-sessions{{end}}
{{- if named .}}
  server {{.}}:dns {{server .}} {{$.Follow}}{{if $.Far}} on-marked-up shutdown-backup-sessions{{end}}
{{- end}}
{{- end}}
{{- with .Far}}
  # The other site has clients only while no instance here is ready.
  option allbackups
{{- range .}}
  server {{.}} {{server .}} backup
{{- if named .}}
  server {{.}}:dns {{server .}} {{$.Follow}} backup
{{- end}}
{{- end}}
{{- end}}
`

// addBalancerConfigs adds an HAProxy configuration for each site to the files that will be written.
func (p *draft) addBalancerConfigs(c *config.Config) error {
	l := c.Listeners[0]
	_, port, _ := net.SplitHostPort(l.Address)
	_, health, _ := net.SplitHostPort(c.Admin.HealthAddress)
	bind := anyHost(l.AdvertisedHost)
	if loopback(l.AdvertisedHost) {
		bind = l.AdvertisedHost
	}
	named := func(host string) bool { return net.ParseIP(host) == nil }
	// In HAProxy, the server port +0 means the same port to which the client has connected.
	text := template.Must(template.New("").Funcs(template.FuncMap{
		"named":  named,
		"server": func(host string) string { return net.JoinHostPort(host, "+0") },
	}).Parse(haproxyTemplate))
	for i := range p.sites {
		site := &p.sites[i]
		far := []string(nil)
		name := "haproxy.cfg"
		if site.Name != "" {
			name = "haproxy-" + site.Name + ".cfg"
			far = p.sites[1-i].Hosts
		}
		var b strings.Builder
		err := text.Execute(&b, map[string]any{
			"Site":   site.Name,
			"Host":   l.AdvertisedHost,
			"Health": health,
			"Near":   site.Hosts,
			"Far":    far,
			"Named":  slices.ContainsFunc(slices.Concat(site.Hosts, far), named),
			"Follow": "resolvers lockstep resolve-prefer ipv4 resolve-opts allow-dup-ip init-addr none",
			"Binds":  []string{net.JoinHostPort(bind, port), net.JoinHostPort(bind, l.BrokerPorts.String())},
		})
		if err == nil {
			site.Balancer, err = p.files.addPlain(name, b.String())
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// healthAddress returns the address for the load balancers' health checks. It is on all interfaces, at the port after the admin API's port.
func (p *draft) healthAddress() (string, error) {
	_, text, _ := net.SplitHostPort(p.Admin)
	port, err := strconv.ParseUint(text, 10, 16)
	if err != nil || port == 0 || port == 65535 {
		return "", fmt.Errorf("--admin-address %q leaves no port for the balancers' checks, which use the next one", p.Admin)
	}
	return net.JoinHostPort(anyHost(p.sites[0].Hosts[0]), strconv.Itoa(int(port)+1)), nil
}
