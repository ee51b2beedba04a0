// Makes the certificates of one run: an authority, and one certificate for all members and clients.

package main

import (
	"crypto/ecdsa"
	"crypto/elliptic"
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

type certificates struct {
	authorityFile, certFile, keyFile string
	client                           *tls.Config
}

func writeCertificates(dir string) (*certificates, error) {
	authority, err := issue(&x509.Certificate{
		Subject: pkix.Name{CommonName: "kubeload authority"}, KeyUsage: x509.KeyUsageCertSign,
		IsCA: true, BasicConstraintsValid: true,
	}, nil)
	if err != nil {
		return nil, err
	}
	shared, err := issue(&x509.Certificate{
		Subject: pkix.Name{CommonName: "kubeload"}, KeyUsage: x509.KeyUsageDigitalSignature,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
		IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)},
	}, authority)
	if err != nil {
		return nil, err
	}
	key, err := x509.MarshalPKCS8PrivateKey(shared.PrivateKey)
	write := func(name, kind string, content []byte) string {
		path := filepath.Join(dir, name)
		err = errors.Join(err, os.WriteFile(path, pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: content}), 0o600))
		return path
	}
	c := &certificates{
		authorityFile: write("ca.pem", "CERTIFICATE", authority.Leaf.Raw),
		certFile:      write("cert.pem", "CERTIFICATE", shared.Leaf.Raw),
		keyFile:       write("key.pem", "PRIVATE KEY", key),
		client:        &tls.Config{RootCAs: x509.NewCertPool(), Certificates: []tls.Certificate{*shared}},
	}
	c.client.RootCAs.AddCert(authority.Leaf)
	return c, err
}

// issue makes a self-signed certificate if the signer is nil.
func issue(template *x509.Certificate, signer *tls.Certificate) (*tls.Certificate, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	if signer == nil {
		signer = &tls.Certificate{Leaf: template, PrivateKey: key}
	}
	template.NotBefore, template.NotAfter = time.Now().Add(-time.Hour), time.Now().AddDate(1, 0, 0)
	encoded, err := x509.CreateCertificate(rand.Reader, template, signer.Leaf, key.Public(), signer.PrivateKey)
	if err != nil {
		return nil, err
	}
	leaf, err := x509.ParseCertificate(encoded)
	return &tls.Certificate{Certificate: [][]byte{encoded}, Leaf: leaf, PrivateKey: key}, err
}

// useTLS makes the members require certificates from clients and peers, as kubeadm does.
func (c *cluster) useTLS(dir string) error {
	files, err := writeCertificates(dir)
	if err != nil {
		return err
	}
	for _, prefix := range []string{"--", "--peer-"} {
		c.flags = append(c.flags, prefix+"trusted-ca-file="+files.authorityFile, prefix+"cert-file="+files.certFile,
			prefix+"key-file="+files.keyFile, prefix+"client-cert-auth")
	}
	c.clientFlags = []string{"--cacert", files.authorityFile, "--cert", files.certFile, "--key", files.keyFile}
	c.tls = files.client
	return nil
}
