package auth

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"os"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

type certCmd struct {
	Issue certIssueCmd `cmd:"" help:"Generate a key pair and a client certificate signed by the cluster's CA."`
}

type certIssueCmd struct {
	Principal string       `arg:"" help:"Identity to issue the certificate to, as user/NAME or workload/VAULT/NAME."`
	Cert      string       `required:"" type:"path" placeholder:"FILE" help:"Write the certificate into this new file."`
	Key       string       `required:"" type:"path" placeholder:"FILE" help:"Write the new private key into this new file (mode 0600)."`
	TTL       cli.Duration `placeholder:"DURATION" help:"How long the certificate is valid (default 24h)."`
}

func (c *certIssueCmd) Run(s *cli.Session, cl *client.Client) error {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return err
	}
	csr, err := x509.CreateCertificateRequest(rand.Reader,
		&x509.CertificateRequest{Subject: pkix.Name{CommonName: c.Principal}}, key)
	if err != nil {
		return err
	}
	der, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return err
	}
	defer clear(der)
	if err := cli.CheckNew(c.Cert); err != nil {
		return err
	}
	// Write the key first: a certificate without its key would be of no use.
	if err := cli.WriteNew(c.Key, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der}), 0o600); err != nil {
		return fmt.Errorf("write the private key: %w", err)
	}
	issued, err := cl.Identities().IssueCertificate(s.Ctx, &hizov1.IssueCertificateRequest{
		Principal: c.Principal, Csr: csr, TtlSeconds: c.TTL.Seconds(),
	})
	if err != nil {
		return errors.Join(err, os.Remove(c.Key))
	}
	if err := cli.WriteNew(c.Cert, issued.GetChainPem(), 0o644); err != nil {
		return fmt.Errorf("write the certificate: %w", err)
	}
	return s.Show(issued, cli.Table{Rows: [][]string{
		{"certificate", c.Cert}, {"private key", c.Key}, {"valid until", cli.FormatTime(issued.GetExpiresUnix())},
	}})
}
