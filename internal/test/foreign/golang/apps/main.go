// Command apps is a transactional producer of sarama. ../../../switch_apps_rig_long_test.go explains what it says.
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/IBM/sarama"
	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/scram"
)

func main() {
	bootstrap := os.Args[1]
	dir := os.Args[2]
	password := os.Args[3]
	order := func() string {
		time.Sleep(200 * time.Millisecond)
		return string(must(os.ReadFile(filepath.Join(dir, "order"))))
	}
	var p sarama.SyncProducer
	for n, has := int32(0), ""; ; {
		now := order()
		if strings.HasPrefix(now, "rest") {
			fmt.Println("sarama RESTS", now)
			continue
		}
		if has != now {
			next, err := sarama.NewSyncProducer([]string{bootstrap}, config(dir, password, "app.sarama-"+now))
			if err != nil {
				fmt.Println("sarama REPLACED", err)
				continue
			}
			p, has = next, now
		}
		err := p.BeginTxn()
		for i := n; i < n+2 && err == nil; i++ {
			_, _, err = p.SendMessage(&sarama.ProducerMessage{
				Topic:     "app.sarama",
				Partition: i % 3,
				Value:     sarama.StringEncoder(fmt.Sprint(n)),
			})
		}
		if err == nil {
			order()
			err = p.CommitTxn()
		}
		if err == nil {
			fmt.Println("sarama COMMITTED", n)
			n++
			continue
		}
		fmt.Println("sarama ERROR", err)
		if err := p.AbortTxn(); err != nil {
			fmt.Println("sarama REPLACED", err)
			has = ""
		}
	}
}

func must[T any](v T, err error) T {
	if err != nil {
		fmt.Println("sarama DIED", err)
		os.Exit(1)
	}
	return v
}

func config(dir, password, id string) *sarama.Config {
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(must(os.ReadFile(filepath.Join(dir, "ca.pem"))))
	c := sarama.NewConfig()
	c.Net.TLS.Enable, c.Net.TLS.Config = true, &tls.Config{RootCAs: roots}
	c.Net.SASL.Enable = true
	c.Net.SASL.Mechanism = sarama.SASLTypeSCRAMSHA512
	c.Net.SASL.User = "app"
	c.Net.SASL.Password = password
	c.Net.SASL.SCRAMClientGeneratorFunc = func() sarama.SCRAMClient { return &login{} }
	c.Producer.Return.Successes = true
	c.Producer.Partitioner = sarama.NewManualPartitioner
	c.Producer.Transaction.ID = id
	// sarama insists on these
	c.Producer.Idempotent = true
	c.Producer.RequiredAcks = sarama.WaitForAll
	c.Net.MaxOpenRequests = 1
	return c
}

// login is the SCRAM that sarama leaves to its user.
type login struct {
	session sasl.Session
	first   []byte
	done    bool
}

func (l *login) Begin(user, password, _ string) (err error) {
	l.session, l.first, err = scram.Auth{User: user, Pass: password}.AsSha512Mechanism().Authenticate(context.Background(), "")
	return err
}

func (l *login) Step(challenge string) (string, error) {
	if challenge == "" {
		return string(l.first), nil
	}
	done, answer, err := l.session.Challenge([]byte(challenge))
	l.done = done
	return string(answer), err
}

func (l *login) Done() bool { return l.done }
