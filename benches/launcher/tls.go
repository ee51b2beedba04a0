// Makes the certificates of one run: an authority, and one certificate for all members and clients.
// Both have the same key, whose kind decides the cost of a handshake.

package launcher

import (
	"crypto"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"net"
	"os"
	"path/filepath"
	"time"
)

type Certificates struct {
	AuthorityFile, CertFile, KeyFile string
	Client                           *tls.Config
}

// UseTLS makes the members require certificates from clients, and perhaps from peers, as kubeadm does.
func (c *Cluster) UseTLS(key crypto.Signer, hasPeerTLS bool) error {
	files, err := WriteCertificates(c.TempDir, key)
	if err != nil {
		return err
	}
	c.Flags = append(c.Flags, files.serverFlags("--")...)
	if hasPeerTLS {
		c.Flags = append(c.Flags, files.serverFlags("--peer-")...)
	}
	c.ClientFlags = []string{"--cacert", files.AuthorityFile, "--cert", files.CertFile, "--key", files.KeyFile}
	c.TLS = files.Client
	c.hasPeerTLS = hasPeerTLS
	return nil
}

func (c *Certificates) serverFlags(prefix string) []string {
	return []string{
		prefix + "client-cert-auth",
		prefix + "trusted-ca-file=" + c.AuthorityFile,
		prefix + "cert-file=" + c.CertFile,
		prefix + "key-file=" + c.KeyFile,
	}
}

func WriteCertificates(dir string, key crypto.Signer) (*Certificates, error) {
	template := &x509.Certificate{
		Subject:               pkix.Name{CommonName: "authority"},
		KeyUsage:              x509.KeyUsageCertSign,
		IsCA:                  true,
		BasicConstraintsValid: true,
	}
	authority, err := issue(template, template, key)
	if err != nil {
		return nil, err
	}
	template = &x509.Certificate{
		Subject:     pkix.Name{CommonName: "benchmark"},
		KeyUsage:    x509.KeyUsageDigitalSignature,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
		IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)},
	}
	shared, err := issue(template, authority, key)
	if err != nil {
		return nil, err
	}
	encodedKey, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return nil, err
	}

	c := &Certificates{
		AuthorityFile: filepath.Join(dir, "ca.pem"),
		CertFile:      filepath.Join(dir, "cert.pem"),
		KeyFile:       filepath.Join(dir, "key.pem"),
		Client: &tls.Config{
			RootCAs:      x509.NewCertPool(),
			Certificates: []tls.Certificate{{Certificate: [][]byte{shared.Raw}, PrivateKey: key}},
		},
	}
	c.Client.RootCAs.AddCert(authority)
	return c, errors.Join(
		writePEM(c.AuthorityFile, "CERTIFICATE", authority.Raw),
		writePEM(c.CertFile, "CERTIFICATE", shared.Raw),
		writePEM(c.KeyFile, "PRIVATE KEY", encodedKey))
}

func issue(template, signer *x509.Certificate, key crypto.Signer) (*x509.Certificate, error) {
	template.NotBefore = time.Now().Add(-time.Hour)
	template.NotAfter = time.Now().AddDate(1, 0, 0)
	encoded, err := x509.CreateCertificate(rand.Reader, template, signer, key.Public(), key)
	if err != nil {
		return nil, err
	}
	return x509.ParseCertificate(encoded)
}

func writePEM(path, kind string, content []byte) error {
	return os.WriteFile(path, pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: content}), 0o600)
}
