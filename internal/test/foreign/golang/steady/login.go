package main

import (
	"crypto/tls"
	"crypto/x509"
	"os"

	"github.com/IBM/sarama"
	segmentiosasl "github.com/segmentio/kafka-go/sasl"
	segmentioplain "github.com/segmentio/kafka-go/sasl/plain"
	segmentioscram "github.com/segmentio/kafka-go/sasl/scram"
	franzsasl "github.com/twmb/franz-go/pkg/sasl"
	franzplain "github.com/twmb/franz-go/pkg/sasl/plain"
	franzscram "github.com/twmb/franz-go/pkg/sasl/scram"
	"github.com/xdg-go/scram"
)

// login has the mechanism "-" if a client has none.
type login struct {
	mechanism, user, password string

	tls *tls.Config
}

// trusting returns nil for the authority "-".
func trusting(authority string) *tls.Config {
	if authority == "-" {
		return nil
	}
	pem, err := os.ReadFile(authority)
	if err != nil {
		panic(err) // the test has not written it
	}
	c := &tls.Config{RootCAs: x509.NewCertPool()}
	c.RootCAs.AppendCertsFromPEM(pem)
	return c
}

func (l login) franz() []franzsasl.Mechanism {
	switch l.mechanism {
	case "-":
		return nil
	case "PLAIN":
		return []franzsasl.Mechanism{franzplain.Auth{User: l.user, Pass: l.password}.AsMechanism()}
	}
	return []franzsasl.Mechanism{franzscram.Auth{User: l.user, Pass: l.password}.AsSha512Mechanism()}
}

func (l login) segmentio() segmentiosasl.Mechanism {
	switch l.mechanism {
	case "-":
		return nil
	case "PLAIN":
		return segmentioplain.Mechanism{Username: l.user, Password: l.password}
	}
	m, err := segmentioscram.Mechanism(segmentioscram.SHA512, l.user, l.password)
	if err != nil {
		panic(err) // the test has chosen a character that SCRAM forbids
	}
	return m
}

// sarama returns the library's defaults with the login.
func (l login) sarama() *sarama.Config {
	c := sarama.NewConfig()
	c.Net.TLS.Enable, c.Net.TLS.Config = l.tls != nil, l.tls
	s := &c.Net.SASL
	if l.mechanism != "-" {
		s.Enable = true
		s.Mechanism = sarama.SASLMechanism(l.mechanism)
		s.User = l.user
		s.Password = l.password
		s.SCRAMClientGeneratorFunc = func() sarama.SCRAMClient { return &conversation{} }
	}
	return c
}

// conversation exists because sarama leaves SCRAM to the application.
type conversation struct{ *scram.ClientConversation }

func (c *conversation) Begin(user, password, authorization string) error {
	client, err := scram.SHA512.NewClient(user, password, authorization)
	if err == nil {
		c.ClientConversation = client.NewConversation()
	}
	return err
}
