package redlock

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net/url"
	"os"
	"regexp"
	"strings"

	"github.com/redis/go-redis/v9"
)

var hostAndPort = regexp.MustCompile(`^[^/@,]+:\d+$`)

var errDatabase = errors.New("redlock: all databases share the same locks: remove the database from the proxy's " +
	"address, and begin the locks' names with a prefix instead")

// parseAddress adds the forms of REDLOCK_PROXY_URL to the URLs of go-redis.
func parseAddress(address string) (*redis.Options, error) {
	address = strings.TrimSpace(address)
	if hostAndPort.MatchString(address) {
		address = "redis://" + address
	}

	parts, err := url.Parse(address)
	if err != nil || parts.Scheme != "rediss" {
		return redis.ParseURL(address)
	}

	// Only in a form does a plus sign stand for a space.
	literal := url.URL{RawQuery: strings.ReplaceAll(parts.RawQuery, "+", "%2B")}

	// go-redis refuses a parameter that it does not know.
	known := parts.Query()
	for _, name := range []string{"ca_file", "cert_file", "key_file", "server_name"} {
		known.Del(name)
	}
	parts.RawQuery = known.Encode()
	options, err := redis.ParseURL(parts.String())
	if err != nil {
		return nil, err
	}
	return options, configureTLS(options.TLSConfig, literal.Query())
}

func configureTLS(config *tls.Config, parameters url.Values) error {
	config.ServerName = cmp.Or(parameters.Get("server_name"), config.ServerName)

	if path := parameters.Get("ca_file"); path != "" {
		text, err := os.ReadFile(path)
		if err != nil {
			return fmt.Errorf("redlock: cannot read ca_file: %w", err)
		}
		config.RootCAs = x509.NewCertPool()
		if !config.RootCAs.AppendCertsFromPEM(text) {
			return fmt.Errorf("redlock: the ca_file %s has no certificate in PEM format", path)
		}
	}

	if parameters.Has("cert_file") || parameters.Has("key_file") {
		identity, err := tls.LoadX509KeyPair(parameters.Get("cert_file"), parameters.Get("key_file"))
		if err != nil {
			return fmt.Errorf("redlock: cannot read both cert_file and key_file: %w", err)
		}
		config.Certificates = []tls.Certificate{identity}
	}
	return nil
}
