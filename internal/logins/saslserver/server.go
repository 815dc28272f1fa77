// Package saslserver responds to the frames of a client's SASL login as a broker's SaslServerAuthenticator does. It does no network I/O.
// Package users verifies the SASL messages inside the frames.
package saslserver

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/logins/users"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// MaxFrame is the size limit for a frame from a client that has not logged in yet. The limit is this high because some services use a
// signed token of a few kilobytes as the password.
const MaxFrame = 16 << 10

// IsSASL reports whether a request belongs to a login.
func IsSASL(key int16) bool {
	return key == protocol.KeySaslHandshake || key == protocol.KeySaslAuthenticate
}

// Server is the server's side of the SASL login on one client connection. It responds to SaslHandshake and SaslAuthenticate requests in a
// broker's place, so that Lockstep can verify the client itself. Only one goroutine at a time may use it.
type Server struct {
	Users *users.Files
	From  netip.Addr

	exchange   *users.SASLExchange // nil before the handshake
	headerless bool
}

// Begun reports whether the client has completed the SASL handshake. From then on, all frames of the login must be passed to
// [Server.Handle].
func (s *Server) Begun() bool { return s.exchange != nil }

// Headerless reports whether the client sends its SASL messages without a request header, as it does after version 0 of the handshake.
func (s *Server) Headerless() bool { return s.headerless }

// ChangesPassword reports whether a frame is the first SASL message of a user who has two passwords. A user has two passwords while the
// password is being changed. ChangesPassword doesn't modify the Server, and doesn't block.
func (s *Server) ChangesPassword(frame []byte) bool {
	if !s.Begun() {
		return false
	}
	if s.headerless {
		return s.exchange.ChangesPassword(string(frame))
	}
	hdr, err := protocol.ParseRequestHeader(frame)
	if err != nil || hdr.Key != protocol.KeySaslAuthenticate {
		return false
	}
	var q kmsg.SASLAuthenticateRequest
	err = protocol.DecodeBody(hdr.Version, frame[hdr.HeaderLen:], &q)
	return err == nil && s.exchange.ChangesPassword(string(q.SASLAuthBytes))
}

// Result is the outcome of handling one frame of a client's SASL login: the response to send, and the verified user or an error once the
// login has ended.
type Result struct {
	Frame []byte        // the response with its size prefix, or nil
	Body  []byte        // the response without its size prefix and header
	User  *users.Client // set when the login is complete
	// If Err is set, the connection must be closed after the response is sent. Err quotes nothing that may be a secret.
	Err error
}

var errMalformed = errors.New("a request of the client's login is malformed")

// Handle processes one frame from the client, given without its size prefix. It may block until ctx ends.
func (s *Server) Handle(ctx context.Context, frame []byte) (r Result) {
	if s.headerless {
		resp, user, err := s.exchange.Step(ctx, string(frame))
		r.User = user
		r.Err = err
		if err == nil {
			r.setResponse(nil, []byte(resp))
		}
		return r
	}
	hdr, err := protocol.ParseRequestHeader(frame)
	if api, _ := protocol.LookupAPI(hdr.Key); err != nil || hdr.Version < api.Min || hdr.Version > api.Max {
		return Result{Err: errMalformed}
	}
	var resp kmsg.Response
	body := frame[hdr.HeaderLen:]
	switch {
	case hdr.Key == protocol.KeySaslHandshake && !s.Begun():
		resp, r.Err = s.handshake(hdr.Version, body)
	case hdr.Key == protocol.KeySaslAuthenticate && s.Begun():
		resp, r.User, r.Err = s.authenticate(ctx, hdr.Version, body)
	default:
		r.Err = fmt.Errorf("the client has sent %s in the middle of its login", kmsg.NameForKey(hdr.Key))
		if hdr.Key == protocol.KeySaslHandshake {
			resp = IllegalStateResponse(hdr.Key, hdr.Version)
		}
	}
	if resp != nil {
		resp.SetVersion(hdr.Version)
		r.setResponse(protocol.AppendResponseHeader(nil, hdr.Key, hdr.Version, hdr.CorrelationID), resp.AppendTo(nil))
	}
	return r
}

func (r *Result) setResponse(header, body []byte) {
	r.Frame = slices.Concat(protocol.AppendFrameSize(nil, len(header)+len(body)), header, body)
	r.Body = body
}

func (s *Server) handshake(version int16, body []byte) (kmsg.Response, error) {
	var q kmsg.SASLHandshakeRequest
	if protocol.DecodeBody(version, body, &q) != nil {
		return nil, errMalformed
	}
	resp := &kmsg.SASLHandshakeResponse{SupportedMechanisms: users.Mechanisms()}
	s.exchange = s.Users.NewProof(q.Mechanism, s.From)
	if s.exchange == nil {
		resp.ErrorCode = kerr.UnsupportedSaslMechanism.Code
		return resp, fmt.Errorf("only brokers can verify the mechanism %.20q: give such clients a listener with client_logins: pass",
			q.Mechanism)
	}
	s.headerless = version == 0
	return resp, nil
}

// authenticate handles a SaslAuthenticate request. The response has no session lifetime, so the client never re-authenticates.
func (s *Server) authenticate(ctx context.Context, version int16, body []byte) (kmsg.Response, *users.Client, error) {
	var q kmsg.SASLAuthenticateRequest
	if protocol.DecodeBody(version, body, &q) != nil {
		return nil, nil, errMalformed
	}
	token, user, err := s.exchange.Step(ctx, string(q.SASLAuthBytes))
	resp := &kmsg.SASLAuthenticateResponse{SASLAuthBytes: []byte(token), ErrorMessage: new("")}
	if err != nil {
		resp.ErrorCode = kerr.SaslAuthenticationFailed.Code
		resp.ErrorMessage = new(s.exchange.Refusal(err))
	}
	return resp, user, err
}

// IllegalStateResponse returns the ILLEGAL_SASL_STATE response that a broker sends for a SASL request from a client that is already logged
// in.
func IllegalStateResponse(key, version int16) kmsg.Response {
	if key == protocol.KeySaslHandshake {
		return &kmsg.SASLHandshakeResponse{Version: version, ErrorCode: kerr.IllegalSaslState.Code}
	}
	return &kmsg.SASLAuthenticateResponse{
		Version:      version,
		ErrorCode:    kerr.IllegalSaslState.Code,
		ErrorMessage: new("SaslAuthenticate request received after successful authentication"),
	}
}
