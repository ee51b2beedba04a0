// Makes the certificates of a group with TLS: an authority, and one certificate for the members and
// the clients. Both use one RSA key, whose signatures are most of a handshake's cost.

package main

import (
	"crypto/rand"
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"net"
	"os"
	"path/filepath"
	"time"
)

// useTLS makes the members require certificates from clients. Peers do not use TLS.
func (c *cluster) useTLS() {
	key := must(rsa.GenerateKey(rand.Reader, 2048))
	authorityTemplate := &x509.Certificate{
		Subject:               pkix.Name{CommonName: "authority"},
		KeyUsage:              x509.KeyUsageCertSign,
		IsCA:                  true,
		BasicConstraintsValid: true,
	}
	authority := issue(authorityTemplate, authorityTemplate, key)
	sharedTemplate := &x509.Certificate{
		Subject:     pkix.Name{CommonName: "rows"},
		KeyUsage:    x509.KeyUsageDigitalSignature,
		IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)},
	}
	shared := issue(sharedTemplate, authority, key)

	c.flags = append(c.flags,
		"--client-cert-auth",
		"--trusted-ca-file="+c.writePEM("ca.pem", "CERTIFICATE", authority.Raw),
		"--cert-file="+c.writePEM("cert.pem", "CERTIFICATE", shared.Raw),
		"--key-file="+c.writePEM("key.pem", "RSA PRIVATE KEY", x509.MarshalPKCS1PrivateKey(key)))
	c.tls = &tls.Config{
		RootCAs:      x509.NewCertPool(),
		Certificates: []tls.Certificate{{Certificate: [][]byte{shared.Raw}, PrivateKey: key}},
	}
	c.tls.RootCAs.AddCert(authority)
}

func issue(template, signer *x509.Certificate, key *rsa.PrivateKey) *x509.Certificate {
	template.NotBefore = time.Now().Add(-time.Hour)
	template.NotAfter = time.Now().AddDate(0, 0, 1)
	encoded := must(x509.CreateCertificate(rand.Reader, template, signer, key.Public(), key))
	return must(x509.ParseCertificate(encoded))
}

// writePEM returns the file's path.
func (c *cluster) writePEM(name, kind string, content []byte) string {
	path := filepath.Join(c.dir, name)
	encoded := pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: content})
	check(os.WriteFile(path, encoded, 0o600))
	return path
}
