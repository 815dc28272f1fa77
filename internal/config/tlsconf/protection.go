package tlsconf

import "crypto/tls"

// Protection says how safe a secret is on a connection.
type Protection int

// These are the protections, the least first.
const (
	Plaintext Protection = iota
	Encrypted
	Verified
)

// ProtectionOf judges the settings for a cluster, which are nil for plaintext.
func ProtectionOf(settings func(addr string) *tls.Config, addr string) Protection {
	if settings == nil {
		return Plaintext
	}
	if cfg := settings(addr); cfg.InsecureSkipVerify && cfg.VerifyConnection == nil {
		return Encrypted
	}
	return Verified
}
