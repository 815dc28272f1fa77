package config

import (
	"fmt"
	"math/big"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Bytes is a size in bytes in the configuration. It is written as a whole number, or with a unit such as KiB, MiB or GiB.
type Bytes int64

// Duration is a length of time in the configuration. It is written as in Go (500ms, 10s, 1h30m), or in whole days (7d).
type Duration time.Duration

// PortRange is a range of TCP ports, in which a listener has one port for each broker id. It is written as FIRST-LAST, and includes both
// ends.
type PortRange struct{ First, Last int }

// Acks is the value of a mirror's setting acks. It says whether all in-sync replicas on the destination must acknowledge a mirrored batch,
// or only the leader.
type Acks string

// These are the values of acks.
const (
	AcksAll    Acks = "all"
	AcksLeader Acks = "leader"
)

var units = []struct {
	suffix string
	factor int64
}{{"GiB", 1 << 30}, {"MiB", 1 << 20}, {"KiB", 1 << 10}}

// sizeRE matches a size with an optional unit. It allows at most two decimal places, because 1.000 may mean a thousand.
var sizeRE = regexp.MustCompile(`^\+?(\d+(?:\.\d\d?)?)\s*(?:([kmg])(i?)(b?)|b?)$`)

// parse parses a size. Units such as GB are powers of ten. Units such as GiB, Gi and Java's g are powers of two.
func (b *Bytes) parse(t string) error {
	s := strings.TrimSpace(t)
	if m := sizeRE.FindStringSubmatch(strings.ToLower(s)); m != nil {
		size, _ := new(big.Rat).SetString(m[1])
		step := big.NewRat(1024, 1)
		if m[3] == "" && m[4] != "" {
			step = big.NewRat(1000, 1)
		}
		for range strings.Index(" kmg", m[2]) {
			size.Mul(size, step)
		}
		if n := new(big.Int).Quo(size.Num(), size.Denom()); n.BitLen() <= 62 && (size.IsInt() || m[2] != "") {
			*b = Bytes(n.Int64())
			return nil
		}
	}
	return fmt.Errorf("%q is not a size: write a number of bytes, or one with KiB, MiB or GiB", s)
}

// String formats the size in the largest unit that divides it without a remainder.
func (b Bytes) String() string {
	for _, u := range units {
		if b != 0 && int64(b)%u.factor == 0 {
			return strconv.FormatInt(int64(b)/u.factor, 10) + u.suffix
		}
	}
	return strconv.FormatInt(int64(b), 10)
}

// Set parses a size. Set and Type let Bytes serve as a command-line flag.
func (b *Bytes) Set(t string) error { return b.parse(t) }

// Type returns the name of the flag's type in help texts.
func (b *Bytes) Type() string { return "size" }

func (d *Duration) parse(t string) error {
	t = strings.TrimSpace(t)
	v, err := time.ParseDuration(t)
	if days, ok := strings.CutSuffix(t, "d"); ok {
		var n uint64
		n, err = strconv.ParseUint(days, 10, 16)
		v = time.Duration(n) * 24 * time.Hour
	}
	if err != nil || v < 0 {
		return fmt.Errorf("%q is not a time span: write 500ms, 10s, 5m, 1h or 7d", t)
	}
	*d = Duration(v)
	return nil
}

// Std converts d to a time.Duration.
func (d Duration) Std() time.Duration { return time.Duration(d) }

// String formats d without trailing zero units: 1h instead of 1h0m0s.
func (d Duration) String() string {
	s := time.Duration(d).String()
	if strings.HasSuffix(s, "m0s") {
		s = strings.TrimSuffix(s, "0s")
	}
	if strings.HasSuffix(s, "h0m") {
		s = strings.TrimSuffix(s, "0m")
	}
	return s
}

func (p *PortRange) parse(t string) error {
	t = strings.TrimSpace(t)
	a, b, ok := strings.Cut(t, "-")
	first, err1 := strconv.Atoi(a)
	last, err2 := strconv.Atoi(b)
	twoNumbers := ok && err1 == nil && err2 == nil
	ascendingPorts := first >= 1 && last <= 65535 && first <= last
	if !twoNumbers || !ascendingPorts {
		return fmt.Errorf("%q is not a port range: write FIRST-LAST, for example 19100-19149", t)
	}
	p.First = first
	p.Last = last
	return nil
}

// Port returns the port for a broker id, or false if the range has no port for that id.
func (p PortRange) Port(id int32) (int, bool) {
	if id < 0 || int64(id) > int64(p.Last-p.First) {
		return 0, false
	}
	return p.First + int(id), true
}

func (p PortRange) String() string {
	if p.First == 0 {
		return ""
	}
	return fmt.Sprintf("%d-%d", p.First, p.Last)
}

func (a *Acks) parse(t string) error {
	t = strings.TrimSpace(t)
	switch strings.ToLower(t) {
	case "all", "-1":
		*a = AcksAll
	case "leader", "1":
		*a = AcksLeader
	default:
		return fmt.Errorf("%q is not a setting of acks: write all or leader", t)
	}
	return nil
}

// ProxyProtocol is the value of a listener's setting proxy_protocol. It says whether connections may or must begin with a PROXY header, in
// which a load balancer passes on the client's address.
type ProxyProtocol string

// ClientAuth is the value of a listener's setting tls.client_auth, which says whether clients must present a TLS certificate.
type ClientAuth string

// TLSVersion is the value of the setting min_version: the lowest version of TLS that a connection may use.
type TLSVersion string

// These are the values of ProxyProtocol, ClientAuth and TLSVersion. An empty value selects the default.
const (
	ProxyOff      ProxyProtocol = "off"
	ProxyAllowed  ProxyProtocol = "allowed"
	ProxyRequired ProxyProtocol = "required"

	ClientAuthNone     ClientAuth = "none"
	ClientAuthOptional ClientAuth = "optional"
	ClientAuthRequired ClientAuth = "required"

	TLS12 TLSVersion = "1.2"
	TLS13 TLSVersion = "1.3"
)

func (p *ProxyProtocol) parse(t string) error {
	return parseEnum(t, p, ProxyOff, ProxyAllowed, ProxyRequired)
}

func (a *ClientAuth) parse(t string) error {
	return parseEnum(t, a, ClientAuthNone, ClientAuthOptional, ClientAuthRequired)
}

func (v *TLSVersion) parse(t string) error {
	return parseEnum(strings.TrimPrefix(strings.TrimSpace(t), "TLSv"), v, TLS12, TLS13)
}

// parseEnum finds text among the allowed values, ignoring case, and stores the matching value in *to.
func parseEnum[T ~string](text string, to *T, all ...T) error {
	i := slices.IndexFunc(all, func(w T) bool { return strings.EqualFold(string(w), strings.TrimSpace(text)) })
	if i < 0 {
		return fmt.Errorf("%q is none of %v", strings.TrimSpace(text), all)
	}
	*to = all[i]
	return nil
}

// OnExclude is the value of the setting topics.on_exclude. It says what happens to a mirrored topic when topics.exclude begins to match it:
// the copy is failed over, or it is no longer updated and stays read-only.
type OnExclude string

// These are the values of topics.on_exclude.
const (
	OnExcludeFailover OnExclude = "failover"
	OnExcludeHold     OnExclude = "hold"
)

func (o *OnExclude) parse(t string) error {
	if parseEnum(t, o, "stop") == nil { // Up to release 0.3, the value "failover" was called "stop".
		t = string(OnExcludeFailover)
	}
	return parseEnum(t, o, OnExcludeFailover, OnExcludeHold)
}

// SourceIDs is the value of the setting topics.source_ids. It says for which mirrored topics the proxy gives clients the source's topic id
// instead of the destination's.
type SourceIDs string

// These are the values of topics.source_ids.
const (
	SourceIDsNew SourceIDs = "new"
	SourceIDsAll SourceIDs = "all"
)

func (s *SourceIDs) parse(t string) error {
	return parseEnum(t, s, SourceIDsNew, SourceIDsAll)
}

// CopyQuotas is the value of the setting copy_quotas. It says whether a mirror copies the source's client quotas always, never, or only if
// it also copies ACLs.
type CopyQuotas string

// These are the values of copy_quotas.
const (
	CopyQuotasWithACLs CopyQuotas = "with_acls"
	CopyQuotasAlways   CopyQuotas = "always"
	CopyQuotasNever    CopyQuotas = "never"
)

func (q *CopyQuotas) parse(t string) error {
	return parseEnum(t, q, CopyQuotasWithACLs, CopyQuotasAlways, CopyQuotasNever)
}

// CopiesQuotas reports whether the mirror changes the destination's quotas.
func (m *Mirror) CopiesQuotas() bool {
	switch m.CopyQuotas {
	case CopyQuotasAlways:
		return true
	case CopyQuotasNever:
		return false
	}
	// With the value with_acls, quotas are copied only if ACLs are copied. A dry run copies neither.
	return m.ACLs.Enabled && !m.ACLs.DryRun
}
