package tlsconf

import "crypto/tls"

// Protection is the security level of a connection to a broker: plaintext, TLS without verifying the broker's certificate, or TLS with
// verification. It shows how safe it is to send a secret over the connection.
type Protection int

// These are the security levels, from the weakest to the strongest.
const (
	Plaintext Protection = iota
	Encrypted
	Verified
)

// ProtectionOf returns the security level of a connection to addr. The function settings returns the cluster's TLS settings, and is nil if
// the cluster uses plaintext.
func ProtectionOf(settings func(addr string) *tls.Config, addr string) Protection {
	if settings == nil {
		return Plaintext
	}
	if cfg := settings(addr); cfg.InsecureSkipVerify && cfg.VerifyConnection == nil {
		return Encrypted
	}
	return Verified
}
