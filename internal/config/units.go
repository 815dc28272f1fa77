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

// Bytes is a size: a whole number of bytes, or with KiB, MiB, GiB.
type Bytes int64

// Duration is a time span as Go writes it (500ms, 10s, 1h30m), or whole days (7d).
type Duration time.Duration

// PortRange is FIRST-LAST, both included.
type PortRange struct{ First, Last int }

// Acks is how many replicas confirm a mirrored batch.
type Acks string

// The two settings of acks.
const (
	AcksAll    Acks = "all"
	AcksLeader Acks = "leader"
)

var units = []struct {
	suffix string
	factor int64
}{{"GiB", 1 << 30}, {"MiB", 1 << 20}, {"KiB", 1 << 10}}

// sizeRE allows no fraction of three digits, because 1.000 may mean a thousand.
var sizeRE = regexp.MustCompile(`^\+?(\d+(?:\.\d\d?)?)\s*(?:([kmg])(i?)(b?)|b?)$`)

// parse takes GB for a power of ten, and GiB, Gi and Java's g for a power of two.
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

// String writes the size with the largest unit that divides it.
func (b Bytes) String() string {
	for _, u := range units {
		if b != 0 && int64(b)%u.factor == 0 {
			return strconv.FormatInt(int64(b)/u.factor, 10) + u.suffix
		}
	}
	return strconv.FormatInt(int64(b), 10)
}

// Set parses a size. With Type, it lets Bytes serve as a command-line flag.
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

// String leaves out the zero tail that time.Duration writes (1h0m0s).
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

// Port is the port of broker id, false when the range has none for it.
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

// ProxyProtocol is whether clients' connections begin with a PROXY header.
type ProxyProtocol string

// ClientAuth is whether clients must show a certificate.
type ClientAuth string

// TLSVersion is a version of TLS.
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
	return word(t, p, ProxyOff, ProxyAllowed, ProxyRequired)
}

func (a *ClientAuth) parse(t string) error {
	return word(t, a, ClientAuthNone, ClientAuthOptional, ClientAuthRequired)
}

func (v *TLSVersion) parse(t string) error {
	return word(strings.TrimPrefix(strings.TrimSpace(t), "TLSv"), v, TLS12, TLS13)
}

// word stores text if it is one of the allowed words, in any case.
func word[T ~string](text string, to *T, all ...T) error {
	i := slices.IndexFunc(all, func(w T) bool { return strings.EqualFold(string(w), strings.TrimSpace(text)) })
	if i < 0 {
		return fmt.Errorf("%q is none of %v", strings.TrimSpace(text), all)
	}
	*to = all[i]
	return nil
}

// OnExclude says what happens to a mirrored topic that becomes excluded.
type OnExclude string

// The settings of topics.on_exclude.
const (
	OnExcludeFailover OnExclude = "failover"
	OnExcludeHold     OnExclude = "hold"
)

func (o *OnExclude) parse(t string) error {
	if word(t, o, "stop") == nil { // its name up to release 0.3
		t = string(OnExcludeFailover)
	}
	return word(t, o, OnExcludeFailover, OnExcludeHold)
}

// SourceIDs says which topics clients see under the source's topic id.
type SourceIDs string

// The settings of topics.source_ids.
const (
	SourceIDsNew SourceIDs = "new"
	SourceIDsAll SourceIDs = "all"
)

func (s *SourceIDs) parse(t string) error {
	return word(t, s, SourceIDsNew, SourceIDsAll)
}

// CopyQuotas says when client quotas are copied.
type CopyQuotas string

// The settings of copy_quotas.
const (
	CopyQuotasWithACLs CopyQuotas = "with_acls"
	CopyQuotasAlways   CopyQuotas = "always"
	CopyQuotasNever    CopyQuotas = "never"
)

func (q *CopyQuotas) parse(t string) error {
	return word(t, q, CopyQuotasWithACLs, CopyQuotasAlways, CopyQuotasNever)
}

// CopiesQuotas reports whether the mirror changes the destination's quotas.
func (m *Mirror) CopiesQuotas() bool {
	switch m.CopyQuotas {
	case CopyQuotasAlways:
		return true
	case CopyQuotasNever:
		return false
	}
	// With with_acls, quotas are copied if ACLs are. A dry run copies neither.
	return m.ACLs.Enabled && !m.ACLs.DryRun
}
