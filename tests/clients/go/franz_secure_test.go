package clients

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"os"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"
)

// The user ada may read and write the topic t, and nothing else.
func TestFranzSecure(t *testing.T) {
	if os.Getenv("TLS_CA") == "" {
		t.Skip("tests/system/security/test_real_clients.py runs it against secured listeners")
	}
	authority, err := os.ReadFile(os.Getenv("TLS_CA"))
	must(t, err)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(authority)
	own, err := tls.LoadX509KeyPair(os.Getenv("TLS_CERTIFICATE"), os.Getenv("TLS_KEY"))
	must(t, err)
	config := &tls.Config{RootCAs: roots, Certificates: []tls.Certificate{own}}
	login := scram.Auth{User: "ada", Pass: os.Getenv("PASSWORD")}
	for name, option := range map[string]kgo.Opt{
		"SCRAM-SHA-256": kgo.SASL(login.AsSha256Mechanism()),
		"SCRAM-SHA-512": kgo.SASL(login.AsSha512Mechanism()),
		"PLAIN":         kgo.SASL(plain.Auth{User: login.User, Pass: login.Pass}.AsMechanism()),
		"certificate":   kgo.SeedBrokers(os.Getenv("MTLS_BOOTSTRAP")),
	} {
		t.Run(name, func(t *testing.T) {
			client, err := kgo.NewClient(kgo.SeedBrokers(bootstrap), kgo.DialTLSConfig(config), option)
			must(t, err)
			defer client.Close()
			sent := &kgo.Record{Topic: "t", Value: []byte(name)}
			must(t, client.ProduceSync(within(t), sent).FirstErr())
			client.AddConsumePartitions(map[string]map[int32]kgo.Offset{
				"t": {0: kgo.NewOffset().At(sent.Offset)},
			})
			fetches := client.PollFetches(within(t))
			must(t, fetches.Err())
			if value := string(fetches.Records()[0].Value); value != name {
				t.Fatalf("read %q", value)
			}
			err = client.ProduceSync(within(t), &kgo.Record{Topic: "other"}).FirstErr()
			if !errors.Is(err, kerr.TopicAuthorizationFailed) {
				t.Fatalf("a write to another topic gave %v", err)
			}
		})
	}
}
