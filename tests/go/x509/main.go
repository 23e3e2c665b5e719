// Prints Go's verdict for each line of JSON on standard input: an empty line, or the reason for a refusal.
//
// The steps are those of a handshake in etcd: read the CA file, parse all that was sent, verify.
package main

import (
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/rsa"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"os"
)

type chain struct {
	Sent, Trusted [][]byte
	// The name that was dialed; empty for the certificate of a caller.
	Host string
}

func verify(c chain) error {
	options := x509.VerifyOptions{Roots: x509.NewCertPool(), Intermediates: x509.NewCertPool(), DNSName: c.Host}
	if c.Host == "" {
		options.KeyUsages = []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}
	}
	var leaf *x509.Certificate
	for i, data := range append(c.Sent, c.Trusted...) {
		certificate, err := x509.ParseCertificate(data)
		switch {
		case err != nil:
			return err
		case i == 0:
			leaf = certificate
		case i < len(c.Sent):
			options.Intermediates.AddCert(certificate)
		default:
			options.Roots.AddCert(certificate)
		}
	}
	if _, err := leaf.Verify(options); err != nil {
		return err
	}
	switch key := leaf.PublicKey.(type) {
	case *rsa.PublicKey, ed25519.PublicKey:
		return nil
	case *ecdsa.PublicKey:
		if key.Params().BitSize >= 256 {
			return nil
		}
	}
	return errors.New("TLS cannot use the key")
}

func main() {
	for input := json.NewDecoder(os.Stdin); input.More(); {
		var c chain
		if err := input.Decode(&c); err != nil {
			panic(err)
		}
		if err := verify(c); err != nil {
			fmt.Printf("%q", err)
		}
		fmt.Println()
	}
}
